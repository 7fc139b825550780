import { type Changes, isAuthorKey, isSameWrite, type Stored } from './layout.ts';
import type { Part } from './store-past.ts';

/** Number of verdicts that a process keeps. */
const verdictsMax = 200;

/**
 * Decision of the processes that ran when a transaction was written. `assumed` is a refusal that nobody has seen, and that therefore
 * counts only for the process that has assumed it.
 */
export type Verdict = 'accepted' | 'refused' | 'assumed';

/** Transaction that the schema of this process does not accept. */
export interface InvalidChange {
  readonly revision: bigint;
  readonly changes: Changes;
  readonly issues: readonly { readonly path: readonly string[] }[];
}

/** Changes of a transaction with a lasting refusal, as far as they are still in the store. */
export interface OpenRefusal extends Part {
  /** Set if some running processes have seen the latest write, and all of them ignore these changes. */
  readonly isConfirmed: boolean;
}

/** Reports of the running processes of a service. */
export interface Witnesses {
  /** Revisions that some process knows to have been refused. */
  readonly refused: readonly bigint[];
  /** Revisions with a lasting refusal. */
  readonly lasting: readonly bigint[];
  /** Content that the refusing processes have used, if their lasting refusals tell it. */
  readonly used: Stored | undefined;
  /** Changes that `used` leaves out. */
  readonly open: readonly OpenRefusal[];
  /** Returns `used` if there is no verdict, and a process that has started later uses the whole transaction. */
  verdictOn(change: InvalidChange): 'accepted' | 'refused' | 'used' | undefined;
}

/** Tells a process that comes late which transactions to ignore as a whole. */
export interface Evidence {
  /** Revisions with a recorded refusal, oldest first. */
  readonly refused: readonly bigint[];
  /** Content without these transactions, which stands in for a compacted history. */
  readonly used: Stored | undefined;
  /** Changes that `used` leaves out. */
  readonly open: readonly OpenRefusal[];
  /** Set if `used` cannot be trusted: a part of a refused transaction is in use, or this process knows a newer value. */
  readonly isDisputed: boolean;
  /** Set if other transactions can count as refused too. */
  readonly isAssuming: boolean;
  wasRefused(change: InvalidChange): boolean;
}

interface Contents {
  readonly actual: Stored;
  readonly inUse: Stored;
}

/** Verdicts that a process knows, since the store was last valid. Its cache and its report pass them on. */
export class Verdicts {
  #known = new Map<bigint, Verdict>();
  /** Content of the cache at the start, even if the schema no longer accepts it. */
  #cached: Stored = new Map();
  /** Set for a cache of 0.5.0 or earlier, which shows a refusal only by lacking the transaction. */
  #isCacheOld = false;
  #isRunning = false;
  /** Refusals that the latest start or resync has read. They are kept for `deletionOf`, until the next change. */
  #open: readonly OpenRefusal[] = [];

  restore(cached: Stored, json: unknown): void {
    this.#cached = cached;
    this.#isCacheOld = json === undefined;
    this.#known = verdictsIn(json);
  }

  /** Notes the result of a start, a resync or a change. @param seen - transaction that the process has just decided on */
  update({ actual, inUse }: Contents, seen?: Omit<InvalidChange, 'issues'>): void {
    this.#isRunning = true;
    if (seen) this.#open = [];
    if (actual === inUse) {
      this.#known.clear();
      return;
    }
    if (seen && [...seen.changes].some(([key, one]) => !isSameWrite(one, inUse.get(key)))) this.#known.set(seen.revision, 'refused');
    for (const { key, revision = 0n } of inUse.values())
      if (this.#known.get(revision) !== 'accepted' && !isAuthorKey(key)) this.#known.delete(revision);
    if (this.#known.size <= verdictsMax) return;
    const present = new Set([...actual.values()].map(({ revision }) => revision));
    const overwrittenFirst = [...this.#known].sort(([one], [other]) => Number(present.has(one)) - Number(present.has(other)));
    this.#known = new Map(overwrittenFirst.slice(-verdictsMax));
  }

  /** @param witnesses - undefined if the reports cannot be read */
  evidence({ actual, inUse }: Contents, witnesses: Witnesses | undefined): Evidence {
    this.#open = witnesses?.open ?? [];
    // A running process would have refused an invalid transaction that it has missed.
    const isAssuming = this.#isRunning || (this.#isCacheOld && witnesses !== undefined);
    const own = [...this.#known].filter(([, verdict]) => verdict !== 'accepted').map(([revision]) => revision);
    const decide = (change: InvalidChange): Verdict | undefined => {
      const isIn = (content: Stored): boolean =>
        [...change.changes].some(([key, one]) => one !== undefined && !isAuthorKey(key) && isSameWrite(one, content.get(key)));
      const known = this.#known.get(change.revision);
      if (this.#isRunning && isIn(actual)) return known;
      const reported = witnesses?.verdictOn(change);
      if (known === 'accepted' || reported === 'accepted') return 'accepted';
      // A process never takes back a valid setting that it has used.
      if (isIn(inUse) || isIn(this.#cached)) return undefined;
      if (known === 'refused' || reported === 'refused') return 'refused';
      return reported !== 'used' && (isAssuming || known === 'assumed') ? 'assumed' : undefined;
    };
    const lasting = new Set(witnesses?.lasting);
    const inAnyUse = [inUse, this.#cached, witnesses?.used].flatMap((content) => [...(content?.values() ?? [])]);
    // Whether a value was written after the old one that a refusal has recorded. A revision above that of the refused change does not
    // count: it can only come from a store that was replaced.
    const isNewer = (key: string, revision: bigint): boolean =>
      revision > (witnesses?.used?.get(key)?.revision ?? revision) &&
      this.#open.some((one) => one.changes.has(key) && revision < one.revision);
    return {
      isAssuming,
      isDisputed: inAnyUse.some(({ key, revision = 0n }) => !isAuthorKey(key) && (lasting.has(revision) || isNewer(key, revision))),
      used: witnesses?.used,
      open: this.#open,
      refused: [...new Set([...own, ...(witnesses?.refused ?? [])])].sort((one, other) => Number(one - other)),
      wasRefused: (change) => {
        const verdict = decide(change);
        if (verdict !== undefined) this.#known.set(change.revision, verdict);
        return verdict === 'refused' || verdict === 'assumed';
      },
    };
  }

  isRefused(revision: bigint): boolean {
    return this.#known.get(revision) === 'refused';
  }

  /** Returns the revision of a refused deletion that this process has not seen. A deletion by hand leaves no other trace. */
  deletionOf(key: string): bigint | undefined {
    return this.#open.findLast(({ changes }) => changes.has(key))?.revision;
  }

  toJSON(): Record<string, Verdict> {
    return Object.fromEntries(this.#known);
  }
}

/** Reads the verdicts of a cache or a report. Skips those that this release does not know. */
export function verdictsIn(json: unknown): Map<bigint, Verdict> {
  const entries = Object.entries<Verdict>(Object(json));
  const valid = entries.filter(([revision, verdict]) => /^\d+$/.test(revision) && ['accepted', 'refused', 'assumed'].includes(verdict));
  return new Map(valid.map(([revision, verdict]) => [BigInt(revision), verdict]));
}
