/** Changes by an operator that take one transaction, together with their entry in the journal. */

import { ConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { nameOfPart, namePart, type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { describeProcess, processIn, timeIn } from '../../core/identity.ts';
import { objectIn } from '../../core/journal/edit-summary.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipIn } from '../../core/journal/journal.ts';
import { recordedChange, recordedUndo } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../../core/key-store.ts';
import type { Changed, ChangeOptions, Operator } from '../../core/operator.ts';
import { locate, whereabouts } from '../../queue/item-search.ts';
import {
  count,
  countIn,
  entryIn,
  fieldsOf,
  keys,
  laterKey,
  ownerOf,
  type QueueItemState,
  queueRoot,
  readyKey,
  rootOf,
  stateOf,
  tailKey,
  valueKey,
} from '../../queue/layout.ts';
import { keyAt, type QueueItemInfo, readAll } from './item-page.ts';

export interface QueuePause {
  readonly at: string | null;
  readonly by: string | null;
  readonly reason: string | null;
  readonly revision: string;
}

export interface QueueResumeOptions extends ChangeOptions {
  /** Revision of the pause to end. A later pause stays, and causes a `conflict`. Default: any pause. */
  readonly ifRevision?: RevisionLike | undefined;
}

/**
 * Item to change. An item from a list is changed only if it has not moved since. An id stands for the item in its present state, and
 * may need a search through the keys of all waiting and delayed items.
 */
export type QueueItemTarget = string | Pick<QueueItemInfo, 'id' | 'position' | 'revision'>;

export interface ItemChange {
  readonly action: 'retry' | 'remove' | 'run';
  readonly name: string;
  readonly item: QueueItemTarget;
}

/** Item that a change looks for. */
interface Wanted {
  readonly space: Namespace;
  readonly id: string;
  readonly request: RequestOptions;
}

/** Priority that `runItem` gives an item. It goes last in that priority, because consumers do not return to earlier positions. */
const urgent = 9;
const nouns: Readonly<Record<QueueItemState, string>> = {
  waiting: 'waiting',
  delayed: 'delayed',
  running: 'running',
  dead: 'a dead letter',
};

/** Changes of queues by operators, for the list of changes. */
export const queueChanges: ChangeSource = {
  kind: 'queue',
  scopes: ['queues/'],
  prefixes: [],
  locate(key) {
    const { name, rest } = partsOf(key);
    const place = { scope: scopeOf(name), subject: name, name };
    if (rest === keys.note || rest === keys.paused) return place;
    return stateOf(rest) && { ...place, name: nameOfPart(rest.slice(rest.lastIndexOf('/') + 1)) };
  },
  summarize({ key, value }) {
    const { rest } = partsOf(key);
    if (rest === keys.note) return sweptIn(value);
    const state = stateOf(rest);
    return state && `was ${nouns[state]}`;
  },
  canUndo: ({ subject, edits }) => edits.every(({ key }) => key === rootOf(subject) + keys.paused),
  undo: (client, undo) => recordedUndo(client, undo, { subject: `the queue "${undo.subject}"` }),
};

/** Returns the number of items in the note of a change of many, such as `2 dead letters`. */
function sweptIn(note: string | null): string | undefined {
  const { action, items }: { action?: unknown; items?: unknown } = objectIn(note) ?? {};
  if (typeof items !== 'number') return undefined;
  return `${items} ${action === 'purge' ? 'item' : 'dead letter'}${items === 1 ? '' : 's'}`;
}

export function scopeOf(name: string): string {
  return `queues/${namePart(name)}`;
}

/** Splits a key into the name of its queue and the rest, which is empty for a key of no queue. */
function partsOf(key: string): { readonly name: string; readonly rest: string } {
  const name = nameOfPart(key.slice(queueRoot.length).split('/')[0] ?? '');
  return { name, rest: key.startsWith(rootOf(name)) ? key.slice(rootOf(name).length) : '' };
}

export function pauseIn(kv: KeyValue | undefined): QueuePause | null {
  if (kv === undefined) return null;
  const { at, by, reason } = fieldsOf(kv);
  const text = (given: unknown): string | null => (typeof given === 'string' ? given.slice(0, 2_000) : null);
  return { at: timeIn(at), by: text(by), reason: text(reason), revision: `${kv.modRevision}` };
}

export async function setPaused(
  operator: Operator,
  { name, isPaused }: { readonly name: string; readonly isPaused: boolean },
  options: QueueResumeOptions,
): Promise<Changed> {
  const { client } = operator;
  const key = rootOf(name) + keys.paused;
  const { by, reason } = authorshipIn(options, operator.by);
  const seen = options.ifRevision === undefined ? undefined : toRevision(options.ifRevision, 'ifRevision');
  const plan = async (now: Snapshot): Promise<Writes> => {
    const pause = now.keys.get(key);
    if (pause === undefined) await assertExists(client, name, { deadlineMs: options.deadlineMs, signal: options.signal });
    if ((pause !== undefined) === isPaused) return new Map();
    if (seen !== undefined && pause?.modRevision !== seen) throw conflict(`the queue "${name}" was paused again, so it stays paused`);
    const record = { at: new Date(client.runtime.wall()), by: by?.slice(0, 2_000), reason };
    return new Map([[key, isPaused ? JSON.stringify(record) : undefined]]);
  };
  const action = isPaused ? 'pause' : 'resume';
  return await recordedChange(operator, { subject: `the queue "${name}"`, scope: scopeOf(name), action, targets: [key], plan }, options);
}

/** Keeps a misspelt name from pausing nothing in silence. */
async function assertExists(client: Namespace, name: string, request: RequestOptions): Promise<void> {
  const { responses } = await readAll(client.namespace(rootOf(name)), [count(keys.added), count(prefix(keys.consumers))], request);
  if (responses.every((one) => one.count === 0))
    throw unknownNameError(`the queue "${name}" has never had an item, and has no consumer: check its name`);
}

/** Moves or deletes the entry of one item, if that is still as it was read. A consumer that takes it first therefore wins. */
export async function changeItem(operator: Operator, change: ItemChange, options: ChangeOptions): Promise<Changed> {
  const { client } = operator;
  const { action, name, item } = change;
  const id = typeof item === 'string' ? item : item?.id;
  if (typeof id !== 'string' || id === '') throw invalidArgument('name the item by its id, or pass it as queues.items has returned it');
  const root = rootOf(name);
  const wanted = { space: client.namespace(root), id, request: { deadlineMs: options.deadlineMs, signal: options.signal } };
  const subject = `the item "${id}" of the queue "${name}"`;
  try {
    const entry = await (typeof item === 'string' ? findById(wanted) : findSeen(wanted, item));
    if (entry === undefined || entry.key.startsWith(keys.claims)) throw await movedOn(wanted, subject);
    assertAllowed(action, stateOf(entry.key) as QueueItemState, subject);
    const entryKey = root + entry.key;
    const plan = async (now: Snapshot): Promise<Writes> => {
      if (now.keys.get(entryKey)?.modRevision !== entry.modRevision) throw await movedOn(wanted, subject);
      return new Map((await writesOf(action, entry, wanted)).map(([key, value]) => [root + key, value]));
    };
    const targets = action === 'run' ? [entryKey, root + tailKey(urgent)] : [entryKey];
    // The value stays out of the journal, because it may be secret.
    const isEdit = (key: string): boolean => key === entryKey;
    return await recordedChange(operator, { subject, scope: scopeOf(name), action, targets, plan, isEdit }, options);
  } catch (error) {
    throw withCaller(error);
  }
}

function assertAllowed(action: ItemChange['action'], state: QueueItemState, subject: string): void {
  if (action === 'retry' && state !== 'dead')
    throw conflict(`${subject} is ${state}, not a dead letter, so nothing was changed: to start it sooner, run it now`, state);
  if (action === 'run' && state === 'dead') throw conflict(`${subject} is a dead letter, so nothing was changed: retry it instead`, state);
}

async function writesOf(action: ItemChange['action'], from: KeyValue, { space, request }: Wanted): Promise<[string, string | undefined][]> {
  const entry = entryIn(from);
  const nowMs = Math.floor(space.runtime.wall());
  const leaving: [string, undefined] = [from.key, undefined];
  if (action === 'remove') return [leaving, [valueKey(entry.id), undefined]];
  if (action === 'retry') return [leaving, [laterKey(entry.id, 0), JSON.stringify({ ...entry, attempts: 0, readyMs: nowMs })]];
  if (from.key.startsWith(`${keys.waiting}${urgent}/`)) return [];
  const sequence = Number((await space.get(tailKey(urgent), request))?.version ?? 0n);
  const readyMs = stateOf(from.key) === 'delayed' ? nowMs : countIn(fieldsOf(from)['readyMs']) || undefined;
  // The record keeps the priority, which the body receives and a later attempt has again.
  const ready = readyKey({ ...entry, priority: urgent }, { sequence, rank: 0 });
  return [leaving, [ready, JSON.stringify({ ...entry, readyMs })], [tailKey(urgent), '']];
}

async function findSeen({ space, request }: Wanted, seen: Exclude<QueueItemTarget, string>): Promise<KeyValue | undefined> {
  const revision = toRevision(seen.revision, 'the revision of the item');
  const entry = await space.get(keyAt(seen.position), request);
  return entry?.modRevision === revision ? entry : undefined;
}

async function findById({ space, id, request }: Wanted): Promise<KeyValue | undefined> {
  const { entry } = await locate(space, id, () => request);
  // The key of a claim may hold another item by now.
  return entry === undefined || stateOf(entry.key) === 'running' ? entry : await space.get(entry.keyBytes, request);
}

/** Returns the error that says what has become of an item. */
async function movedOn({ space, id, request }: Wanted, subject: string): Promise<ConclaveError> {
  const { value, entry } = await whereabouts(space, id, request);
  if (entry === undefined && value === undefined)
    return conflict(`${subject} does not exist, so nothing was changed: it may have finished, or was removed`, 'gone');
  if (entry === undefined) return conflict(`${subject} has moved to another place in the queue, so nothing was changed`, 'waiting');
  if (stateOf(entry.key) === 'dead')
    return conflict(`${subject} has failed since, and is now a dead letter, so nothing was changed`, 'dead');
  const owner = await space.get(keys.consumers + ownerOf(entry), request);
  if (owner === undefined)
    return conflict(`${subject} is held by a consumer that has died, so nothing was changed: the next free consumer returns it`, 'running');
  const process = processIn(fieldsOf(owner));
  const worker = process === null ? 'a consumer' : describeProcess(process);
  return conflict(
    `${subject} is being worked on by ${worker}, so nothing was changed: wait for the attempt to end, or restart that process`,
    'running',
  );
}

function conflict(message: string, state?: QueueItemState | 'gone'): ConclaveError {
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', ...(state && { details: { state } }) });
}
