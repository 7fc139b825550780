import type { Finding } from './finding.ts';

/** A log entry. `digest` represents its type and data, and is equal only if those are. */
export interface TracedEntry {
  readonly term: number;
  readonly index: number;
  readonly digest: string | number;
}

/** The state of a member at one moment. */
export interface RaftSample {
  readonly member: string;
  readonly term: number;
  readonly role: 'follower' | 'preCandidate' | 'candidate' | 'leader' | 'learner';
  readonly commitIndex: number;
  /**
   * Consecutive log entries that may have changed since the member's last sample. They replace everything known from
   * their first index on. Absent if the log has not changed.
   */
  readonly log?: readonly TracedEntry[];
  /** Last index that is compacted and covered by a snapshot. */
  readonly compactedIndex?: number;
  /** Set if the member has restarted. Entries beyond this index may be lost. */
  readonly restartedAt?: number;
}

/**
 * Checks the safety properties of Raft (paper, figure 3) on observations of all members, in the order in which they were
 * made: election safety, log matching and state machine safety. Whole samples also allow checking leader append-only,
 * leader completeness, and that term and commit index never decrease while a member is running.
 */
export class RaftSafety {
  readonly #onFinding: (finding: Finding) => void;
  readonly #members = new Map<string, MemberView>();
  /** Leaders by term. */
  readonly #leaders = new Map<number, string>();
  /** Committed entries by index, as any member reported them. */
  readonly #committed = new Map<
    number,
    { readonly term: number; readonly digest: TracedEntry['digest'] | undefined; readonly by: string }
  >();
  /** Entries by term and index. By log matching, there is only one, with only one predecessor. */
  readonly #entries = new Map<string, { readonly digest: TracedEntry['digest']; readonly previousTerm: number; readonly by: string }>();
  readonly #applied = new Map<number, { readonly digest: string | number; readonly by: string }>();
  readonly #findings: Finding[] = [];
  #committedUpTo = 0;

  constructor(onFinding: (finding: Finding) => void = () => {}) {
    this.#onFinding = onFinding;
  }

  get findings(): readonly Finding[] {
    return this.#findings;
  }

  /** Highest index that any member reported as committed. */
  get committedIndex(): number {
    return this.#committedUpTo;
  }

  /** Number of terms that had a leader. */
  get terms(): number {
    return this.#leaders.size;
  }

  // ---- single observations, for members whose whole log is not known ----

  /**
   * Records that a member is the leader of a term.
   * @returns whether this is new.
   */
  leads(member: string, term: number): boolean {
    const known = this.#leaders.get(term);
    if (known === undefined) this.#leaders.set(term, member);
    else if (known !== member) this.#find('election-safety', `term ${term} has two leaders: ${known} and ${member}`);
    return known === undefined;
  }

