import { AlarmRequest, AlarmRequest_AlarmAction, AlarmType } from '@conclave/protocol';
import type { Runtime, Timer } from '@conclave/wire';
import { withDiskMark } from '../apply/alarm-table.ts';
import type { Applied, Applier } from '../apply/apply.ts';
import type { Replica } from '../replica/replica.ts';
import { RetryLog } from '../retry-log.ts';
import type { DiskRoom } from '../storage/disk-room.ts';

export interface SpaceKeeperOptions {
  readonly runtime: Runtime;
  readonly memberId: bigint;
  readonly room: DiskRoom;
  /** Returns whether applied data waits for disk space, so that no more entries can be applied. */
  readonly isStuck: () => boolean;
  /** Ends the member with an error. */
  readonly giveUp: () => void;
  /** Returns whether the database has reached its quota, which raises the same alarm. */
  readonly isAtQuota: () => boolean;
  /** Returns the used share of the quota. Given if the server compacts by itself: it then also clears the alarm about its quota. */
  readonly quotaShare?: () => number;
  /** Returns whether a member was removed, or is not connected. */
  readonly isGone: (memberId: bigint) => boolean;
  readonly applier: Pick<Applier, 'alarms' | 'allows' | 'hasPutSinceAlarm'>;
  readonly replica: Pick<Replica<Applied>, 'isLeader' | 'leader' | 'propose' | 'handOver' | 'onLeaderChange'>;
}

const { ACTIVATE, DEACTIVATE } = AlarmRequest_AlarmAction;
const encode = (action: AlarmRequest['action'], memberId: bigint): Uint8Array =>
  AlarmRequest.encode({ action, memberId, alarm: AlarmType.NOSPACE });

/** Milliseconds between checks. */
const checkMs = 1000;
/** Milliseconds between checks on a full disk. */
const fullCheckMs = 50;
/** Share of the quota above which the alarm is taken to be about the quota, and below which a server that compacts clears it. */
const roomyShare = 0.9;

/**
 * Makes the cluster read-only before a full disk stops it, and writable again once there is space.
 *
 * A leader with a full disk hands leadership to another member. If there is none, or leadership comes back, it raises the alarm
 * NOSPACE for itself. It clears the alarm once it has space or no longer leads.
 *
 * A follower with a full disk normally raises no alarm. It continues with its reserved space and ends when that is used up, so
 * that its clients connect to the others. Only if the others are no majority without it does it raise the alarm as well, so that
 * the cluster can still be read.
 *
 * Any member raises the alarm when puts have brought its database to its quota, also if other members received them. The operator
 * clears that alarm, unless the server compacts by itself and has made room.
 */
export class SpaceKeeper {
  readonly #options: SpaceKeeperOptions;
  readonly #retries: RetryLog;
  #timer: Timer | undefined;
  #isChecking = false;
  #isStopped = false;
  /**
   * Whether this member's alarm, if raised, counts as one about its disk although the table does not say so. Members of an older
   * release do not record the reason, so their snapshots lack it. Undefined until the first check, which assumes it beside such members.
   */
  #isOurs: boolean | undefined;
  /** Limits the handover to one each time the disk fills up: otherwise full members would pass leadership around forever. */
  #hasHandedOver = false;
  /** Time of the first of the last checks that all found the member stuck. */
  #stuckSince: number | undefined;
  /** Whether the database was nearly full at the last check. An alarm that an operator raises on a small database stays. */
  #wasFull: boolean;

