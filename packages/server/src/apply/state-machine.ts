import type { ConfChange, ConfState } from '@conclave/raft';
import type { LoggedRequest, RequestKind } from './entry.ts';

/** An entry that takes more than one turn of the event loop. Until it has ended, readers see the state before it. */
export class LongEntry<R> {
  /** Does a few milliseconds of the work. The last step applies the entry and returns its result. */
  readonly step: () => IteratorResult<undefined, R>;

  constructor(step: () => IteratorResult<undefined, R>) {
    this.step = step;
  }
}

/**
 * The applied state, computed from the log alone and therefore the same on every member.
 *
 * @typeParam R result of a request for its caller. A refused request (a missing lease, a compacted revision) is a value of R. An
 * exception of `apply` means a broken invariant and ends the member.
 */
export interface StateMachine<R> {
  /** Index of the last applied entry; 0 before the first. Each call to apply has the next index. */
  readonly appliedIndex: number;
  /** Term of the entry at `appliedIndex`. */
  readonly appliedTerm: number;
  /** Index up to which the applied state survives a crash without the log. Never above `appliedIndex`. */
  readonly durableIndex: number;
  /**
   * Applies a request. `term` is the term in which the entry was appended, `request.term` the one in which it was proposed.
   * `isAwaited` is false if no caller on this member waits for the result: reads that only the result needs may then be left out.
   * A {@link LongEntry} must be run to its end before the next entry, and before a snapshot replaces the state.
   */
  begin(index: number, term: number, request: LoggedRequest, isAwaited: boolean): R | LongEntry<R>;
  /** Applies an entry without a request, the first of a new leader: only advances the applied index and term. */
  applyEmpty(index: number, term: number): void;
  /**
   * Applies an entry that changes the members. `request` is the decoded `change.context`. The change is checked again, against
   * the members as of this entry, with the same result on every member. If it is accepted, `confState` includes it, and raft must
   * be informed.
   */
  applyMembership(
    index: number,
    term: number,
    change: ConfChange,
    request: LoggedRequest,
    isAwaited: boolean,
  ): { readonly result: R; readonly isAccepted: boolean };
  /** Voters and learners as of `appliedIndex`. */
  readonly confState: ConfState;
  /** Returns whether all members can apply entries of this kind. If not, it must not be proposed. Default: true. */
  allows?(kind: RequestKind): boolean;
  /** Reloads the applied state, with its index and term, after a snapshot replaced it. */
  reload(): void;
  /** True while too much data waits for the disk; no entry may be applied then. */
  readonly isFull: boolean;
  /** Calls the listener once, when `isFull` next becomes false. */
  onRoom(listener: () => void): void;
}
