import { AlarmRequest, AlarmRequest_AlarmAction, AlarmType } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { beforeEach, expect, test } from 'vitest';
import { hasDiskMark } from '../apply/alarm-table.ts';
import type { Applied } from '../apply/apply.ts';
import { DiskRoom } from '../storage/disk-room.ts';
import { SpaceKeeper } from './space-keeper.ts';

const self = 1n;
const other = 2n;
let runtime: VirtualRuntime;
let room: DiskRoom;
let leader: bigint;
/** Leader after this member has handed leadership over. */
let successor: bigint;
let isRaised: boolean;
let isAtQuota: boolean;
let isAboutDisk: boolean;
let isStuck: boolean;
let done: string[];
let leaderChanged: () => void;

beforeEach(() => {
  runtime = new VirtualRuntime();
  isAboutDisk = false;
  room = new DiskRoom(runtime, 'disk');
  [leader, successor, isRaised, isAtQuota, isStuck, done] = [self, self, false, false, false, []];
});

function keep({ hasOlderMembers = false, alarmed = self, removed = new Set<bigint>() } = {}): SpaceKeeper {
  return new SpaceKeeper({
    runtime,
    memberId: self,
    room,
    isAtQuota: () => isAtQuota,
    isGone: (id) => removed.has(id),
    isStuck: () => isStuck,
    giveUp: () => void done.push('gives up'),
    applier: {
      alarms: { list: () => (isRaised ? [{ memberId: alarmed, alarm: AlarmType.NOSPACE }] : []), isAboutDisk: () => isAboutDisk } as never,
      allows: (kind) => kind === 'alarm' || !hasOlderMembers,
      hasPutSinceAlarm: false,
    },
    replica: {
      get isLeader() {
        return leader === self;
      },
      get leader() {
        return leader;
      },
      onLeaderChange(listener) {
        leaderChanged = listener;
      },
      handOver() {
        done.push('hands over');
        leader = successor;
        return Promise.resolve();
      },
      propose(kind, body) {
        expect(AlarmRequest.decode(body).memberId).toBe(alarmed);
        isAboutDisk = kind === 'diskAlarm' || hasDiskMark(body);
        isRaised = AlarmRequest.decode(body).action === AlarmRequest_AlarmAction.ACTIVATE;
        done.push(isRaised ? 'raises' : 'ends');
        return Promise.resolve({ kind: 'alarm', response: { alarms: [] } } as unknown as Applied);
      },
    },
  });
}

const fill = (): void => room.report('log', new Error('ENOSPC'));
const empty = (): void => room.report('log', undefined);

async function didIn(ms: number): Promise<string[]> {
  await runtime.advance(ms);
  return done.splice(0);
}

test('a leader without a successor raises the alarm while its disk is full, and clears it after a second with space', async () => {
  const keeper = keep();
  expect(await didIn(10_000)).toEqual([]);
  fill();
  expect(await didIn(0)).toEqual(['hands over', 'raises']);
  expect(await didIn(10_000)).toEqual([]);
  empty();
  await didIn(500);
  fill();
  empty();
  expect(await didIn(900)).toEqual([]);
  expect(await didIn(100)).toEqual(['ends']);
  keeper.stop();
});

test('a leader with a successor raises no alarm, but raises one if it leads again, and clears it once it no longer leads', async () => {
  successor = other;
  keep();
  fill();
  expect(await didIn(10_000)).toEqual(['hands over']);
  leader = self;
  // The other members have full disks too and handed leadership back. All of them accept writes until the alarm.
  expect(await didIn(50)).toEqual(['raises']);
  leader = other;
  expect(await didIn(1_000)).toEqual(['ends']);
});

test('a follower raises the alarm only while the others are no majority without it', async () => {
  leader = other;
  keep();
  fill();
  expect(await didIn(10_000)).toEqual([]);
  room.waitWhile(() => true);
  expect(await didIn(50)).toEqual(['raises']);
  expect(await didIn(10_000)).toEqual([]);
  room.waitWhile(() => false);
  expect(await didIn(50)).toEqual(['ends']);
});

test.each([
  ['about the disk', false],
  ['of a cluster with older members', true],
])('clears an alarm %s after a start with space, unless the database has reached its quota', async (_, hasOlderMembers) => {
  [isRaised, isAboutDisk] = [true, !hasOlderMembers];
  keep({ hasOlderMembers });
  expect(await didIn(1_000)).toEqual(['ends']);
  [isRaised, isAboutDisk, isAtQuota] = [true, !hasOlderMembers, true];
  keep({ hasOlderMembers });
  expect(await didIn(10_000)).toEqual([]);
});

test('clears an alarm that it raised during a downgrade, also if that was cancelled while it restarted', async () => {
  const keeper = keep({ hasOlderMembers: true });
  fill();
  expect(await didIn(0)).toEqual(['hands over', 'raises']);
  keeper.stop();
  empty();
  keep();
  expect(await didIn(1_000)).toEqual(['ends']);
});

test('leaves an alarm about the quota to the operator', async () => {
  keep();
  await didIn(1_000);
  isRaised = true;
  fill();
  await didIn(1_000);
  empty();
  expect(await didIn(10_000)).toEqual([]);
});

test('ends a member that cannot apply entries on a full disk, unless the majority needs it', async () => {
  leader = other;
  keep();
  fill();
  expect(await didIn(10_000)).toEqual([]);
  room.waitWhile(() => true);
  [isStuck, isRaised] = [true, true];
  expect(await didIn(10_000)).toEqual([]);
  room.waitWhile(() => false);
  isRaised = false;
  expect(await didIn(500)).toEqual([]);
  isStuck = false;
  await didIn(500);
  isStuck = true;
  expect(await didIn(900)).toEqual([]);
  expect(await didIn(200)).toEqual(['gives up']);
});

test.each([true, false])('the leader clears the alarm of a member that is gone only if it is about a full disk (%s)', async (aboutDisk) => {
  [isRaised, isAboutDisk] = [true, aboutDisk];
  const removed = new Set<bigint>();
  const keeper = keep({ alarmed: other, removed });
  expect(await didIn(10_000)).toEqual([]);
  removed.add(other);
  expect(await didIn(10_000)).toEqual(aboutDisk ? ['ends'] : []);
  keeper.stop();
});

test('a full member acts as soon as it becomes the leader', async () => {
  [leader, successor] = [other, other];
  const keeper = keep();
  fill();
  expect(await didIn(1)).toEqual([]);
  for (const action of ['hands over', 'raises']) {
    leader = self;
    leaderChanged();
    expect(await didIn(1)).toEqual([action]);
  }
  keeper.stop();
});
