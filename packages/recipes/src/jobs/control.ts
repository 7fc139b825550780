import { ConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { invalidArgument } from '../core/errors.ts';
import { compareAndSwap } from '../core/journal/compare-and-swap.ts';
import { type ChangeSource, undoWrites } from '../core/journal/history.ts';
import { authorshipIn, authorshipRules } from '../core/journal/journal.ts';
import { recordedUndo } from '../core/journal/recorded-change.ts';
import { etcdStore, type Snapshot, type Writes } from '../core/key-store.ts';
import { type ChangeOptions, changeTable, OperationTable } from '../core/operator.ts';
import { anything, type CallOptions, describe, requestOf } from '../core/options.ts';
import { aTime, epochMsOf, type TimeLike } from '../core/time-like.ts';
import { controlRoot, type JobKeys, keysOf, nameIn } from './layout.ts';
import { isoOf } from './run.ts';
import type { Command } from './runner.ts';

export interface RunOptions extends ChangeOptions {
  /**
   * Time that the body receives, such as that of last night's run: a {@link TimeLike}, or text such as `2030-01-31T03:00:00Z`. Default: the
   * time of the request.
   */
  readonly dueAt?: TimeLike | string | undefined;
}

const runTable = new OperationTable<RunOptions>('run', { ...authorshipRules, dueAt: anything });
/** Number of requests that can wait for one job. */
const requestsMax = 100;

/** Validates the options of a change. @param by - default author */
export function commandOf(
  action: Command['action'],
  options: RunOptions,
  by?: string,
): { readonly command: Command; readonly request: RequestOptions } {
  if (typeof options !== 'object' || options === null)
    throw invalidArgument(`${action} takes an object of options, such as { ${action === 'run' ? 'dueAt' : 'reason'}: … }`);
  const request = requestOf((action === 'run' ? runTable : changeTable).check(options));
  const authorship = authorshipIn(options, by);
  return { command: action === 'run' ? { action, ...authorship, dueAt: dueAtOf(options.dueAt) } : { action, ...authorship }, request };
}

function dueAtOf(given: TimeLike | string | undefined): string | null {
  if (given === undefined) return null;
  // Text without an offset would depend on the time zone of the machine, and `Date` turns the 30th of February into a day of March.
  const day = typeof given === 'string' ? /^(\d{4}-\d\d-\d\d)T[\d:.]+(?:Z|[+-]\d\d:\d\d)$/.exec(given)?.[1] : undefined;
  const isText = day !== undefined && new Date(day).toJSON()?.startsWith(day);
  const dueAt = new Date(isText ? (given as string) : epochMsOf(given)).toJSON();
  if (dueAt === null)
    throw invalidArgument(`dueAt must be ${aTime.expected}, or text with an offset such as 2030-01-31T03:00:00Z, not ${describe(given)}`);
  return dueAt;
}

/**
 * Pauses or resumes a job, or requests a run, with an entry in the journal. Writes nothing if that is already so. Resolves with the
 * revision; for an equal request that still waits, with the revision of that one.
 */
export async function control(client: Namespace, name: string, command: Command, options: CallOptions): Promise<bigint> {
  const keys = keysOf(name);
  const { action, by, reason } = command;
  const order = (): string => JSON.stringify({ at: isoOf(client.runtime.wall()), by: by?.slice(0, 2_000), reason });
  let waiting: bigint | undefined;
  const plan = ({ keys: stored }: Snapshot): Writes => {
    if (command.action !== 'run') {
      if (stored.has(keys.pause) === (action === 'pause')) return new Map();
      if (command.ifRevision !== undefined && stored.get(keys.pause)?.modRevision !== command.ifRevision)
        throw conflict(`the job "${name}" was paused again, so it stays paused`);
      return withResumed(client, keys, new Map([[keys.pause, action === 'pause' ? order() : undefined]]));
    }
    const request = keys.requests + (command.dueAt ?? 'now');
    waiting = stored.get(request)?.modRevision;
    if (waiting !== undefined) return new Map();
    if (stored.size < requestsMax) return new Map([[request, order()]]);
    throw conflict(`${requestsMax} requests already wait for the job "${name}", so nothing was written: let them run first`);
  };
  const targets = [action === 'run' ? prefix(keys.requests) : keys.pause];
  const record = { client, scope: keys.scope, action, by, reason, isEdit: (key: string) => key !== keys.resumed };
  const revision = await compareAndSwap(etcdStore(client), { subject: `the job "${name}"`, targets, plan, record }, requestOf(options));
  return waiting ?? revision;
}

/** Adds the time at which a pause ends, by which a process that has not seen the pause knows its times. */
function withResumed(client: Namespace, keys: JobKeys, writes: Writes): Writes {
  if (!writes.has(keys.pause) || writes.get(keys.pause) !== undefined) return writes;
  return new Map([...writes, [keys.resumed, JSON.stringify({ at: isoOf(client.runtime.wall()) })]]);
}

function conflict(message: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}

function isRequest(key: string): boolean {
  const name = nameIn(key);
  return name !== undefined && key.startsWith(keysOf(name).requests);
}

/** Pauses, requests and removals of jobs, for the list of changes. */
export const jobChanges: ChangeSource = {
  kind: 'job',
  scopes: ['jobs/'],
  prefixes: [controlRoot],
  locate(key) {
    const name = nameIn(key);
    return name === undefined || key === keysOf(name).resumed ? undefined : { scope: keysOf(name).scope, subject: name, name };
  },
  isConsumed: isRequest,
  canUndo: ({ action, subject, edits }) => action !== 'remove' && edits.every(({ key }) => key === keysOf(subject).pause || isRequest(key)),
  async undo(client, undo) {
    const { subject: name, edits } = undo;
    const keys = keysOf(name);
    const plan = (now: Snapshot): Writes => {
      const hasStarted = edits.some(({ key, value }) => isRequest(key) && value !== null && !now.keys.has(key));
      if (!hasStarted) return withResumed(client, keys, undoWrites(now, undo));
      throw conflict(`the request for the job "${name}" no longer waits, so nothing was written: a run that has started cannot be undone`);
    };
    return await recordedUndo(client, undo, { subject: `the job "${name}"`, plan, isEdit: (key) => key !== keys.resumed });
  },
};
