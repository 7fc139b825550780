import { type ClusterStatus, type Contender, type ElectionList, withoutSecrets } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';

/** Time in which a leader was seen to lead, in milliseconds since 1970. */
export interface Term {
  readonly token: string;
  readonly value: string;
  /** Null until the leader has recorded it, which may be a moment after its election. */
  process: Contender['process'];
  readonly from: number;
  /** Null while it leads. */
  to: number | null;
  /** False if it led already when the observation began. */
  readonly isStartKnown: boolean;
  /** False if the observation has ended, and not the term. */
  isEndKnown: boolean;
  /** Number of changes of the leader that were seen up to this term. */
  readonly changes: number;
}

export interface ClusterPast {
  /** Set for ten minutes after the store's revision was seen to fall. */
  readonly setback: { readonly at: number; readonly from: number; readonly to: number } | null;
}

const termsMax = 50;
const termsKeptMs = 3_600_000;
const setbackKeptMs = 600_000;

/** Remembers who has led and which revision the store had while a page was open. The store keeps no record of either. */
export class Observations {
  readonly #runtime: Client['runtime'];
  readonly #terms = new Map<string, Term[]>();
  #isWatchingLeaders = false;
  #revision = 0;
  #setback: ClusterPast['setback'] = null;

  constructor(runtime: Client['runtime']) {
    this.#runtime = runtime;
  }

  /** Returns the terms by election, oldest first. @param list - undefined when the observation ends */
  noteLeaders(list: ElectionList | undefined): ReadonlyMap<string, readonly Term[]> {
    const now = this.#runtime.wall();
    const leaders = new Map((list?.isSynced ? list.elections : []).map(({ name, kind, leader }) => [name, { kind, leader }]));
    for (const [name, terms] of this.#terms) {
      const last = terms.at(-1) as Term;
      if (last.to === null && leaders.get(name)?.leader?.token !== last.token)
        Object.assign(last, { to: now, isEndKnown: list?.isSynced === true });
      if (last.to !== null && last.to < now - termsKeptMs) this.#terms.delete(name);
    }
    for (const [name, { kind, leader }] of leaders) {
      const terms = this.#terms.get(name) ?? [];
      const last = terms.at(-1);
      if (last?.to === null) last.process ??= leader?.process ?? null;
      if (leader === null || last?.to === null) continue;
      const changes = last === undefined ? 0 : last.changes + Number(last.token !== leader.token);
      const term = {
        token: leader.token,
        // A secret that is cut short would no longer be recognised.
        value: withoutSecrets(leader).value.slice(0, 200),
        process: leader.process,
        from: now,
        to: null,
        isStartKnown: this.#isWatchingLeaders,
        isEndKnown: false,
        changes,
      };
      this.#terms.set(name, [...terms, term].slice(-termsMax));
      // Locks of Go look like elections, and can have any number of names.
      if (kind === 'unknown' && this.#terms.size > 1_000) this.#terms.delete(name);
    }
    this.#isWatchingLeaders = list?.isSynced === true;
    return this.#terms;
  }

  noteCluster({ members, health }: ClusterStatus): ClusterPast {
    const at = this.#runtime.wall();
    const revision = Math.max(0, ...members.map((member) => Number(member.revision)));
    // A silent member may be the only one that has applied the latest revision.
    const isComplete = health === 'healthy' || (health === 'unknown' && members.every((member) => member.revision !== null));
    if (isComplete && revision > 0) {
      if (revision < this.#revision) this.#setback = { at, from: this.#revision, to: revision };
      this.#revision = revision;
    }
    return { setback: this.#setback !== null && this.#setback.at > at - setbackKeptMs ? this.#setback : null };
  }
}
