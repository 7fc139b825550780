import type { Entry, HardState } from '@conclave/raft';
import type { LogRecord, SnapshotPoint } from './log-record.ts';
import type { BatchHead } from './segment.ts';

/**
 * Rebuilds the state of raft from the records of the log, in order. Keeps only the entries above the applied index, because the
 * backend already has the effects of the others.
 */
export class Replay {
  readonly appliedIndex: number;
  #entries: Entry[] = [];
  #hardState: HardState | undefined;
  #snapshot: SnapshotPoint | undefined;
  #index = 0;
  #term = 0;

  constructor(appliedIndex: number) {
    this.appliedIndex = appliedIndex;
  }

  /** Index and term of the last entry so far. */
  get index(): number {
    return this.#index;
  }
  get term(): number {
    return this.#term;
  }
  get entries(): readonly Entry[] {
    return this.#entries;
  }
  /**
   * The newest snapshot marker above the applied index. That snapshot is complete on disk, but its installation did not finish.
   */
  get snapshot(): SnapshotPoint | undefined {
    return this.#snapshot !== undefined && this.#snapshot.index > this.appliedIndex ? this.#snapshot : undefined;
  }

  /**
   * The newest hard state. Entries of a term prove that this member was in that term, even when the hard state after them was
   * torn off. No vote of this member in that term can have been sent: a vote is sent only when it is durable.
   */
  get hardState(): HardState | undefined {
    const stored = this.#hardState;
    if (this.#term <= (stored?.term ?? 0)) return stored;
    return { term: this.#term, vote: 0n, commit: stored?.commit ?? 0 };
  }

  startAt(index: number, term: number): void {
    this.#index = index;
    this.#term = term;
  }

  /** Returns how the record contradicts the records before it, or undefined. */
  apply(record: LogRecord): string | undefined {
    switch (record.kind) {
      case 'head':
        return this.#check(record.head);
      case 'entry':
        return this.#append(record.entry);
      case 'hardState':
        return this.#setHardState(record.hardState);
      case 'snapshot':
        this.#entries = [];
        this.#snapshot = record.snapshot;
        this.startAt(record.snapshot.index, record.snapshot.term);
        return undefined;
    }
  }

  /** Returns the evidence that the end of the log is missing, or undefined. */
  verify(): string | undefined {
    if (this.#index < this.appliedIndex) {
      return `it ends at index ${this.#index}, but the applied state, which is never ahead of the log, is at ${this.appliedIndex}`;
    }
    const commit = this.#hardState?.commit ?? 0;
    if (this.#index < commit) return `it ends at index ${this.#index}, but ${commit} is known to be committed`;
    return undefined;
  }

  // The head repeats the state that the records before it led to, if those were read.
  #check({ start, hardState }: BatchHead): string | undefined {
    if (start.index !== this.#index || start.term !== this.#term) {
      return `a batch that follows entry ${start.index} of term ${start.term} was found after entry ${this.#index} of term ${this.#term}`;
    }
    return hardState && this.#setHardState(hardState);
  }

  #append(entry: Entry): string | undefined {
    if (entry.index > this.#index + 1 || entry.index === 0) return `entry ${entry.index} follows entry ${this.#index}`;
    const kept = this.#entries.length - (this.#index + 1 - entry.index);
    const before = this.#entries[kept - 1];
    if (before !== undefined && entry.term < before.term) return `entry ${entry.index} has term ${entry.term} after term ${before.term}`;
    this.#entries.length = Math.max(0, kept);
    if (entry.index > this.appliedIndex) this.#entries.push(entry);
    this.startAt(entry.index, entry.term);
    return undefined;
  }

  #setHardState(hardState: HardState): string | undefined {
    const before = this.#hardState?.term ?? 0;
    if (hardState.term < before) return `the hard state goes back from term ${before} to ${hardState.term}`;
    this.#hardState = hardState;
    return undefined;
  }
}
