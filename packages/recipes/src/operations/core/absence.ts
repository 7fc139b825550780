/** Reads and deletes the records of `core/presence/presence.ts`. */

import { ConclaveError, del, type KeyValue, key as keyOf, type Namespace, prefix, put, type RequestOptions } from '@conclave/sdk';
import { nameOfPart, namePart, type RevisionLike, toRevision } from '../../core/arguments.ts';
import { type ProcessInfo, processIn, timeIn } from '../../core/identity.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { recordedChange } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Targets, Writes } from '../../core/key-store.ts';
import { type Problem, parseRecord } from '../../core/listings/listing.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator } from '../../core/operator.ts';
import { aRevision } from '../../core/options.ts';
import { type Ledger, type Loss, lossIn } from '../../core/presence/deaths.ts';
import { type AbsenceKind, type PresenceKeys, presenceKeysOf, presenceRoot, warnOfRecord } from '../../core/presence/presence.ts';

/** Service, schedule, group or election that had a process, and has none now. */
export interface Absence {
  readonly name: string;
  /** `stopped` if its last process was closed or drained. `died` if that process crashed, hangs or is cut off. */
  readonly state: 'died' | 'stopped';
  /** Time of the clean stop, or else of the last start, by the clock of `process`. The time of a death is not known. */
  readonly at: string | null;
  /** Process that stopped last, or else started last. Null for a client with `identity: false`. */
  readonly process: ProcessInfo | null;
  /** Set for a job that has `died`, if a process that the store cannot see has had it too, and may still run it. */
  readonly isUncertain?: true;
  /** Revision of the last write to its record, or to another key that `forget` would delete. */
  readonly revision: string;
}

/** Fields of the answers about services, schedules, groups and elections that tell what should be there. Each is missing if it would be empty. */
export interface Absences {
  /** Entries without a process, sorted by name. */
  readonly absent?: readonly Absence[];
  /** Entries with processes that have died and were not replaced, or whose replacements have died too. */
  readonly losses?: readonly Loss[];
  /** Names whose death would go unnoticed, because their processes have an older role. */
  readonly unrecorded?: readonly string[];
  /** Set if the user may not read all records, so that `absent` may be incomplete. */
  readonly recordsDenied?: Problem;
}

/** Entry of a list, as the keys of its own recipe show it. */
export interface Listed {
  readonly name: string;
  /** @param recordedAt - revision of the last start or stop */
  hasProcess(recordedAt: bigint): boolean;
  /** Whether it may have processes that leave no trace. Default: false. */
  readonly mayHaveProcess?: boolean;
  /** Whether a key of its own recipe serves as a mark. Default: false. */
  readonly isMarked?: boolean;
  /** Last parts of those keys. Default: none. */
  readonly markIds?: readonly string[];
  /** False if it has only keys that were written by hand, and so has no process to lose. Default: true. */
  readonly isMortal?: boolean;
  /** Revisions of the keys that are deleted when it is forgotten. Default: none. */
  readonly revisions?: readonly bigint[];
  /** Revisions of the overrides that drain its instances. Default: none. */
  readonly drains?: readonly string[];
}

interface StoredRecord extends Pick<Absence, 'at' | 'process'> {
  readonly isStopped: boolean;
  readonly revision: bigint;
  /** Revisions of the overrides with which operators had drained all instances. */
  readonly drains: readonly unknown[];
}

/** Returns the keys of a list without the records. */
export function withoutRecords(kvs: readonly KeyValue[]): readonly KeyValue[] {
  return kvs.filter(({ key }) => !key.startsWith(presenceRoot));
}