  constructor(options: SpaceKeeperOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not change the alarm NOSPACE; retrying');
    this.#wasFull = (options.quotaShare?.() ?? 0) >= roomyShare;
    // Waits before it clears the alarm: space that a removed log file frees is used again at once.
    options.room.listen(() => this.#checkIn(options.room.isShort ? 0 : checkMs));
    // Members often have equal disks that fill up at the same time. Then leadership must pass through all of them, and the alarm be
    // raised, before writes use up the reserved space.
    options.replica.onLeaderChange(() => {
      if (options.room.isShort) this.#checkIn(0);
    });
    this.#checkIn(checkMs);
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #checkIn(ms: number): void {
    if (this.#isStopped || this.#isChecking) return;
    this.#timer?.cancel();
    this.#timer = this.#options.runtime.timer(ms, () => void this.#check(), { background: true });
  }

  async #check(): Promise<void> {
    const { room } = this.#options;
    this.#isChecking = true;
    try {
      await this.#act();
      this.#retries.reset();
    } catch (error) {
      this.#retries.failed(error);
    }
    this.#isChecking = false;
    if (!room.isShort) this.#hasHandedOver = false;
    this.#endIfStuck();
    this.#checkIn(room.isShort ? fullCheckMs : checkMs);
  }

  /**
   * Ends a member that has been unable to apply entries for a second because its disk is full. A shorter wait may be just a slow disk.
   * Spares a member that the majority needs.
   */
  #endIfStuck(): void {
    const { room, runtime, isStuck, giveUp } = this.#options;
    const now = runtime.monotonic();
    this.#stuckSince = room.isShort && !room.mayWait && isStuck() ? (this.#stuckSince ?? now) : undefined;
    if (this.#stuckSince === undefined || now - this.#stuckSince < checkMs) return;
    this.#stuckSince = undefined;
    giveUp();
  }

  async #act(): Promise<void> {
    const { room, applier, replica, memberId } = this.#options;
    if (replica.leader === 0n) return;
    const isRaised = applier.alarms.list(AlarmType.NOSPACE).some((alarm) => alarm.memberId === memberId);
    const endsWrites = (): boolean => replica.isLeader || room.mayWait;
    if (room.isShort && endsWrites()) {
      if (isRaised) return;
      if (replica.isLeader && !this.#hasHandedOver) {
        this.#hasHandedOver = true;
        await replica.handOver();
      }
      if (!endsWrites() || !applier.allows('alarm')) return;
      this.#isOurs = !applier.allows('diskAlarm');
      const request = encode(ACTIVATE, memberId);
      const message = 'disk full: raised the alarm NOSPACE, writes are refused';
      // The mark keeps the reason over a restart. Older releases store the same alarm without it.
      await (this.#isOurs ? this.#propose('alarm', withDiskMark(request), message) : this.#propose('diskAlarm', request, message));
    } else {
      await this.#actWithSpace(isRaised);
      if (replica.isLeader) await this.#clearForGone();
    }
  }

  /** Clears the alarms about the disks of members that cannot do that themselves. The others are a majority without them. */
  async #clearForGone(): Promise<void> {
    const { applier, isGone } = this.#options;
    for (const { memberId } of applier.alarms.list(AlarmType.NOSPACE)) {
      if (!isGone(memberId) || !applier.alarms.isAboutDisk(memberId)) continue;
      await this.#propose('alarm', encode(DEACTIVATE, memberId), 'a member with a full disk is gone: cleared its alarm NOSPACE');
    }
  }

  async #actWithSpace(isRaised: boolean): Promise<void> {
    const { applier, memberId, isAtQuota, quotaShare } = this.#options;
    this.#isOurs ??= !applier.allows('diskAlarm');
    if (isRaised && (this.#isOurs || applier.alarms.isAboutDisk(memberId)) && !isAtQuota()) {
      await this.#propose('alarm', encode(DEACTIVATE, memberId), 'disk space available: cleared the alarm NOSPACE');
    }
    this.#isOurs = false;
    const isFull = (quotaShare?.() ?? 0) >= roomyShare;
    if (isRaised && this.#wasFull && !isFull) {
      await this.#propose('alarm', encode(DEACTIVATE, memberId), 'compaction has made room: cleared the alarm NOSPACE');
    }
    this.#wasFull = isFull;
    if (!isRaised && applier.hasPutSinceAlarm && isAtQuota() && applier.allows('alarm')) {
      await this.#propose('alarm', encode(ACTIVATE, memberId), 'the database has reached its quota: raised the alarm NOSPACE');
    }
  }

  async #propose(kind: 'alarm' | 'diskAlarm', request: Uint8Array, message: string): Promise<void> {
    const { replica, runtime } = this.#options;
    const applied = await replica.propose(kind, request);
    if (applied.kind === 'failed') throw applied.error;
    runtime.log.warn({}, message);
  }
}
