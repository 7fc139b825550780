import { ConclaveError, del, type Feed, type KeyValue, key, prefix } from '@conclave/sdk';
import {
  barrierKeys,
  barrierRoot,
  entrantsIn,
  isWaiting,
  latchKeys,
  latchRoot,
  memberIn,
  passedIn,
  recordIn,
} from '../../barrier/layout.ts';
import { toParticipant } from '../../barrier/waiting.ts';
import { type RevisionLike, toName, toRevision } from '../../core/arguments.ts';
import { type ProcessInfo, processIn, processOf } from '../../core/identity.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { recordedChange } from '../../core/journal/recorded-change.ts';
import type { Snapshot, StoredKey, Writes } from '../../core/key-store.ts';
import { type Listing, type ListQuery, type Problem, parseRecord } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator } from '../../core/operator.ts';
import { aRevision, type CallOptions, notNull, oneOf } from '../../core/options.ts';
import { changesBelow, entriesBelow } from '../core/named-keys.ts';

export interface ParticipantInfo {
  /** Null for a participant of a barrier that gave no name. */
  readonly participant: string | null;
  readonly process: ProcessInfo | null;
  /** Only barriers have `waiting`, and only latches `done` and `lost`. */
  readonly state: 'lost' | 'working' | 'waiting' | 'done';
}

export interface BarrierInfo {
  readonly name: string;
  readonly kind: 'barrier' | 'latch';
  /** Parties of a barrier, or count of a latch. Null for a barrier whose participants have all died. */
  readonly needed: number | null;
  /** Number of participants that wait at a barrier, or have counted down a latch. */
  readonly arrived: number;
  /** Number of participants of a latch that joined and are gone. It is 0 once the latch is open. */
  readonly lost: number;
  /** Number of rounds that have passed; for a latch, 1 if it is open. */
  readonly rounds: number;
  /** Up to 100, the lost and the working ones first. */
  readonly participants: readonly ParticipantInfo[];
  /** Revision of the last write to its keys, for `seenAt`. */
  readonly revision: string;
}

export interface BarrierChangeOptions extends ChangeOptions {
  /**
   * Revision at which you have seen it. It is a `conflict` if it was created again or has passed a round since, or if a participant that
   * the change affects has joined since. Default: the present.
   */
  readonly seenAt?: RevisionLike | undefined;
}

export interface BarrierList extends Listing {
  /** Barriers, then latches, each sorted by name. */
  readonly barriers: readonly BarrierInfo[];
  /** True if a kind has more than the 1,000 that are listed. */
  readonly hasMore: boolean;
}

const scope = 'barriers';
const roots = [barrierRoot, latchRoot];
const participantsMax = 100;
const order: readonly ParticipantInfo['state'][] = ['lost', 'working', 'waiting', 'done'];

const barrierList = new NamedList('barriers', 'a barrier or latch', barrierQuery);
const changeRules = { ...authorshipRules, seenAt: aRevision };
const countDownTable = new OperationTable<BarrierChangeOptions>('barriers.countDown', changeRules);
const removeTable = new OperationTable<BarrierChangeOptions & { readonly kind?: BarrierInfo['kind'] | undefined }>('barriers.remove', {
  ...changeRules,
  kind: notNull(oneOf('barrier', 'latch')),
});

export const barrierChanges: ChangeSource = {
  ...changesBelow('barrier', scope, roots),
  summarize: ({ value }) => (value === null ? 'removed' : 'counted down'),
};

/**
 * Barriers and latches of all processes.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * ops.barriers.watch().subscribe(({ barriers }) => console.log(barriers.length)).unsubscribe();
 * for (const { name, kind, rounds, lost } of (await ops.barriers.list({ prefix: 'import-' })).barriers) {
 *   if (lost > 0) await ops.barriers.countDown(name, 'eu', { reason: 'imported by hand' });
 *   if (kind === 'latch' && rounds === 1) await ops.barriers.remove(name, { kind, reason: 'the import is over' });
 * }
 * ```
 */
