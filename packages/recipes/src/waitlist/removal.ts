/** Takes a lock, a permit or a leadership from its holder. See "Forced releases" in DESIGN.md. */

import { hash } from 'node:crypto';
import { ConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { type RevisionLike, toRevision } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import { authorshipRules } from '../core/journal/journal.ts';
import { recordedChange } from '../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../core/key-store.ts';
import type { Changed, ChangeOptions, Operator } from '../core/operator.ts';
import { aBoolean, anything, type CallOptions, type Rules, rule } from '../core/options.ts';
import { ownershipIn } from './holder.ts';
import { isReader } from './kind.ts';
import { type Contender, callsMax, contenderOf, isOfLock, nameOf, readQueues, unlessDenied } from './queues.ts';
import { oldestFirst, turnsIn } from './turn.ts';

export interface RemoveOptions extends ChangeOptions {
  /** Token of the holder that you have seen. If there is another one by now, nothing is changed. */
  readonly token: RevisionLike;
  /** Changes nothing, and only returns the effect. Default: false. */
  readonly preview?: boolean | undefined;
  /** The `effect` of a preview that you have seen. If it would be another by now, nothing is changed. Default: any. */
  readonly ifValue?: string | undefined;
}

/** Waiter, with the name of a lock, a semaphore or an election. */
export interface NamedContender extends Contender {
  readonly name: string;
}

/** Result of removing a holder, as far as the user may read it. */
export interface HolderRemoved extends Changed {
  readonly holder: Contender;
  /** Set for the lock of an owner. Its `otherLocks` are freed in the same transaction. */
  readonly owner?: string;
  /** Other names of a lock on several. With a body, they stay taken until that has ended. */
  readonly otherLocks: readonly string[];
  /** Waiters that get their turn through this change, each with the first of its freed names. */
  readonly next: readonly NamedContender[];
  /** First waiters that stay blocked by one of `otherLocks`, or by another name that they need. `name` is the one that they wait for. */
  readonly blocked: readonly NamedContender[];
  /** First 10 other keys on the holder's lease. They are deleted with it, unless the application has supplied that lease. */
  readonly attachedKeys: readonly string[];
  readonly attachedKeyCount: number;
  /** Digest for `ifValue`: of what the holder loses, and of whether any waiter gets its turn. Waiters may come and go without changing it. */
  readonly effect: string;
}

/** Parts of a removal that its recipe supplies. */
export interface Removal {
  /** Names to free. The first one is in messages and in the journal. */
  readonly names: readonly [string, ...string[]];
  readonly action: 'release' | 'depose';
  readonly scope: string;
  /** Finds the holder with a token. @throws ConclaveError `conflict` */
  holderOf(token: bigint, request: RequestOptions): Promise<KeyValue>;
  /** Works out who gets a turn once the keys `gone` are deleted, while the holder's keys `kept` stay. */
  foresee(gone: readonly [KeyValue, ...KeyValue[]], kept: readonly KeyValue[], request: RequestOptions): Promise<Forecast>;
}

/** Holder, and the waiters that its removal affects. */
type Forecast = Pick<HolderRemoved, 'holder' | 'next' | 'blocked'>;

/** Rules for removing a holder. A missing token gets an error message of its own. */
export const removeRules: Rules<Omit<RemoveOptions, keyof CallOptions>> = {
  ...authorshipRules,
  token: anything,
  preview: aBoolean,
  ifValue: rule('the effect of a preview', (value) => typeof value === 'string'),
};

const attachedKeysMax = 10;
/** Number of keys that are read from a queue. Any amount of younger data may lie below its name. */
const queueMax = 10_000;

export function conflictOf(name: string, now: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message: `${name} ${now}, so nothing was changed: list it again`, outcome: 'not-applied' });
}

