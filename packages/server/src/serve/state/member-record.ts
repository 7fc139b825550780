import type { Runtime } from '@conclave/wire';
import type { LocalMemory } from '../../storage/contract.ts';
import { idOf, type LocalMember } from '../local-member.ts';
import type { Claim, Copy, MemberReport, Report } from '../status/report.ts';
import { isOlderThan, RollbackDetector, withStart } from './rollback-detector.ts';
import type { History, Mark, Pause, Start, StoredMember } from './state-file.ts';

/** Milliseconds between writes of `servedAt` while a listed machine does not answer, because someone may be restoring it. */
const stampMs = 5_000;
/** Milliseconds between writes of `servedAt` while all machines answer. A snapshot of the disk then tells when it last served. */
const calmStampMs = 60_000;
/** Number of its latest pauses that a member remembers. */
const pausesMax = 16;

/** Keeps the {@link History} of this machine's member up to date. The supervisor stores it. */
export class MemberRecord {
  /** Set while the member is the only voter, and has accepted writes in this process. */
  hasWrittenAlone = false;
  /** Last known revision of the data. */
  revision: number | undefined;
  readonly #runtime: Runtime;
  readonly #own: Pick<Mark, 'id' | 'address'> & { readonly clusterId: string };
  readonly #rollbackDetector: RollbackDetector;
  #starts: readonly Start[];
  /** The starts including that of this process, once it has opened the data. */
  #startsAtOpening: readonly Start[] | undefined;
  #missed: Mark | undefined;
  #outvotedBy: readonly string[] | undefined;
  #servedAt: number | undefined;
  /** Times out of service, without the latest one, which ended at `#resumed`. */
  #earlierPauses: readonly Pause[];
  /** The last opening of the client port: its instant, the revision then, and the time at which the member had last served before. */
  #resumed: { readonly at: number; readonly revision: number; readonly servedAt: number | undefined } | undefined;

  constructor(runtime: Runtime, address: string, { id, clusterId, history = {} }: StoredMember) {
    this.#runtime = runtime;
    this.#own = { id, address, clusterId };
    this.#rollbackDetector = new RollbackDetector(history.marks);
    this.#starts = history.starts ?? [];
    this.revision = history.revision;
    this.#missed = history.missed;
    this.#outvotedBy = history.outvotedBy;
    this.#servedAt = history.servedAt === undefined ? undefined : Math.min(history.servedAt, runtime.wall());
    // After the clock was set back, a pause must not cover a later restore.
    this.#earlierPauses = history.pauses?.filter(({ to }) => to <= runtime.wall()) ?? [];
  }

