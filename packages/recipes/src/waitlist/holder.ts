import { ConclaveError, type KeyValue, type Namespace, prefix } from '@conclave/sdk';
import { sharedByCopies } from '@conclave/sdk/internal';
import { describeProcess, type ProcessInfo, processIn, timeIn } from '../core/identity.ts';
import { ClientState } from './client-state.ts';
import { lockStart, readerStart } from './kind.ts';
import type { Target } from './target.ts';
import type { Waiter } from './waiter.ts';

/** Maximum time for which a contender that gives up waits to learn the current holder. */
const askMsMax = 1_000;

/** Keys that this process holds, each with the stack trace of its acquisition. */
const takenHere = sharedByCopies('taken-places', new Map<string, { readonly taken: Error | undefined; readonly client: Namespace }>());

let lastTime = { wall: Number.NaN, field: '' };

/** Returns the value for the key of a lock: the process and the time of asking. Go's mutex ignores it. */
export function askerOf(client: Namespace): string {
  const fields = askerFields(client);
  return fields === '' ? '' : `${lockStart}${fields}}`;
}

/** Returns the fields of JSON that name the process and the present time, each after a comma. Empty with `identity: false`. */
export function askerFields(client: Namespace): string {
  const fields = ClientState.of(client).processFields;
  if (fields === '') return '';
  const now = client.runtime.wall();
  if (now !== lastTime.wall) lastTime = { wall: now, field: `,"askedAt":"${new Date(now).toISOString()}"` };
  return fields + lastTime.field;
}

/** Returns the value for the key of a reader, or of a writer that has become one. */
export function readerValue(fields: string): string {
  return `${readerStart}${fields}}`;
}

/** Reverses {@link askerOf}. Returns undefined for any other value, such as that of a candidate. */
export function askerIn(value: string, kind = 'lock'): { readonly process: ProcessInfo; readonly askedAt: string | null } | undefined {
  if (!value.startsWith(`{"kind":"${kind}",`)) return undefined;
  try {
    const record = JSON.parse(value);
    const process = processIn(record);
    return process === null ? undefined : { process, askedAt: timeIn(record.askedAt) };
  } catch {
    // The value was written by hand.
    return undefined;
  }
}

/** Fields that the value of an owner's lock has beside those of {@link askerOf}. */
export interface Ownership {
  readonly owner: string;
  /** Digest of the names that were asked for together. */
  readonly names: string;
  readonly ttlSeconds: number;
  /** False while the key waits, on the short lease of the process that asked. */
  readonly isHeld: boolean;
}

/** Returns undefined unless the value is that of an owner's lock. */
export function ownershipIn(value: string): Ownership | undefined {
  if (!value.startsWith(lockStart) || !value.includes('"owner":')) return undefined;
  try {
    const { owner, names, ttlSeconds, isHeld } = JSON.parse(value);
    return typeof owner === 'string' ? { owner, names, ttlSeconds, isHeld: isHeld === true } : undefined;
  } catch {
    // The value was written by hand.
    return undefined;
  }
}

/** Returns an error with the stack of the caller, or undefined above the client's rate limit for stack traces. */
export function stackOf({ client, kind, name }: Waiter): Error | undefined {
  if (!ClientState.of(client).admitStack()) return undefined;
  const { stackTraceLimit } = Error;
  // The lines of the program come after those of the recipes and of promise instrumentation.
  Error.stackTraceLimit = 2 * stackTraceLimit;
  const taken = new Error(`${kind.noun} ${name} was taken here`);
  Error.stackTraceLimit = stackTraceLimit;
  return taken;
}

/** Records that this process holds the waiter's keys. */
export function noteTaken({ client, keys }: Waiter, taken: Error | undefined): void {
  for (const key of keys) takenHere.set(key, { taken, client });
}

export function forgetTaken({ keys }: Waiter): void {
  for (const key of keys) takenHere.delete(key);
}

/**
 * Adds the current holder to the error of a contender that has timed out.
 *
 * @param queues - The error names the holder of the first of these that is taken.
 */
