import type { Member } from './member.ts';
import { type VoteResult, voteResult } from './quorum.ts';
import { type MemberId, noMember, type PeerMessage, type RequestVote, type RequestVoteResponse } from './types.ts';

/** Asks for votes as a candidate, and grants them as a voter. */
export class Election {
  /** Set while the host keeps this member from campaigning. */
  standsAside = false;
  readonly #member: Member;
  /** Answers in the current campaign. */
  readonly #votes: Map<MemberId, boolean> = new Map();

  constructor(member: Member) {
    this.#member = member;
  }

  // ---- campaigning ----

  /**
   * Whether this member may campaign. Not while a committed membership change is unapplied, because it does not know the
   * current voters then.
   */
  get mayCampaign(): boolean {
    const { isVoter, log } = this.#member;
    if (this.standsAside) return false;
    return isVoter && !log.isRestoring && !log.hasConfChange(log.appliedIndex, log.committedIndex);
  }

  /** Forgets the votes of the last campaign. */
  reset(): void {
    this.#votes.clear();
  }

  ask(type: RequestVote['type'], term: number, leadershipTransfer: boolean): void {
    const { id, conf, log, messages } = this.#member;
    const { lastIndex: lastLogIndex, lastTerm: lastLogTerm } = log;
    for (const to of conf.voters) {
      if (to !== id) messages.push({ type, from: id, to, term, lastLogIndex, lastLogTerm, leadershipTransfer, ...this.#commit });
    }
  }

  /**
   * Votes for this member. Like any other, this vote counts only once it is durable: after a crash before that, the
   * member could vote for another candidate in the same term.
   */
  voteForItself(): void {
    const { id, afterDurable } = this.#member;
    afterDurable.push({ type: 'requestVoteResponse', from: id, to: id, term: this.#member.term, granted: true, ...this.#commit });
  }

  /** Counts the first answer of each voter and ignores repeated ones. */
  count(voter: MemberId, granted: boolean): VoteResult {
    this.#votes.getOrInsert(voter, granted);
    return voteResult(this.#member.conf.voters, this.#votes);
  }

  // ---- voting ----

  /** Learners and members outside the configuration vote too: the candidate's configuration may be newer than theirs. */
  grants(request: RequestVote): boolean {
    const { term, vote, leader, log } = this.#member;
    const isFree = (vote === noMember && leader === noMember) || vote === request.from;
    const isOpen = request.type === 'requestPreVote' && request.term > term;
    return (isFree || isOpen) && log.isUpToDate(request.lastLogIndex, request.lastLogTerm);
  }

  /**
   * A granted pre-vote carries the requested term. Every other answer carries the term of this member, so that a
   * candidate in an older term learns the newer one.
   */
  answer(request: RequestVote, granted: boolean): void {
    const { id, term, afterDurable } = this.#member;
    const type: RequestVoteResponse['type'] = request.type === 'requestPreVote' ? 'requestPreVoteResponse' : 'requestVoteResponse';
    afterDurable.push({ type, from: id, to: request.from, term: granted ? request.term : term, granted, ...this.#commit });
  }

  // ---- commit index in vote messages ----

  get #commit(): { readonly commitIndex: number; readonly commitTerm: number } {
    const { log } = this.#member;
    return { commitIndex: log.committedIndex, commitTerm: log.termAt(log.committedIndex)! };
  }

  /**
   * Learns a commit index from a vote message. The message may be of any term, because a committed entry stays committed.
   * A granted pre-vote is ignored: it does not carry its sender's term.
   * @returns whether the commit index advanced.
   */
  learnCommit(message: RequestVote | RequestVoteResponse): boolean {
    if (message.type === 'requestPreVoteResponse' && message.granted) return false;
    const { log } = this.#member;
    const { commitIndex, commitTerm } = message;
    if (commitIndex <= log.committedIndex || log.termAt(commitIndex) !== commitTerm) return false;
    log.commitTo(commitIndex);
    return true;
  }
}

export function isVoting(message: PeerMessage): message is RequestVote | RequestVoteResponse {
  switch (message.type) {
    case 'requestVote':
    case 'requestPreVote':
    case 'requestVoteResponse':
    case 'requestPreVoteResponse':
      return true;
    default:
      return false;
  }
}