  get history(): History {
    return {
      starts: this.#starts,
      marks: this.#rollbackDetector.marks,
      pauses: this.#pauses,
      ...(this.#missed && { missed: this.#missed }),
      ...(this.#outvotedBy && { outvotedBy: this.#outvotedBy }),
      ...this.copy,
    };
  }

  get copy(): Copy {
    return {
      ...(this.revision !== undefined && { revision: this.revision }),
      ...(this.#servedAt !== undefined && { servedAt: this.#servedAt }),
    };
  }

  get #pauses(): readonly Pause[] {
    const { at = 0, servedAt: from } = this.#resumed ?? {};
    const to = this.#runtime.wall() - (this.#runtime.monotonic() - at);
    return from === undefined
      ? this.#earlierPauses
      : [...this.#earlierPauses.filter((pause) => pause.to <= to), { from, to }].slice(-pausesMax);
  }

  /** True if the data, as this process has found it, lacks something that the member has acknowledged. */
  get isOld(): boolean {
    return this.#startsAtOpening !== undefined && this.#missed !== undefined;
  }

  /** Addresses of the old disks that are a majority. */
  get outvotedBy(): readonly string[] {
    return this.#rollbackDetector.marks.filter(({ id }) => this.#outvotedBy?.includes(id)).map(({ address }) => address);
  }

  get mayRun(): boolean {
    return !this.isOld && this.#outvotedBy === undefined;
  }

  report(): Pick<MemberReport, 'starts' | 'marks' | 'refuses'> {
    // A disk that was rolled back reports no marks: they may describe a discarded history, and would stop healthy members.
    const marks = this.#missed === undefined ? this.#rollbackDetector.marks : [];
    return { starts: this.#startsAtOpening ?? [], marks, refuses: this.#outvotedBy ?? [] };
  }

  /** @param serving - the member, while its port is open */
  service(serving: LocalMember | undefined): Pick<Claim, 'isWorking' | 'hasWrites' | 'servedAt' | 'pauses'> {
    const ageMs = serving?.majorityAgeMs;
    if (ageMs !== undefined) this.#servedAt = this.#runtime.wall() - ageMs;
    const hasWrites = serving !== undefined && serving.revision !== this.#resumed?.revision;
    if (serving !== undefined) this.hasWrittenAlone = hasWrites && serving.voters.length === 1;
    return {
      isWorking: ageMs !== undefined,
      hasWrites,
      ...(this.#servedAt !== undefined && { servedAt: this.#servedAt }),
      pauses: this.#pauses,
    };
  }

  onPortOpened({ revision }: LocalMember): void {
    this.#earlierPauses = this.#pauses;
    this.#resumed = { at: this.#runtime.monotonic(), revision, servedAt: this.#servedAt };
    this.#servedAt = this.#runtime.wall();
  }

  /** Judges the data before the member sends or receives anything. */
  onLogOpened(start: Start, memory: LocalMemory, reports: readonly Report[]): void {
    const starts = withStart(this.#starts, start);
    this.#startsAtOpening = starts;
    this.#missed = this.#missedMark(start.index, reports);
    if (this.#missed !== undefined) return;
    this.#starts = starts;
    const lists = this.#fellowsIn(reports).map(({ members }) => members.filter(({ isLearner }) => !isLearner));
    const others = lists.flat().filter(({ id }) => id !== this.#own.id);
    this.#rollbackDetector.recall(others, (id) => memory.peer(idOf(id)), reports);
    this.#outvotedBy = this.#rollbackDetector.oldMajority(Math.max(0, ...lists.map(({ length }) => length)), reports);
  }

  /** Takes in the reports of the other machines. */
  onRound(local: LocalMember | undefined, reports: readonly Report[]): void {
    if (this.#outvotedBy?.some((id) => this.#rollbackDetector.hasReturned(id, reports))) this.#outvotedBy = undefined;
    if (local === undefined) return;
    this.revision = local.revision;
    this.#missed = this.#missedMark(local.lastIndex, reports);
    const { voters } = local;
    if (this.#missed !== undefined || voters.length === 0) return;
    const others = voters.filter(({ id }) => id !== this.#own.id);
    this.#rollbackDetector.observe(others, (id) => local.contactWith(id), reports);
    this.#outvotedBy = this.#rollbackDetector.oldMajority(voters.length, reports);
  }

  /** Returns whether the history has changed enough for a write. Indexes and times alone change in every round. */
  isAheadOf(stored: History, isMachineAbsent: boolean): boolean {
    const essence = ({ marks = [], missed, outvotedBy }: History): string =>
      JSON.stringify([marks.map(({ id, incarnation, processId }) => [id, incarnation, processId]), missed, outvotedBy]);
    const isStampDue = Math.abs((this.#servedAt ?? 0) - (stored.servedAt ?? 0)) >= (isMachineAbsent ? stampMs : calmStampMs);
    return isStampDue || essence(stored) !== essence(this.history);
  }

  #missedMark(lastIndex: number, reports: readonly Report[]): Mark | undefined {
    const reported = this.#fellowsIn(reports).flatMap(({ marks }) => marks);
    const own = reported.filter(({ id, address }) => id === this.#own.id && address === this.#own.address);
    const marks = this.#missed === undefined ? own : [this.#missed, ...own];
    return marks.find((mark) => lastIndex < mark.index || isOlderThan(mark, this.#startsAtOpening ?? []));
  }

  #fellowsIn(reports: readonly Report[]): readonly MemberReport[] {
    return reports.flatMap(({ member }) => (member?.clusterId === this.#own.clusterId ? [member] : []));
  }
}
