import type { RaftConfig } from './config.ts';
import type { RaftLog } from './log.ts';
import { type ConfState, type MemberId, noMember, type PeerMessage, type ReadState } from './types.ts';

/** State of one member, shared by its parts (election, following, leadership). Only `Raft` changes the term, vote and leader. */
export class Member {
  readonly config: RaftConfig;
  readonly id: MemberId;
  readonly log: RaftLog;
  /** As of the applied index. */
  conf: ConfState;
  term: number;
  /** The candidate this member voted for in `term`. The vote counts once the hard state with it is durable. */
  vote: MemberId;
  leader: MemberId = noMember;

  messages: PeerMessage[] = [];
  /** Messages to send once everything written so far is durable. */
  afterDurable: PeerMessage[] = [];
  readStates: ReadState[] = [];

  constructor(config: RaftConfig, log: RaftLog, term: number, vote: MemberId) {
    this.config = config;
    this.id = config.id;
    this.log = log;
    this.conf = config.initial.confState;
    this.term = term;
    this.vote = vote;
  }

  get isVoter(): boolean {
    return this.conf.voters.includes(this.id);
  }

  get isSoleVoter(): boolean {
    return this.conf.voters.length === 1 && this.isVoter;
  }
}
