import { StatusCode } from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { expect, test } from 'vitest';
import type { Activity, MemberReport, Report } from '../status/report.ts';
import { checkAgainstBackups, type Start } from './backup-check.ts';

const backup = { path: '/backups/latest.db', revision: 100 };

function report(member: Partial<MemberReport>, state: Activity['state'] = 'starting'): Report {
  return {
    address: 'a',
    peers: [],
    release: '',
    processId: '',
    clock: 0,
    secrets: [],
    predecessors: [],
    activity: { state, message: '' },
    member: {
      clusterId: 'c',
      id: '1',
      isLearner: false,
      isDamaged: false,
      hasLeader: true,
      members: [],
      refuses: [],
      starts: [],
      marks: [],
      ...member,
    },
  };
}

/** Returns a member that reaches the revision `confirmed` at a barrier. Without that, the barrier fails. */
function startAt(revision: number, confirmed?: number): Start {
  const mvcc = { revision };
  const readBarrier: Start['member']['replica']['readBarrier'] = (done) => {
    mvcc.revision = confirmed ?? revision;
    done(confirmed === undefined ? new StatusError(StatusCode.UNAVAILABLE, 'no leader') : undefined);
  };
  return { member: { clusterId: 0xcn, mvcc, replica: { leader: 1n, readBarrier } }, firstRevision: revision, behind: undefined };
}

const withBackup = report({ latestBackup: backup });
const stopped = report({ behind: backup }, 'stopped');

test.each([
  ['stops behind a backup in the folder of any member', startAt(5, 99), [report({}), withBackup], backup],
  ['passes if only its own data lags', startAt(5, 100), [withBackup], 'passed'],
  ['waits behind a backup until a quorum answers', startAt(5), [withBackup], 'unknown'],
  ['passes without a quorum if it has the revision', startAt(100), [withBackup], 'passed'],
  ['passes beside the backup of another cluster', startAt(5, 5), [report({ clusterId: 'd', latestBackup: backup })], 'passed'],
  ['passes if its cluster serves already', startAt(5, 5), [withBackup, report({}, 'serving')], 'passed'],
  ['stays stopped although its old data has caught up', { ...startAt(200, 200), behind: backup }, [stopped], backup],
  ['stops if it has caught up from members that have stopped', { ...startAt(200, 200), firstRevision: 5 }, [stopped], backup],
  ['passes if it brings the true data', startAt(100), [stopped], 'passed'],
])('a member that starts %s', async (_, start, reports, result) => {
  expect(await checkAgainstBackups(start, reports)).toBe(result);
});