/** Deletes the keys of the holder if it has the token. The lease of a process stays, because other keys may depend on it. */
export async function removeHolder(operator: Operator, removal: Removal, options: RemoveOptions): Promise<HolderRemoved> {
  if (options.token === undefined) throw invalidArgument(`${removal.action} needs the option token: pass that of the holder in the list`);
  const token = toRevision(options.token, 'token');
  const { client } = operator;
  const { names, action, scope } = removal;
  const [name] = names;
  const { ifValue, deadlineMs, signal } = options;
  const request = { deadlineMs, signal };
  const holder = await removal.holderOf(token, request);
  const owner = ownershipIn(holder.value)?.owner;
  const { places, ...attached } = await freedWith(client, holder, request);
  const lost = names.slice(1).find((one) => one !== name && !places.some((kv) => nameOf(kv) === one));
  if (lost !== undefined) throw conflictOf(lost, `has no holder with the token ${token}`);
  // No process would free the other names of an owner. Those of a process stay, because its body may still run.
  const kept = places.filter((kv) => owner === undefined && !names.includes(nameOf(kv) as string));
  const gone = [holder, ...places.filter((kv) => !kept.includes(kv))] as const;
  const turns = await removal.foresee(gone, kept, request);
  const otherLocks = (owner === undefined ? kept : places).map((kv) => nameOf(kv) as string);
  const effect = hash('sha256', JSON.stringify([holder.key, otherLocks, turns.next.length > 0, attached]), 'base64url');
  const result = { ...turns, ...(owner !== undefined && { owner }), otherLocks, ...attached, effect };
  if ((ifValue ?? effect) !== effect) throw conflictOf(name, 'would now be freed with another effect than in the preview');
  if (options.preview === true) return { revision: '0', ...result };

  let last = holder;
  const plan = (now: Snapshot): Writes => {
    last = now.keys.get(holder.key) as KeyValue;
    if (last?.createRevision !== token) throw conflictOf(name, `no longer has the holder with the token ${token}`);
    return new Map(gone.map(({ key }) => [key, undefined]));
  };
  // The names that the holder keeps are recorded as unchanged.
  const attempted = [
    ...gone.map(({ key, value }) => ({ key, old: value, value: null, hidden: null })),
    ...kept.map(({ key }) => ({ key, old: '', value: '', hidden: null })),
  ];
  const change = { targets: [holder.key], kept: [holder.key], plan, subject: name, scope, action, attempted };
  const changed = await recordedChange(operator, change, options);
  // A call that still waits revokes its own lease. A lease without keys blocks nobody, so it may also be left to expire.
  if (ownershipIn(last.value)?.isHeld === true) await client.lease.revoke(last.lease, request).catch(() => undefined);
  return { ...changed, ...result };
}

/** Returns the removal of the holder of a lock, or of a leader. @param describe - adds to the description of a key */
export function queueRemoval(
  client: Namespace,
  names: Removal['names'],
  action: Removal['action'],
  describe: (kv: KeyValue) => Contender = contenderOf,
): Removal {
  const [name] = names;
  return {
    names,
    action,
    scope: 'locks',
    async holderOf(token, request) {
      const { kvs } = await queueOf(client, name, request);
      const holders = kvs.slice(0, turnsIn(name, kvs));
      const holder = holders.find(({ createRevision }) => createRevision === token) ?? holders[0];
      if (holder === undefined) throw conflictOf(name, 'has no holder');
      if (nameOf(holder) !== name) throw conflictOf(name, `has no holder, and its queue waits for the key ${holder.key}`);
      if (holder.createRevision !== token) throw conflictOf(name, `has the holder with the token ${holder.createRevision}, not ${token}`);
      const isLock = isOfLock(contenderOf(holder));
      if (action === 'depose' && isLock) throw invalidArgument(`${name} is a lock: use locks.release`, { method: 'locks.release' });
      if (action === 'release' && !isLock && holder.value !== '')
        throw invalidArgument(`${name} is an election: use leaders.depose`, { method: 'leaders.depose' });
      return holder;
    },
    foresee: (gone, kept, request) => foresee(client, { gone, kept, describe }, request),
  };
}

function queueOf(client: Namespace, name: string, options: RequestOptions & { readonly revision?: bigint | undefined }) {
  return client.list(prefix(`${name}/`), { ...options, sort: { by: 'createRevision' }, limit: queueMax });
}

async function foresee(
  client: Namespace,
  { gone, kept, describe }: { readonly gone: readonly KeyValue[]; readonly kept: readonly KeyValue[]; describe(kv: KeyValue): Contender },
  request: RequestOptions,
): Promise<Forecast> {
  const holder = gone[0] as KeyValue;
  const first = await queueOf(client, nameOf(holder) as string, request);
  const { revision } = first;
  const queues = new Map([[nameOf(holder) as string, first.kvs]]);
  const read = async (name: string): Promise<readonly KeyValue[]> =>
    queues.get(name) ?? queues.getOrInsert(name, (await unlessDenied(queueOf(client, name, { ...request, revision })))?.kvs ?? []);
  const goneKeys = new Set(gone.map(({ key }) => key));
  /** Judges a waiter in the queues of all its names, as it does itself. */
  const waitOf = async (places: readonly KeyValue[]) => {
    const names = places.map((kv) => nameOf(kv) as string);
    const isOlder = (kv: KeyValue): boolean => kv.createRevision < (places[0] as KeyValue).createRevision && !goneKeys.has(kv.key);
    return oldestFirst.judge(names, await Promise.all(names.map(async (name) => (await read(name)).filter(isOlder).reverse())));
  };
  const own = await waitOf([...gone, ...kept]);
  if (own !== undefined && !isReader(holder))
    throw conflictOf(nameOf(holder) as string, `has no holder: its first waiter also needs ${own.queue}`);

  const next = new Map<bigint, NamedContender>();
  const blocked = new Map<bigint, NamedContender>();
  for (const place of [...gone, ...kept]) {
    const name = nameOf(place) as string;
    const before = await read(name);
    const after = before.filter(({ key }) => !goneKeys.has(key));
    const turns = turnsIn(name, after);
    const held = turnsIn(name, before) - (before.length - after.length);
    const behind = after[turns];
    if (behind !== undefined && kept.includes(place) && nameOf(behind) === name)
      blocked.set(behind.createRevision, { ...describe(behind), name });
    for (const kv of after.slice(held, turns).filter((one) => nameOf(one) === name && !next.has(one.createRevision))) {
      const wait = isReader(kv) ? undefined : await waitOf([kv, ...(await placesOf(client, kv, request)).places]);
      (wait === undefined ? next : blocked).getOrInsert(kv.createRevision, { ...describe(kv), name: wait?.queue ?? name });
    }
  }
  return { holder: describe(holder), next: [...next.values()], blocked: [...blocked.values()] };
}

