import type { PeerMessage } from '@conclave/raft';
import { VirtualRuntime } from '@conclave/testing';
import { describe, expect, it } from 'vitest';
import { CommitNotices } from './commit-notices.ts';

const toFollower = { from: 1n, to: 2n, term: 1 };
const commit: PeerMessage = { type: 'commit', ...toFollower, leaderCommit: 5 };

function holdingCommit(): { notices: CommitNotices; sent: PeerMessage[] } {
  const sent: PeerMessage[] = [];
  const notices = new CommitNotices(
    new VirtualRuntime(),
    (message) => sent.push(message),
    (work) => work(),
  );
  for (let count = 0; count < 20; count++) {
    notices.send({ type: 'appendEntries', ...toFollower, prevLogIndex: 5, prevLogTerm: 1, entries: [], leaderCommit: 4 });
    sent.length = 0;
    notices.send(commit);
  }
  expect(sent).toEqual([]);
  return { notices, sent };
}

describe('a held commit message', () => {
  it('leaves when its follower asks for a read index', () => {
    const { notices, sent } = holdingCommit();
    notices.received({ type: 'readIndex', from: 2n, to: 1n, term: 1, incarnation: 1, sequence: 1 });
    expect(sent).toEqual([commit]);
  });

  it('leaves before leadership is handed over', () => {
    const { notices, sent } = holdingCommit();
    notices.send({ type: 'timeoutNow', ...toFollower });
    expect(sent.map(({ type }) => type)).toEqual(['commit', 'timeoutNow']);
  });
});
