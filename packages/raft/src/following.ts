import { InvariantError } from './invariant.ts';
import type { Member } from './member.ts';
import type { AppendEntries, Commit, Heartbeat, InstallSnapshot, MemberId } from './types.ts';

/** Follower side of replication: appends entries and installs snapshots from the leader, and responds. */
export class Following {
  readonly #member: Member;

  constructor(member: Member) {
    this.#member = member;
  }

  append(message: AppendEntries): void {
    // Ignored as if the message were lost. The leader detects the gap by heartbeats and retries at their pace.
    if (message.entries.length > 0 && this.#isBehind) return;
    const { from, leaderCommit } = message;
    const { log } = this.#member;
    const { prev, entries } = this.#beyondCommit(message);
    if (log.termAt(prev.index) !== prev.term) {
      this.reject(from, prev.index, prev.term);
      return;
    }
    log.merge(prev, entries);
    const agreed = prev.index + entries.length;
    // Entries after those in the message may conflict with the leader's log, so they are not committed yet.
    log.commitTo(Math.min(leaderCommit, agreed));
    this.#accept(from, agreed);
  }

  /**
   * True when the committed entries that wait for the state machine in memory reach their limit. Uncommitted entries do
   * not count: committing them may require the very entries that would be refused.
   */
  get #isBehind(): boolean {
    const { log, config } = this.#member;
    return log.bytesBetween(log.appliedIndex, log.committedIndex) >= config.maxUnappliedBytes;
  }

  /**
   * Skips entries up to the commit index. By Raft's safety they match the leader's, even where they are compacted and
   * cannot be compared.
   */
  #beyondCommit({ prevLogIndex, prevLogTerm, entries }: AppendEntries): {
    readonly prev: { readonly index: number; readonly term: number };
    readonly entries: AppendEntries['entries'];
  } {
    const { log } = this.#member;
    const known = log.committedIndex - prevLogIndex;
    if (known <= 0) return { prev: { index: prevLogIndex, term: prevLogTerm }, entries };
    const prev = { index: log.committedIndex, term: log.termAt(log.committedIndex)! };
    this.#checkCommitted(entries[known - 1] ?? entries.at(-1) ?? { index: prevLogIndex, term: prevLogTerm });
    return { prev, entries: entries.slice(known) };
  }

  /** Compares a leader's entry at or below the commit index with the last committed one. They differ only if disks went back in time. */
  #checkCommitted({ index, term }: { readonly index: number; readonly term: number }): void {
    const { log } = this.#member;
    const committedTerm = log.termAt(log.committedIndex)!;
    if (index === log.committedIndex ? term === committedTerm : term <= committedTerm) return;
    const theirs = index === log.committedIndex ? 'it' : `entry ${index}`;
    const message = `entry ${log.committedIndex} is committed with term ${committedTerm}, but a leader has ${theirs} with term ${term}`;
    throw Object.assign(new InvariantError(message), { code: 'log-diverged' });
  }

  heartbeat(heartbeat: Heartbeat): void {
    this.commit(heartbeat);
    const { id: from, term, messages } = this.#member;
    messages.push({ type: 'heartbeatResponse', from, to: heartbeat.from, term, round: heartbeat.round });
  }

  /** `leaderCommit` covers only entries that the leader knows to match, so there is nothing to compare. */
  commit({ leaderCommit }: Commit | Heartbeat): void {
    this.#member.log.commitTo(leaderCommit);
  }

  snapshot({ from, snapshot }: InstallSnapshot): void {
    const { log } = this.#member;
    const { index, term } = snapshot;
    // Up to the commit index, the log already has every entry or has passed it to the state machine.
    if (index > log.committedIndex) {
      if (log.termAt(index) === term) log.commitTo(index);
      else if (this.#isForThisMember(snapshot)) log.restore(snapshot);
    } else this.#checkCommitted(snapshot);
    this.#accept(from, log.committedIndex);
  }

  /**
   * Whether the snapshot is meant for this member: its configuration includes the member, or the member is joining and is
   * not in its own configuration yet. A member learns from such a snapshot that it was removed, and ignores it.
   */
  #isForThisMember({ confState: { voters, learners } }: InstallSnapshot['snapshot']): boolean {
    const { id, conf } = this.#member;
    const isIn = (members: readonly MemberId[]): boolean => members.includes(id);
    return isIn(voters) || isIn(learners) || !(isIn(conf.voters) || isIn(conf.learners));
  }

  /** Confirms that this log matches the leader's up to `index`. Sent once everything written so far is durable. */
  #accept(leader: MemberId, index: number): void {
    const { id: from, afterDurable, term } = this.#member;
    const last = afterDurable.at(-1);
    // A single response covers everything that is written to disk together.
    if (last?.type === 'appendEntriesResponse' && !last.rejected && last.to === leader && last.term === term) {
      if (last.index >= index) return;
      afterDurable.pop();
    }
    afterDurable.push({ type: 'appendEntriesResponse', from, to: leader, term, index, rejected: false, hintIndex: 0, hintTerm: 0 });
  }

  /**
   * Rejects an append, with a hint: the highest index at which the logs can still match. The entry at `prevLogIndex` has
   * `prevLogTerm`, and terms never decrease along a log.
   */
  reject(leader: MemberId, prevLogIndex: number, prevLogTerm: number): void {
    const { id: from, term, log, afterDurable } = this.#member;
    const possible = log.lastIndexUpToTerm(Math.min(prevLogIndex, log.lastIndex), prevLogTerm);
    const hintIndex = Math.max(possible, log.committedIndex);
    const answer = { index: prevLogIndex, rejected: true, hintIndex, hintTerm: log.termAt(hintIndex)! };
    afterDurable.push({ type: 'appendEntriesResponse', from, to: leader, term, ...answer });
  }
}