  /** Records that a member has an entry after one of `previousTerm`, or -1 if unknown. */
  holds(member: string, { term, index, digest }: TracedEntry, previousTerm: number): void {
    const place = `${term}/${index}`;
    const known = this.#entries.get(place);
    const isSame =
      known === undefined ||
      (known.digest === digest && (previousTerm === -1 || known.previousTerm === -1 || known.previousTerm === previousTerm));
    if (!isSame) {
      const what = `members ${known.by} and ${member} have the same term at index ${index} and not the same log up to it`;
      this.#find('log-matching', what, [
        `${known.by}: term ${term}, ${known.digest} after term ${known.previousTerm}`,
        `${member}: term ${term}, ${digest} after term ${previousTerm}`,
      ]);
    } else if (known === undefined || known.previousTerm === -1) this.#entries.set(place, { digest, previousTerm, by: member });
  }

  /** Records that a member considers its entry at `index`, of this term, committed. */
  commits(member: string, index: number, term: number, digest?: TracedEntry['digest']): void {
    this.#committedUpTo = Math.max(this.#committedUpTo, index);
    const known = this.#committed.get(index);
    if (known === undefined) this.#committed.set(index, { term, digest, by: member });
    else if (!isSameEntry(known, { term, digest })) {
      this.#find('state-machine-safety', `members ${known.by} and ${member} committed different entries at index ${index}`, [
        `${known.by}: ${showEntry(known)}`,
        `${member}: ${showEntry({ term, digest })}`,
      ]);
    }
  }

  /** Records that a member has an entry at an index that it knows to be committed. */
  keeps(member: string, { index, term, digest }: Pick<TracedEntry, 'index' | 'term'> & { readonly digest?: TracedEntry['digest'] }): void {
    const committed = this.#committed.get(index);
    if (committed === undefined || isSameEntry(committed, { term, digest })) return;
    this.#find('committed-overwritten', `member ${member} has another entry at index ${index} than the committed one`, [
      `committed (seen by ${committed.by}): ${showEntry(committed)}`,
      `${member}: ${showEntry({ term, digest })}`,
    ]);
  }

  /** Records that a member applied an entry. `digest` may also be that of the state after it. */
  applied(member: string, index: number, digest: string | number): void {
    const known = this.#applied.get(index);
    if (known === undefined) this.#applied.set(index, { digest, by: member });
    else if (known.digest !== digest) {
      this.#find('state-machine-safety', `members ${known.by} and ${member} applied different entries at index ${index}`, [
        `${known.by}: ${known.digest}`,
        `${member}: ${digest}`,
      ]);
    }
  }

  // ---- whole samples ----

  sample(sample: RaftSample): void {
    const view = this.#viewOf(sample);
    if (sample.log !== undefined) this.#takeLog(sample, sample.log, view);
    if (sample.compactedIndex !== undefined) view.compact(sample.compactedIndex);
    if (sample.role === 'leader' && this.leads(sample.member, sample.term)) this.#completeness(sample, view);
    this.#takeCommit(sample, view);
    view.term = sample.term;
    view.role = sample.role;
    view.commitIndex = Math.max(view.commitIndex, sample.commitIndex);
  }

  #viewOf(sample: RaftSample): MemberView {
    const view = this.#members.getOrInsertComputed(sample.member, () => new MemberView());
    if (sample.restartedAt !== undefined) view.restart(sample.restartedAt);
    if (sample.term < view.term) {
      this.#find('term-monotonic', `member ${sample.member} went from term ${view.term} back to ${sample.term}`, [showSample(sample)]);
    }
    if (sample.commitIndex < view.commitIndex) {
      this.#find('commit-monotonic', `member ${sample.member} took its commit index ${view.commitIndex} back to ${sample.commitIndex}`, [
        showSample(sample),
      ]);
    }
    return view;
  }

  #takeLog(sample: RaftSample, log: readonly TracedEntry[], view: MemberView): void {
    const wasLeading = view.role === 'leader' && sample.role === 'leader' && view.term === sample.term;
    const replaced = log.find((entry) => {
      const before = view.entryAt(entry.index);
      return before !== undefined && !isSameEntry(before, entry);
    });
    if (wasLeading && replaced !== undefined) {
      const what = `leader ${sample.member} of term ${sample.term} replaced its own entry at index ${replaced.index}`;
      this.#find('leader-append-only', what, [`before: ${showEntry(view.entryAt(replaced.index))}`, `after: ${showEntry(replaced)}`]);
    }
    view.replaceFrom(log);
    for (const entry of log) this.holds(sample.member, entry, view.termAt(entry.index - 1));
    for (const entry of log) if (entry.index <= view.commitIndex) this.keeps(sample.member, entry);
  }

  /** Checks that a new leader has all entries committed in earlier terms. */
  #completeness(sample: RaftSample, view: MemberView): void {
    for (let index = view.compactedIndex + 1; index <= this.#committedUpTo; index++) {
      const committed = this.#committed.get(index);
      if (committed === undefined || committed.term >= sample.term) continue;
      const own = view.entryAt(index);
      if (own !== undefined && isSameEntry(own, committed)) continue;
      this.#find('leader-completeness', `leader ${sample.member} of term ${sample.term} lacks the committed entry at index ${index}`, [
        `committed (seen by ${committed.by}): ${showEntry(committed)}`,
        `leader's: ${showEntry(own)}`,
      ]);
      return;
    }
  }

  #takeCommit(sample: RaftSample, view: MemberView): void {
    for (let index = Math.max(view.commitIndex, view.compactedIndex) + 1; index <= sample.commitIndex; index++) {
      const entry = view.entryAt(index);
      if (entry !== undefined) this.commits(sample.member, index, entry.term, entry.digest);
    }
    this.#committedUpTo = Math.max(this.#committedUpTo, sample.commitIndex);
  }

  #find(rule: string, what: string, context: readonly string[] = []): void {
    const finding = { rule, what, context };
    this.#findings.push(finding);
    this.#onFinding(finding);
  }
}

/** The known part of a member's log. */
class MemberView {
  term = 0;
  role: RaftSample['role'] = 'follower';
  commitIndex = 0;
  compactedIndex = 0;
  lastIndex = 0;
  readonly #log = new Map<number, TracedEntry>();

  entryAt(index: number): TracedEntry | undefined {
    return this.#log.get(index);
  }

  /** Returns -1 if unknown. */
  termAt(index: number): number {
    if (index === 0) return 0;
    return this.#log.get(index)?.term ?? -1;
  }

  replaceFrom(log: readonly TracedEntry[]): void {
    const first = log[0]?.index ?? 0;
    for (let index = first; index <= this.lastIndex; index++) this.#log.delete(index);
    for (const entry of log) this.#log.set(entry.index, entry);
    this.lastIndex = first + log.length - 1;
  }

  compact(index: number): void {
    for (let gone = this.compactedIndex; gone < index; gone++) this.#log.delete(gone);
    this.compactedIndex = Math.max(this.compactedIndex, index);
    this.lastIndex = Math.max(this.lastIndex, index);
  }

  /** Resets everything that a crash may lose, including the term and the commit index. */
  restart(index: number): void {
    for (let lost = index + 1; lost <= this.lastIndex; lost++) this.#log.delete(lost);
    this.lastIndex = Math.min(this.lastIndex, index);
    this.term = 0;
    this.commitIndex = 0;
    this.role = 'follower';
  }
}

interface Known {
  readonly term: number;
  readonly digest?: TracedEntry['digest'] | undefined;
}

/** Compares entries as far as both are known. */
const isSameEntry = (a: Known, b: Known): boolean =>
  a.term === b.term && (a.digest === undefined || b.digest === undefined || a.digest === b.digest);

const showEntry = (entry: Known | undefined): string =>
  entry === undefined ? 'nothing' : `term ${entry.term}, ${entry.digest ?? 'of any content'}`;

const showSample = ({ member, term, role, commitIndex }: RaftSample): string => `${member}: ${role} of term ${term}, commit ${commitIndex}`;