export async function withHolder(error: ConclaveError, caller: Target | Waiter, queues: readonly string[]): Promise<ConclaveError> {
  const { code, message, outcome } = error;
  const { name } = caller;
  let found: readonly (readonly KeyValue[])[];
  try {
    found = await Promise.all(queues.map((queue) => readOthers(caller, queue)));
  } catch (cause) {
    return new ConclaveError({ code, message: `${message}; the current holder could not be read`, outcome, cause, details: { name } });
  }
  const at = found.findIndex((kvs) => kvs.length > 0);
  const others = found[at] ?? [];
  const [holder] = others;
  if (holder === undefined) return new ConclaveError({ code, message: `${message}; it has no holder now`, outcome, details: { name } });
  const { key, lease, createRevision: token } = holder;
  const taken = takenHere.get(key)?.taken;
  const asker = askerIn(holder.value, caller.kind.noun);
  const owner = ownershipIn(holder.value)?.owner;
  const by = owner === undefined ? asker && describeProcess(asker.process) : `the owner ${owner}`;
  const since = `${by === undefined ? '' : `, by ${by}`}${asker === undefined ? '' : `, which asked for it at ${asker.askedAt}`}`;
  const who = `${takenHere.has(key) ? 'this process holds it itself, as' : 'it is held as'} ${key}${since}`;
  const stray = others.find(isStray);
  const text = `${message}: ${who}${stray === undefined ? '' : `; ${explainStray(queues[at] as string, stray)}`}`;
  const init = {
    code,
    message: text,
    outcome,
    details: {
      name,
      holder: { key, lease, token, value: by === undefined ? holder.value : '', ...(owner === undefined ? asker : { owner }) },
    },
  };
  return new ConclaveError(taken === undefined ? init : { ...init, cause: taken });
}

/** Returns the oldest contenders other than the caller. The caller's own key may still exist. */
async function readOthers(caller: Target | Waiter, queue: string): Promise<readonly KeyValue[]> {
  const options = { sort: { by: 'createRevision' }, limit: 16, deadlineMs: askMsMax } as const;
  const { kvs } = await caller.client.list(prefix(`${queue}/`), options);
  return 'keys' in caller ? kvs.filter(({ key }) => !caller.keys.includes(key)) : kvs;
}

/** @throws ConclaveError `conflict` if a key that was found in a queue has no lease. etcd's own mutex would wait for it for ever */
export function refuseStray(target: Target, found: readonly (readonly KeyValue[])[]): void {
  const error = strayError(target, found);
  if (error !== undefined) throw error;
}

/** Warns where {@link refuseStray} throws. For recipes that keep running, and go on once the key is gone. */
export function warnOfStray(target: Target, found: readonly (readonly KeyValue[])[]): void {
  const { client, kind, name } = target;
  const error = strayError(target, found);
  if (error !== undefined)
    client.runtime.log.warn({ code: 'CONCLAVE_QUEUE_BLOCKED', [kind.noun]: name, key: error.details?.['key'] }, error.message);
}

/** @param found - keys of each queue. Further lists, such as the limit of a semaphore, do not count */
function strayError({ kind, name, queues = [name] }: Target, found: readonly (readonly KeyValue[])[]): ConclaveError | undefined {
  for (const [at, queue] of queues.entries()) {
    const stray = found[at]?.find(isStray);
    if (stray === undefined) continue;
    const message = `${kind.noun} ${name} is blocked: ${explainStray(queue, stray)}`;
    return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', details: { name, key: stray.key } });
  }
  return undefined;
}

export function isStray({ lease }: KeyValue): boolean {
  return lease === 0n;
}

function explainStray(name: string, { key }: KeyValue): string {
  return `the key ${key} has no lease and never leaves the queue. If it is your data, move it out of ${name}/ or choose another name. Delete it only if nothing needs it`;
}

/** Logs which holder `waiter` is waiting for. `waiter` is the next in the queue. */
export function logWaiting({ client, kind, name, key }: Waiter, holder: string): void {
  const { log } = client.runtime;
  const fields = { [kind.noun]: name, key, holder };
  const here = takenHere.get(holder);
  if (here === undefined) {
    log.info(fields, `waiting for the ${kind.noun}: the holder has not released it`);
    return;
  }
  // Waiting for another client of this process is normal, so that warning has no code.
  const code = kind.excludesItself && here.client.runtime === client.runtime ? 'CONCLAVE_LOCK_NESTED' : undefined;
  const message = `waiting for a ${kind.noun} that this process holds itself; this never ends if the holder waits for this call`;
  log.warn({ code, ...fields, err: here.taken }, message);
}