/** Compares the records among the keys of a list with its entries. Takes a missing permission for the records out of `problems`. */
export function absencesIn(kvs: readonly KeyValue[], listed: readonly Listed[], problems: Problem[]): Absences {
  const records = new Map<string, StoredRecord>();
  const marked = new Set(listed.flatMap(({ name, isMarked }) => (isMarked === true ? name : [])));
  for (const kv of kvs) {
    const place = placeOf(kv.key);
    if (place?.path.startsWith('live/')) marked.add(place.name);
    const record = place?.path === 'record' && parseRecord(kv, problems, (json) => recordIn(json, kv.modRevision));
    if (record) records.set(place.name, record);
  }
  const entries = new Map(listed.map((entry) => [entry.name, entry]));
  const absent: Absence[] = [];
  const unrecorded = listed.flatMap(({ name, isMortal = true }) => (isMortal && !records.has(name) ? [name] : []));
  for (const [name, { isStopped, revision, drains, at, process }] of records) {
    // A member of a group that leaves beside older ones records a stop, although others go on.
    if (marked.has(name) && isStopped) unrecorded.push(name);
    if (marked.has(name)) continue;
    const entry = entries.get(name);
    const standing = new Set<unknown>(entry?.drains);
    const isDrained = drains.length > 0 && drains.every((one) => standing.has(one));
    const changedAt = [revision, ...(entry?.revisions ?? [])].sort((one, other) => Number(other - one))[0];
    if (entry?.hasProcess(revision)) unrecorded.push(name);
    else if (isStopped || isDrained) absent.push({ name, state: 'stopped', at, process, revision: `${changedAt}` });
    else
      absent.push({
        name,
        state: 'died',
        at,
        process,
        revision: `${changedAt}`,
        ...(entry?.mayHaveProcess === true && { isUncertain: true }),
      });
  }
  const losses = [...ledgersIn(kvs, listed)].flatMap(
    ([name, ledger]) => (records.get(name)?.isStopped === false && lossIn(name, ledger)) || [],
  );
  const isDenial = ({ code, key }: Problem): boolean => code === 'permission-denied' && key.startsWith(presenceRoot);
  const recordsDenied = problems.find(isDenial);
  for (const denial of problems.filter(isDenial)) problems.splice(problems.indexOf(denial), 1);
  return {
    ...(absent.length > 0 && { absent: absent.sort((one, other) => (one.name < other.name ? -1 : 1)) }),
    ...(losses.length > 0 && { losses }),
    ...(recordsDenied === undefined ? unrecorded.length > 0 && { unrecorded: unrecorded.sort() } : { recordsDenied }),
  };
}

function ledgersIn(kvs: readonly KeyValue[], listed: readonly Listed[]): ReadonlyMap<string, Ledger> {
  const places = kvs.flatMap((kv) => {
    const place = placeOf(kv.key);
    return place === undefined ? [] : { kv, name: place.name, path: place.path };
  });
  const existing = new Set(places.map(({ name, path }) => `${path} ${name}`));
  for (const { name, markIds = [] } of listed) for (const id of markIds) existing.add(`live/${id} ${name}`);
  const ledgers = new Map<string, Ledger>();
  for (const { kv, name, path } of places) {
    const ledger = ledgers.getOrInsert(name, { live: [], dead: [] });
    const id = /^ledger\/starts\/(.+)/.exec(path)?.[1];
    if (id !== undefined) ledger[existing.has(`live/${id} ${name}`) ? 'live' : 'dead'].push(kv);
    if (path === 'ledger/deaths') ledger.summary = kv;
  }
  return ledgers;
}

/** Returns the process that has last started or stopped each name among the keys of a list. `absencesIn` reports invalid records. */
export function lastProcessesIn(kvs: readonly KeyValue[]): ReadonlyMap<string, ProcessInfo> {
  const processes = new Map<string, ProcessInfo>();
  for (const kv of kvs) {
    const place = placeOf(kv.key);
    const process = place?.path === 'record' && parseRecord(kv, [], processIn);
    if (process) processes.set(place.name, process);
  }
  return processes;
}

function recordIn(json: unknown, revision: bigint): StoredRecord {
  const { state, at, drains } = Object(json) as Record<string, unknown>;
  if (state !== 'running' && state !== 'stopped') throw new TypeError('a record needs the state running or stopped');
  return {
    isStopped: state === 'stopped',
    revision,
    drains: Array.isArray(drains) ? drains : [],
    at: timeIn(at),
    process: processIn(json),
  };
}

function placeOf(key: string): { readonly kind: string; readonly name: string; readonly path: string } | undefined {
  if (!key.startsWith(presenceRoot)) return undefined;
  const [, kind = '', part = '', path = ''] = /^([^/]+)\/([^/]+)\/(.*)$/s.exec(key.slice(presenceRoot.length)) ?? [];
  const name = nameOfPart(part);
  return name !== '' && namePart(name) === part ? { kind, name, path } : undefined;
}

