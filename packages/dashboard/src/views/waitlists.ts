/** Views of locks, semaphores and elections, which send only the beginning of each queue. */

import type {
  Absence,
  Contender,
  DeadlockStep,
  ElectionInfo,
  ElectionList,
  LockInfo,
  LockList,
  SemaphoreInfo,
  SemaphoreList,
} from '@conclave/recipes/operations';
import type { Term } from '../observations.ts';
import { type Items, mapRows, processText, type Rows, rowsOf, selected, type Window } from '../window.ts';

/** Lock with the beginning of its queue. */
export type LockRow = Omit<LockInfo, 'coReaders'> & {
  /** Holder, or the readers that the window selects. */
  readonly holders: Rows<Contender>;
  readonly holding: number;
  readonly waiting: number;
  readonly isDeadlocked: boolean;
};

/** Semaphore with its first holders and waiters. */
export type SemaphoreRow = SemaphoreInfo & { readonly held: number; readonly waiting: number };

export type ElectionRow = ElectionInfo & {
  readonly waiting: number;
  readonly terms: readonly Term[];
  readonly absence: Absence | undefined;
};

export interface LockView extends Rows<LockRow> {
  /** Locks with the most waiters, the deadlocked ones first. */
  readonly contended: readonly LockRow[];
  readonly contendedCount: number;
  readonly deadlocks: readonly (readonly DeadlockStep[])[];
}

const contendersMax = 50;
const contendedMax = 12;

export function lockView({ locks, deadlocks }: LockList, window: Window): LockView {
  const deadlocked = new Set(deadlocks.flat().map(({ lock }) => lock));
  const kind: Items<LockInfo> = {
    wordsOf: (lock) => [lock.name, ...[...holdersOf(lock), ...lock.waiters].flatMap(({ process, owner }) => [processText(process), owner])],
    hasTrouble: ({ waiters }) => waiters.length > 0,
  };
  const holdersIn = (lock: LockInfo): Rows<Contender> => {
    const all = holdersOf(lock);
    const words: Items<Contender> = { wordsOf: ({ process, owner }) => [lock.name, processText(process), owner] };
    const isOwnPage = window.name !== undefined;
    const found = rowsOf(all, { search: all.length > 1 ? window.search : undefined, offset: isOwnPage ? window.offset : 0 }, words);
    // The list may have found the lock by a waiter.
    return isOwnPage || found.matching > 0 ? found : rowsOf(all, {}, words);
  };
  const rowOf = (lock: LockInfo): LockRow => ({
    name: lock.name,
    kind: lock.kind,
    holder: lock.holder,
    blockedBy: lock.blockedBy,
    ...(lock.waitsFor !== undefined && { waitsFor: lock.waitsFor }),
    waiters: lock.waiters.slice(0, contendersMax),
    holders: holdersIn(lock),
    holding: holdersOf(lock).length,
    waiting: lock.waiters.length,
    isDeadlocked: deadlocked.has(lock.name),
  });
  const contended = selected(locks, { ...window, isTroubled: true }, kind);
  const rank = ({ name, waiters }: LockInfo): number => (deadlocked.has(name) ? 1e9 : waiters.length);
  return {
    ...mapRows(rowsOf(locks, window, kind), rowOf),
    contended: contended
      .toSorted((one, other) => rank(other) - rank(one))
      .slice(0, contendedMax)
      .map(rowOf),
    contendedCount: contended.length,
    deadlocks: deadlocks.filter((steps) => steps.some(({ lock }) => (window.name ?? lock) === lock)).slice(0, 5),
  };
}

function holdersOf({ holder, coReaders = [] }: LockInfo): readonly Contender[] {
  return holder === null ? [] : [holder, ...coReaders];
}

export function semaphoreView({ semaphores }: SemaphoreList, window: Window): Rows<SemaphoreRow> {
  const list = rowsOf(semaphores, window, { wordsOf: ({ name }) => [name], hasTrouble: ({ waiters }) => waiters.length > 0 });
  return mapRows(list, (one) => ({
    ...one,
    holders: one.holders.slice(0, contendersMax),
    waiters: one.waiters.slice(0, contendersMax),
    held: one.holders.length,
    waiting: one.waiters.length,
  }));
}

export function leaderView(
  { elections, absent = [], terms }: ElectionList & { readonly terms: ReadonlyMap<string, readonly Term[]> },
  window: Window,
): Rows<ElectionRow> {
  // An election without candidates has no keys, but its timeline shows that it has ended.
  const names = new Set(elections.map(({ name }) => name));
  const absences = new Map(absent.map((absence) => [absence.name, absence]));
  const observed = [...terms].flatMap(([name, seen]) => (seen.at(-1)?.value === '' && seen.at(-1)?.process === null ? [] : name));
  const ended = [...new Set([...absences.keys(), ...observed])].flatMap((name): ElectionInfo[] =>
    names.has(name) ? [] : [{ name, kind: 'election', leader: null, candidates: [], blockedBy: null }],
  );
  const wordsOf = ({ name, leader }: ElectionInfo) => [name, leader?.value, processText(leader?.process)];
  return mapRows(rowsOf([...elections, ...ended], window, { wordsOf }), (one) => ({
    ...one,
    candidates: one.candidates.slice(0, contendersMax),
    waiting: one.candidates.length,
    absence: absences.get(one.name),
    terms: terms.get(one.name) ?? [],
  }));
}