/** Finds the keys of the other names of a lock as `places`. `contenders` also has those of other calls on its lease, and `others` all. */
async function placesOf(client: Namespace, own: KeyValue, options: RequestOptions) {
  const keys = own.lease === 0n ? [] : await keysOfLease(client, own.lease, options);
  const others = keys.filter((key) => key !== own.key).sort();
  const contenders: KeyValue[] = [];
  // A session can hold thousands of locks, of which a user may read only some.
  const candidates = others.filter((one) => one.endsWith(own.key.slice(own.key.lastIndexOf('/'))));
  for (let at = 0; at < candidates.length; at += callsMax) {
    const kvs = await Promise.all(candidates.slice(at, at + callsMax).map((key) => unlessDenied(client.get(key, options))));
    for (const kv of kvs) if (kv !== undefined && nameOf(kv) !== undefined) contenders.push(kv);
  }
  // A lock writes the keys of all its names in one transaction.
  return { places: contenders.filter(({ createRevision }) => createRevision === own.createRevision), contenders, others };
}

/** Finds what a holder frees when it loses a key. `places` has the keys of its other names. */
async function freedWith(client: Namespace, holder: KeyValue, options: RequestOptions) {
  const isOwners = ownershipIn(holder.value) !== undefined;
  if (isOwners) await assertWhole(client, holder, options);
  const { places, contenders, others } = await placesOf(client, holder, options);
  // A holder does not revoke a lease that it shares with a session or with other calls.
  const isShared = places.length < contenders.length || others.some((key) => key.endsWith(`conclave/session/${holder.lease.toString(16)}`));
  const isRecord = (key: string): boolean => key.startsWith('conclave/') || places.some((place) => place.key === key);
  const attached = isShared ? [] : others.filter((key) => !isRecord(key));
  // etcd 3.4.23 tells any user the keys of all leases.
  const read = (key: string) => unlessDenied(client.list(key, { ...options, keysOnly: true }));
  const readable = await Promise.all(attached.slice(0, attachedKeysMax).map(read));
  return { places, attachedKeys: readable.flatMap((found) => found?.kvs[0]?.key ?? []), attachedKeyCount: attached.length };
}

/** Refuses the lock of an owner unless all its keys can be found, because they are deleted together. */
async function assertWhole(client: Namespace, holder: KeyValue, options: RequestOptions): Promise<void> {
  const name = nameOf(holder) as string;
  const read = async (): Promise<(KeyValue | undefined)[]> => {
    const info = await client.lease.timeToLive(holder.lease, { ...options, keys: true });
    return await Promise.all((info?.keys ?? []).map((key) => client.get(key, options)));
  };
  const kvs = await unlessDenied(read());
  const message = `${name} is locked together with names that the user may not read, so nothing was changed: grant readwrite for all of them`;
  if (kvs === undefined) throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied' });
  if (!kvs.some((kv) => kv?.key === holder.key)) throw conflictOf(name, 'was extended or has ended meanwhile');
}

/** Returns only the readable keys of contenders if the user may not read all keys of the lease. */
async function keysOfLease(client: Namespace, lease: bigint, options: RequestOptions): Promise<readonly string[]> {
  const keys = await unlessDenied(client.lease.timeToLive(lease, { ...options, keys: true }).then((info) => info?.keys ?? []));
  if (keys !== undefined) return keys;
  const { all } = await readQueues(client, options, (queues) => ({ all: queues.flatMap(({ contenders }) => contenders) }));
  return all.filter((one) => one.lease === lease.toString(16)).map(({ key }) => key);
}