export class BarrierOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /** Returns barriers and latches with their participants. @throws ConclaveError `invalid-argument`, `unavailable`, … */
  async list(options: NameFilter & CallOptions = {}): Promise<BarrierList> {
    return await barrierList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: NameFilter = {}): Feed<BarrierList> {
    return barrierList.watch(this.#operator.client, options);
  }

  /** Counts a latch down in place of a participant. @throws ConclaveError `conflict` if there is no such latch, `invalid-argument`, … */
  async countDown(name: string, participant: string, options: BarrierChangeOptions = {}): Promise<Changed> {
    const { seenAt, ...checked } = countDownTable.check(options);
    const isNew = newSince(seenAt);
    const { count, done, alive } = latchKeys(toName(name, 'a latch'));
    const target = done + toParticipant(participant);
    const presence = alive + toParticipant(participant);
    const plan = ({ keys }: Snapshot): Writes => {
      const stored = keys.get(count);
      if (stored === undefined) throw conflict(`there is no latch "${name}", so nothing was written`);
      if (isNew(stored)) throw conflict(`the latch "${name}" was created again, so nothing was written: list it again`);
      if (keys.has(target)) return new Map();
      if (isNew(keys.get(presence)))
        throw conflict(`"${participant}" has joined the latch "${name}" since, so nothing was written: list it again`);
      // Writing the count makes the change depend on its existence.
      return new Map([
        [count, stored.value],
        [target, JSON.stringify({ ...processOf(this.#operator.client) })],
      ]);
    };
    return await recordedChange(
      this.#operator,
      {
        subject: `the latch "${name}"`,
        targets: [count, target, ...(seenAt === undefined ? [] : [presence])],
        plan,
        scope,
        action: 'count-down',
      },
      checked,
    );
  }

  /**
   * Deletes the latch with this name, whose waiters then reject with `conflict`, and the barrier with this name if it has no participants.
   * The option `kind` limits it to one of them.
   *
   * @throws ConclaveError `conflict` if there is only a barrier with participants, `invalid-argument`, …
   */
  async remove(name: string, options: BarrierChangeOptions & { readonly kind?: BarrierInfo['kind'] | undefined } = {}): Promise<Changed> {
    const { kind, seenAt, ...checked } = removeTable.check(options);
    const isNew = newSince(seenAt);
    const own = toName(name, 'a barrier or latch');
    const { passed, members } = barrierKeys(own);
    const latch = latchKeys(own);
    const plan = ({ keys }: Snapshot): Writes => {
      const isInUse = [...keys.keys()].some((one) => one.startsWith(members));
      if (isInUse && !keys.has(latch.count))
        throw conflict(`the barrier "${name}" has participants, and goes away when they leave: nothing was written`);
      const isUsedAgain = [...keys.values()].some((kv) =>
        kv.key === passed ? !isInUse && isNew(kv, 'modRevision') : kv.key.startsWith(latch.all) && isNew(kv),
      );
      if (isUsedAgain) throw conflict(`"${name}" has been joined or used again since, so nothing was written: list it again`);
      return new Map([latch.count, ...(isInUse ? [] : [passed])].filter((one) => keys.has(one)).map((one) => [one, undefined]));
    };
    const ofLatch = seenAt === undefined ? [latch.count] : [latch.count, prefix(latch.alive)];
    const targets = [...(kind === 'latch' ? [] : [passed, prefix(members)]), ...(kind === 'barrier' ? [] : ofLatch)];
    const changed = await recordedChange(this.#operator, { subject: `"${name}"`, targets, plan, scope, action: 'remove' }, checked);
    if (kind === 'barrier') return changed;
    // The participants are too many for the recorded change. If this fails, the list has them as a problem.
    const clearing = this.#operator.client
      .txn()
      .if(key(latch.count).missing())
      .then(del(prefix(latch.all)));
    await clearing.commit({ deadlineMs: checked.deadlineMs, signal: checked.signal });
    return changed;
  }
}

/** Returns a function that tells whether a key was created, or written, after a revision. */
function newSince(seenAt: RevisionLike | undefined) {
  const seen = seenAt === undefined ? undefined : toRevision(seenAt, 'seenAt');
  return (kv: StoredKey | undefined, field: 'createRevision' | 'modRevision' = 'createRevision'): boolean =>
    seen !== undefined && kv !== undefined && (kv as KeyValue)[field] > seen;
}

function lastWriteIn(kvs: readonly KeyValue[]): string {
  return `${kvs.reduce((last, { modRevision }) => Math.max(last, Number(modRevision)), 0)}`;
}

function conflict(message: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}

export function barrierQuery(selection: Selection): ListQuery<Omit<BarrierList, keyof Listing>> {
  return {
    subject: 'the barriers',
    prefixes: selection.below(...roots),
    build(kvs, problems) {
      const barriers = entriesBelow(barrierRoot, kvs, (name, own) => barrierIn(name, own, problems));
      const latches = entriesBelow(latchRoot, kvs, (name, own) => latchIn(name, own, problems));
      return { barriers: [...barriers.entries, ...latches.entries], hasMore: barriers.hasMore || latches.hasMore };
    },
  };
}

function barrierIn(name: string, kvs: readonly KeyValue[], problems: Problem[]): BarrierInfo | undefined {
  const keys = barrierKeys(name);
  const passed = kvs.find((kv) => kv.key === keys.passed);
  const members = kvs.flatMap((kv) => {
    const member = kv.key.startsWith(keys.members) ? memberIn(kv) : undefined;
    if (member === undefined && kv !== passed)
      problems.push({ code: 'invalid-value', key: kv.key, message: 'no participant wrote this key: delete it' });
    return member ?? [];
  });
  if (members.length === 0 && passed === undefined) return undefined;
  const all = members.map((member): ParticipantInfo => {
    const { participant, process } = member;
    return { participant, process, state: isWaiting(member, passedIn(passed)) ? 'waiting' : 'working' };
  });
  const needed = members[0]?.parties ?? null;
  const rounds = Number(passed?.version ?? 0);
  return {
    name,
    kind: 'barrier',
    needed,
    arrived: countOf(all, 'waiting'),
    lost: 0,
    rounds,
    participants: firstOf(all),
    revision: lastWriteIn(kvs),
  };
}

function latchIn(name: string, kvs: readonly KeyValue[], problems: Problem[]): BarrierInfo | undefined {
  const keys = latchKeys(name);
  const stored = kvs.find((kv) => kv.key === keys.count);
  if (stored === undefined)
    problems.push({ code: 'invalid-value', key: keys.all, message: 'a removed latch has left keys with this prefix: delete them' });
  const needed = stored && parseRecord(stored, problems, readCount);
  if (needed === undefined) return undefined;
  const all = entrantsIn(keys, kvs).map(({ participant, state, kv }) => ({ participant, process: processIn(recordIn(kv)), state }));
  const arrived = countOf(all, 'done');
  const isOpen = arrived >= needed;
  return {
    name,
    kind: 'latch',
    needed,
    arrived,
    lost: isOpen ? 0 : countOf(all, 'lost'),
    rounds: Number(isOpen),
    participants: firstOf(all),
    revision: lastWriteIn(kvs),
  };
}

function readCount(json: unknown): number {
  if (Number.isSafeInteger(json) && (json as number) > 0) return json as number;
  throw new TypeError('the count of a latch must be a whole number above 0');
}

function countOf(all: readonly ParticipantInfo[], wanted: ParticipantInfo['state']): number {
  return all.filter(({ state }) => state === wanted).length;
}

function firstOf(all: readonly ParticipantInfo[]): readonly ParticipantInfo[] {
  const textOf = ({ state, participant, process }: ParticipantInfo): string => JSON.stringify([order.indexOf(state), participant, process]);
  const sorted = all.map((one) => ({ one, text: textOf(one) })).sort((a, b) => Number(a.text > b.text) - Number(a.text < b.text));
  return sorted.slice(0, participantsMax).map(({ one }) => one);
}
