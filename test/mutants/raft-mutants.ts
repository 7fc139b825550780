import { type Edit, type Finder, type Mutant, simulated } from './mutant.ts';

const raft = (file: string, find: string, replace: string): Edit => ({ file: `packages/raft/src/${file}.ts`, find, replace });

/** Random faults on clusters of the raft core. */
const clusters = (seeds: number): Finder => ({ file: 'packages/raft/src/cluster.test.ts', test: 'keeps the guarantees of Raft', seeds });

/** Scripted scenarios of the raft core. */
const scenarios: Finder = { file: 'packages/raft/src/scenario.test.ts' };

/** Bugs in the raft core. */
export const raftMutants: readonly Mutant[] = [
  {
    name: 'leader-counts-itself-early',
    origin: 'etcd #14370: a write is acknowledged before the leader has flushed it',
    edits: [raft('leadership', 'this.#quorumReached(log.durableIndex, ', 'this.#quorumReached(log.lastIndex, ')],
    finders: [clusters(1000)],
  },
  {
    name: 'follower-acknowledges-early',
    origin: 'paper, figure 2: "stable storage before responding"',
    edits: [
      raft(
        'following',
        'afterDurable.pop();\n    }\n    afterDurable.push(',
        'afterDurable.pop();\n    }\n    this.#member.messages.push(',
      ),
    ],
    finders: [clusters(1000), simulated(40)],
  },
  {
    name: 'vote-not-durable',
    origin: 'hashicorp/raft #661: after a crash between vote and response, a member votes twice in a term',
    edits: [
      raft(
        'election',
        'afterDurable.push({ type, from: id, to: request.from',
        'this.#member.messages.push({ type, from: id, to: request.from',
      ),
    ],
    finders: [clusters(2000)],
  },
  {
    name: 'term-and-vote-apart',
    origin: 'hashicorp/raft #661: term and vote are written separately',
    edits: [
      raft(
        'handoff',
        'this.#term = term;\n    this.#vote = vote;\n    return { term, vote,',
        'const written = this.#term === term ? vote : 0n;\n    this.#term = term;\n    this.#vote = written;\n    return { term, vote: written,',
      ),
    ],
    finders: [scenarios],
  },
  {
    name: 'read-confirmed-by-old-round',
    origin: 'etcd #20418, raft PR 397: responses to earlier heartbeats confirm a read',
    edits: [
      raft(
        'leadership',
        'if (!isSoleVoter) this.#sendHeartbeats(false);\n    this.#reads.begin(this.#round, log.committedIndex);',
        'this.#reads.begin(this.#round, log.committedIndex);\n    if (!isSoleVoter) this.#sendHeartbeats(false);',
      ),
    ],
    finders: [clusters(1000)],
  },
  {
    name: 'read-before-own-term',
    origin: 'thesis 6.4: a new leader serves reads before it has committed an entry of its term',
    edits: [
      raft('leadership', 'if (!this.#reads.hasWaiting || !this.#hasCommittedInTerm) return;', 'if (!this.#reads.hasWaiting) return;'),
      raft('leadership', '(this.#reads.hasWaiting && this.#hasCommittedInTerm)) return true;', 'this.#reads.hasWaiting) return true;'),
    ],
    finders: [clusters(1000)],
  },
  {
    name: 'old-term-committed-by-counting',
    origin: 'paper, figure 8: a leader commits entries of earlier terms by counting replicas',
    edits: [raft('leadership', 'if (held > log.committedIndex && log.termAt(held) === term) ', 'if (held > log.committedIndex) ')],
    finders: [scenarios],
  },
  {
    name: 'membership-before-own-term',
    origin: 'Ongaro, raft-dev 2015: a new leader changes the membership before it has committed an entry of its term',
    edits: [raft('leadership', "    if (!this.#hasCommittedInTerm) return 'ownTermNotCommitted';\n", '')],
    finders: [scenarios],
  },
  {
    name: 'two-membership-changes-at-once',
    origin: 'raft #80: a membership change does not wait for the pending one',
    edits: [raft('leadership', "return this.#pendingConfIndex > log.appliedIndex ? 'confChangePending' : undefined;", 'return undefined;')],
    finders: [clusters(2000)],
  },
  {
    name: 'learner-counts',
    origin: 'etcd #10998 class: members that are not voters count towards a quorum',
    edits: [raft('leadership', 'if (progress.isVoter) this.#scratch.push(of(progress));', 'this.#scratch.push(of(progress));')],
    finders: [scenarios],
  },
  {
    name: 'pre-vote-granted-beside-a-leader',
    origin: "etcd #8501, raft-rs #83: a member that does not receive the leader's messages deposes it",
    edits: [
      raft(
        'raft',
        "if (leadershipTransfer || (type === 'requestVote' && !this.#config.checkQuorum)) return false;",
        "if (leadershipTransfer || type === 'requestPreVote' || !this.#config.checkQuorum) return false;",
      ),
    ],
    finders: [scenarios],
  },
  {
    name: 'append-aba',
    origin: 'etcd raft, async storage writes: the response to an overwritten write acknowledges a later one at the same index',
    edits: [raft('log', '    for (const write of this.#inFlight) write.durableIndex = Math.min(write.durableIndex, index);\n', '')],
    finders: [clusters(2000)],
  },
  {
    name: 'follower-cuts-what-agrees',
    origin: 'paper, section 5.3: an outdated append truncates entries that were acknowledged since',
    edits: [
      raft(
        'log',
        '    if (at === entries.length) return;\n    if (entries[at]!',
        '    if (at === entries.length) {\n      if (prev.index + at < this.lastIndex) this.#truncate(prev.index + at + 1);\n      return;\n    }\n    if (entries[at]!',
      ),
    ],
    finders: [clusters(1000), simulated(40)],
  },
  {
    name: 'heartbeat-commits-beyond-match',
    origin: 'etcd raft: a heartbeat commits entries that a member received from another leader',
    edits: [
      raft('progress', 'const leaderCommit = Math.min(commitIndex, this.matchIndex);', 'const leaderCommit = commitIndex;'),
      raft(
        'following',
        'this.#member.log.commitTo(leaderCommit);',
        'this.#member.log.commitTo(Math.min(leaderCommit, this.#member.log.lastIndex));',
      ),
    ],
    finders: [clusters(1000)],
  },
  {
    name: 'append-commits-beyond-itself',
    origin: 'paper, figure 2: a follower commits up to its last entry instead of the last new one',
    edits: [raft('following', 'log.commitTo(Math.min(leaderCommit, agreed));', 'log.commitTo(Math.min(leaderCommit, log.lastIndex));')],
    finders: [scenarios],
  },
  {
    name: 'forwarded-proposal-twice',
    origin: 'etcd #14890 class: a duplicated message repeats a write',
    edits: [
      raft(
        'leadership',
        'if (!this.#find(from)?.arrivals.isNew(incarnation, sequence)) return;',
        'this.#find(from)?.arrivals.isNew(incarnation, sequence);',
      ),
    ],
    finders: [clusters(1000), simulated(40)],
  },
  {
    name: 'campaign-over-unapplied-membership',
    origin: 'etcd raft: a member campaigns with outdated voters, before it has applied a committed membership change',
    edits: [
      raft(
        'election',
        'return isVoter && !log.isRestoring && !log.hasConfChange(log.appliedIndex, log.committedIndex);',
        'return isVoter && !log.isRestoring;',
      ),
    ],
    finders: [scenarios],
  },
];
