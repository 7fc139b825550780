import { AlarmType } from '@conclave/protocol';
import { type Runtime, type Timer, toleratedMs } from '@conclave/wire';
import { quotaReached, spaceCure } from '../api/quota.ts';
import type { AlarmTable } from '../apply/alarm-table.ts';
import type { MemberTable } from '../membership/member-table.ts';

export interface WatchdogOptions {
  readonly runtime: Runtime;
  readonly memberId: bigint;
  readonly electionMs: number;
  /** 0: none. */
  readonly quotaBytes: number;
  readonly usedBytes: () => number;
  readonly alarms: Pick<AlarmTable, 'list' | 'isAboutDisk'>;
  readonly members: Pick<MemberTable, 'list'>;
  readonly isConnected: (memberId: bigint) => boolean;
  readonly replica: { readonly leader: bigint; readonly standsAside: boolean };
}

/** A state in which the cluster does less than it should. */
interface Trouble {
  readonly code: string;
  /** Identifies the trouble, so it has no counters or times. */
  readonly message: string;
  /** Milliseconds for which it may last without a warning. */
  readonly graceMs: number;
}

const checkMs = 250;
const repeatMs = 60_000;
/** Election timeouts without a leader that are normal: an election may take two, and its votes may be split. */
const leaderlessTimeouts = 5;
/** Percentages of the quota at which the member warns. */
const marks = [50, 80];
/** Percentage points by which the size must fall below a mark before that mark warns again. */
const markSlack = 5;

/** Warns when the database passes a mark of its quota, and once a minute of an alarm, a bad disk, a missing leader or an unreachable member. */
export class Watchdog {
  readonly #options: WatchdogOptions;
  /** Time of the next warning for each current trouble, by its message. */
  #dueAt = new Map<string, number>();
  readonly #passedMarks = new Set<number>();
  #timer: Timer | undefined;

  constructor(options: WatchdogOptions) {
    this.#options = options;
    this.#check();
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #check(): void {
    const { runtime } = this.#options;
    this.#timer = runtime.timer(checkMs, () => this.#check(), { background: true });
    this.#checkQuota();
    const now = runtime.monotonic();
    const before = this.#dueAt;
    this.#dueAt = new Map();
    for (const { code, message, graceMs } of this.#troubles()) {
      const dueAt = before.get(message) ?? now + graceMs;
      this.#dueAt.set(message, now < dueAt ? dueAt : now + repeatMs);
      if (now >= dueAt) runtime.log.warn({ code }, message);
    }
  }

  #checkQuota(): void {
    const { runtime, quotaBytes, usedBytes } = this.#options;
    if (quotaBytes === 0) return;
    const used = usedBytes();
    const percent = (100 * used) / quotaBytes;
    for (const mark of marks) {
      if (percent < mark - markSlack) this.#passedMarks.delete(mark);
      if (percent < mark || this.#passedMarks.has(mark)) continue;
      this.#passedMarks.add(mark);
      runtime.log.warn(
        { code: 'CONCLAVE_QUOTA_FILLING', 'in-use-bytes': used },
        `the database has passed ${mark} % of its quota of ${quotaBytes} bytes, at which it refuses writes. ${spaceCure}`,
      );
    }
  }

  #troubles(): Trouble[] {
    const { memberId, electionMs, alarms, members, isConnected, replica } = this.#options;
    const graceMs = Math.max(toleratedMs, leaderlessTimeouts * electionMs);
    const troubles = alarms.list().map(({ alarm, memberId: id }): Trouble => ({ ...this.#alarmWarning(alarm, id), graceMs: 0 }));
    if (replica.leader === 0n) {
      const message = `member ${memberId.toString(16)} has no leader, so it serves no writes and no current reads. Start a majority of the members, and check that they reach each other's peer URLs`;
      troubles.push({ code: 'CONCLAVE_NO_LEADER', message, graceMs });
    }
    if (replica.standsAside) {
      const message = `the disk of member ${memberId.toString(16)} hangs, or is much slower than those of the others. The member does not lead, and sends its clients to the others, until the disk is well. Check the disk and what else uses it`;
      troubles.push({ code: 'CONCLAVE_DISK_SLOW', message, graceMs: 0 });
    }
    for (const { id, peerUrls } of members.list()) {
      if (id === memberId || isConnected(id)) continue;
      const message = `member ${id.toString(16)} cannot be reached at ${peerUrls.join(', ')}. Start it, check its peer URLs and certificates, or remove it from the cluster`;
      troubles.push({ code: 'CONCLAVE_MEMBER_UNREACHABLE', message, graceMs });
    }
    return troubles;
  }

  #alarmWarning(alarm: number, memberId: bigint): Pick<Trouble, 'code' | 'message'> {
    const member = `member ${memberId.toString(16)}`;
    if (alarm === AlarmType.CORRUPT) {
      const cause =
        memberId === 0n
          ? 'the members hold different data. Restore a backup'
          : `the data of ${member} differs from the majority's. Replace that member, then disarm the alarm`;
      return { code: 'CONCLAVE_DATA_CORRUPT', message: `the alarm CORRUPT is raised, so writes are refused: ${cause}` };
    }
    if (!this.#options.alarms.isAboutDisk(memberId)) return quotaReached(memberId);
    return { code: 'CONCLAVE_DISK_FULL', message: `the disk of ${member} is full, so writes are refused. Free some space on it` };
  }
}