/** Notes that operators have drained all instances, so that their end is a stop. The note lasts until a restore or a start. */
export async function noteDrains(
  client: Namespace,
  { record }: PresenceKeys,
  drains: readonly string[],
  options: RequestOptions,
): Promise<void> {
  const stored = await client.get(record, options);
  if (stored === undefined) return;
  const value = JSON.stringify({ ...JSON.parse(stored.value), drains });
  await client.background.txn().if(keyOf(record).modRevision.equals(stored.modRevision)).then(put(record, value)).commit(options);
}

/** Deletes the record of an entry that was removed, unless a process still has the entry. */
export async function dropRecord(
  client: Namespace,
  { subject, record, marks, ledger }: PresenceKeys,
  { deadlineMs, signal }: RequestOptions,
): Promise<void> {
  const deletion = client.background
    .txn()
    .if(keyOf(prefix(marks)).version.equals(0))
    .then(del(record), del(prefix(ledger)));
  const message = `${subject} was removed, but its record was not: lists leave it out, and conclave del deletes ${record}`;
  await deletion.commit({ deadlineMs, signal }).catch((err: unknown) => warnOfRecord(client, err, message));
}

export interface ForgetOptions extends ChangeOptions {
  /** Revision of the absence that you have seen. If a process has started or a key was written since, it is a `conflict`. Default: any. */
  readonly ifRevision?: RevisionLike | undefined;
}

export const forgetTable: OperationTable<ForgetOptions> = new OperationTable('forget', { ...authorshipRules, ifRevision: aRevision });

/** Returns a check that throws `conflict` if one of the keys was written after the option `ifRevision`. */
export function absenceCheck(subject: string, { ifRevision }: ForgetOptions): (keys: Snapshot['keys']) => void {
  const seen = ifRevision === undefined ? undefined : toRevision(ifRevision, 'ifRevision');
  return (keys) => {
    if (seen === undefined || [...keys.values()].every(({ modRevision }) => modRevision <= seen)) return;
    const message = `${subject} has had a process since, or was changed, so nothing was forgotten: list it again`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  };
}

export interface Forgetting {
  readonly kind: AbsenceKind;
  readonly name: string;
  /** Prefix of the keys that its processes hold. */
  readonly processes: string;
  /** Prefix of further keys to delete. Default: none. */
  readonly leftovers?: string;
}

/** Deletes the record of an entry that has no process, with an entry in the journal. Writes nothing if there is no record. */
export async function forget(operator: Operator, forgetting: Forgetting, options: ForgetOptions): Promise<Changed> {
  const { kind, name, processes, leftovers } = forgetting;
  const presence = presenceKeysOf(kind, name);
  const { subject, record, marks } = presence;
  const targets: Targets = [record, prefix(marks), prefix(processes), ...(leftovers === undefined ? [] : [prefix(leftovers)])];
  const assertUnchanged = absenceCheck(subject, options);
  const plan = ({ keys }: Snapshot): Writes => {
    const all = [...keys.keys()];
    if (all.some((key) => key.startsWith(marks) || key.startsWith(processes))) {
      const message = `${subject} has a process, so nothing was forgotten: stop it first, or wait until its lease has expired`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    }
    assertUnchanged(keys);
    return new Map(keys.has(record) ? all.map((key) => [key, undefined]) : []);
  };
  const changed = await recordedChange(
    operator,
    { subject, scope, action: 'forget', targets, plan, isEdit: (key) => key === record },
    options,
  );
  // The ledger can have more keys than a recorded change may delete. A group's marks are the keys of its members.
  if (changed.revision !== '0')
    await dropRecord(operator.client, kind === 'shards' ? { ...presence, marks: processes } : presence, options);
  return changed;
}

const scope = 'absences';

/** Forgotten services, groups and elections, for `ops.changes`. The subject has the form `service/cart`. */
export const absenceChanges: ChangeSource = {
  kind: 'absence',
  scopes: [`${scope}/`],
  prefixes: [],
  locate(key) {
    const place = placeOf(key);
    return place && { scope, subject: `${place.kind}/${place.name}`, name: place.name };
  },
};
