import { crc32 } from 'node:zlib';
import type { PeerPacket } from '@conclave/server/internal';
import { RaftSafety } from '@conclave/testkit';
import type { Findings } from './findings.ts';

/** Checks the safety of Raft by the messages between members, which show votes, leaders, log entries and commits. */
export class RaftTrace {
  readonly #safety: RaftSafety;
  readonly #findings: Findings;
  /** Candidates by voter and term. */
  readonly #votes = new Map<string, bigint>();

  constructor(findings: Findings) {
    this.#findings = findings;
    this.#safety = new RaftSafety(({ rule, what, context }) => findings.add(rule, what, context));
  }

  get terms(): number {
    return this.#safety.terms;
  }

  packet(packet: PeerPacket, from: string): void {
    for (const frame of packet.frames) {
      if (frame.kind !== 'raft') continue;
      const { message } = frame;
      // A candidate asks for votes before its own is durable, and a crash may undo that one. It has counted once the member leads.
      if (message.type === 'heartbeat') this.#vote(packet.from, message.term, packet.from);
      if (message.type === 'requestVoteResponse' && message.granted) this.#vote(packet.from, message.term, packet.to);
      if (message.type === 'heartbeat') this.#safety.leads(from, message.term);
      if (message.type !== 'appendEntries') continue;
      this.#safety.leads(from, message.term);
      let previousTerm = message.prevLogTerm;
      for (const { term, index, data } of message.entries) {
        const digest = crc32(data);
        this.#safety.holds(from, { term, index, digest }, previousTerm);
        if (index <= packet.commitIndex) this.#safety.commits(from, index, term, digest);
        previousTerm = term;
      }
    }
  }

  #vote(voter: bigint, term: number, candidate: bigint): void {
    const ballot = `member ${voter.toString(16)} in term ${term}`;
    if ((this.#votes.get(ballot) ?? candidate) !== candidate) this.#findings.add('one-vote', `${ballot} has voted for two candidates`);
    this.#votes.set(ballot, candidate);
  }

  /** Checks a member's log at the end of the run: it must contain all committed entries. */
  log(entries: readonly { readonly term: number; readonly index: number; readonly data: Uint8Array }[], by: string): void {
    for (const [at, { term, index, data }] of entries.entries()) {
      const entry = { term, index, digest: crc32(data) };
      this.#safety.holds(by, entry, entries[at - 1]?.term ?? -1);
      this.#safety.keeps(by, entry);
    }
  }
}
