import { AlarmRequest, AlarmRequest_AlarmAction, AlarmType, findWireError, HashKVRequest, HashKVResponse } from '@conclave/protocol';
import { type Runtime, StatusError, sleep, type Timer } from '@conclave/wire';
import { CallSlicer } from '../api/call-slicer.ts';
import type { Applied, Applier } from '../apply/apply.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { HashKind } from '../mvcc/hash-read.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import { refusal } from '../refusal.ts';
import type { Replica } from '../replica/replica.ts';
import { RetryLog } from '../retry-log.ts';
import type { Scrubber } from './scrubber.ts';

export interface CorruptionCheckOptions {
  readonly runtime: Runtime;
  readonly memberId: bigint;
  readonly members: Pick<MemberTable, 'list' | 'clusterVersion'>;
  readonly mvcc: Pick<Mvcc, 'revision' | 'compactRevision' | 'hashKv'>;
  readonly applier: Pick<Applier, 'alarms'>;
  readonly replica: Pick<Replica<Applied>, 'isLeader' | 'propose' | 'call' | 'onCall' | 'readBarrier'>;
  readonly scrubber: Pick<Scrubber, 'check'>;
  /** Milliseconds between comparisons; 0: none. */
  readonly intervalMs: number;
}

/** The caller names the kind of hash, because members learn of a new cluster version at different times. */
const peerMethods = { stored: 'hashKv', etcd: 'hashKvAsEtcd' } as const satisfies Record<HashKind, string>;

/** Entry version from which members can compute etcd's hash. */
const etcdHashSince = 3;
/** Times that the members without an answer are asked again, while the hashes differ and have no majority. */
const repeatsMax = 3;
const repeatMs = 1_000;
/** Times that a member is asked for the result of its own check, which takes seconds for each million keys. */
const pollsMax = 300;
/** Time that another member gets for its hash, on top of the request timeout, as a multiple of this member's time. */
const hashTimeFactor = 3;
/** Comparisons in a row that may leave out a running member without a warning. */
const quietMissesMax = 2;

/**
 * Negative revisions in a hash request, which start and poll a member's check of its own data. The verdict comes back in `hashRevision`.
 */
const questions = { begin: -1, poll: -2 } as const;
const verdicts = { unchecked: -1, running: 0, passed: 1 } as const;

/** Hash of a member's data. At the same revision and compaction, it is equal on all members. The header has the current revision. */
type DataHash = HashKVResponse;

/**
 * Compares the data of the members. The leader requests the hash of all members at one revision. If they differ, each checks its own
 * data, and stops if that is damaged. If the others still differ, the leader raises the alarm CORRUPT for those that differ from the
 * majority. From then on the cluster refuses writes until an operator clears the alarm. Ignores members that do not answer, and warns
 * if a running member is left out again and again.
 */
export class CorruptionCheck {
  readonly #options: CorruptionCheckOptions;
  readonly #retries: RetryLog;
  #timer: Timer | undefined;
  readonly #call = { isCancelled: false };
  /** Result of the last check of this member's data that a comparison has asked for. */
  #verdict: number = verdicts.unchecked;
  /** Time that this member took for its last hash. */
  #hashMs = 0;
  /** Members that gave no hash in the present comparison, for another reason than a compaction. */
  readonly #unanswered = new Set<bigint>();
  /** Number of the latest comparisons in a row that have left out a running member. */
  #misses: ReadonlyMap<bigint, number> = new Map();

  constructor(options: CorruptionCheckOptions) {
    this.#options = options;
    this.#retries = new RetryLog(options.runtime, 'could not compare the members');
    for (const kind of ['stored', 'etcd'] as const) {
      options.replica.onCall(peerMethods[kind], async (body) =>
        HashKVResponse.encode(await this.#answer(HashKVRequest.decode(body).revision, kind)),
      );
    }
    if (options.intervalMs > 0) this.#arm();
  }

  stop(): void {
    this.#call.isCancelled = true;
    this.#timer?.cancel();
  }

  #arm(): void {
    if (this.#call.isCancelled) return;
    const { runtime, replica, intervalMs } = this.#options;
    this.#timer = runtime.timer(
      intervalMs,
      () => {
        if (!replica.isLeader) this.#arm();
        else
          void this.compare()
            .then(
              () => this.#retries.reset(),
              (error: unknown) => {
                if (!this.#call.isCancelled) this.#retries.failed(error);
              },
            )
            .finally(() => this.#arm());
      },
      { background: true },
    );
  }

  /** Compares the members that answer, and raises the alarm for those that differ. Returns their ids. */
  async compare(): Promise<readonly bigint[]> {
    this.#unanswered.clear();
    const { suspects } = await this.#findSuspects();
    for (const memberId of suspects) await this.#alarm(memberId);
    await this.#countMisses();
    return suspects;
  }

  /** Warns of members that answer a question which costs nothing, but have given no hash several times in a row. */
  async #countMisses(): Promise<void> {
    const misses = new Map<bigint, number>();
    for (const id of [...this.#unanswered]) {
      if ((await this.#askOther(id, questions.poll, 'stored')) === undefined) continue;
      const count = (this.#misses.get(id) ?? 0) + 1;
      misses.set(id, count);
      if (count <= quietMissesMax) continue;
      const member = id.toString(16);
      const message = `the data of member ${member} was left out of the last ${count} comparisons, because its hash did not arrive in time: check its CPU, its disk and its network`;
      this.#options.runtime.log.warn({ code: 'CONCLAVE_UPKEEP_FAILING', member }, message);
    }
    this.#misses = misses;
  }

  /** Compares this member with the others. Rejects if another member has different data, unless a majority has that of this one. */
  async checkBeforeServing(): Promise<void> {
    const { memberId } = this.#options;
    const { suspects, hashes } = await this.#findSuspects();
    if (!suspects.includes(memberId) && !suspects.includes(0n)) return;
    const own = hashes.get(memberId);
    for (const [peer, hash] of hashes) {
      if (own === undefined || areEqual(own, hash)) continue;
      throw new InconsistentMemberError(`member ${memberId.toString(16)} found data inconsistency with peer ${peer.toString(16)}`);
    }
  }

  async #findSuspects(): Promise<{ readonly suspects: readonly bigint[]; readonly hashes: ReadonlyMap<bigint, DataHash> }> {
    const size = this.#options.members.list().length;
    const compactedBefore = this.#options.mvcc.compactRevision;
    let hashes = await this.#collect(size);
    // After different compactions, hashes cannot be compared. The timers of both jobs begin together, so this could happen every time.
    if (hashes.size < size && this.#options.mvcc.compactRevision !== compactedBefore) hashes = await this.#collect(size);
    if (suspectsAmong(hashes, size).length === 0) return { suspects: [], hashes };
    const passed: bigint[] = [];
    await Promise.all(
      [...hashes.keys()].map(async (id) => {
        const verdict = await this.#verdictOf(id);
        if (verdict === undefined) hashes.delete(id);
        if (verdict === verdicts.passed) passed.push(id);
      }),
    );
    if (this.#call.isCancelled) throw refusal('server-stopped');
    const suspects = suspectsAmong(hashes, size);
    // Members that cannot check themselves may have copied their damage from each other.
    const isOutvoted = passed.length > 0 && passed.every((id) => suspects.includes(id));
    return { suspects: isOutvoted ? [0n] : suspects, hashes };
  }

  /** Returns the hashes at the current revision, or at that of a member which is ahead although it has applied no more entries. */
  async #collect(size: number): Promise<Map<bigint, DataHash>> {
    const kind = this.#kind;
    let { revision } = this.#options.mvcc;
    let hashes = await this.#ask(revision, kind);
    const highest = Math.max(...Array.from(hashes.values(), ({ header }) => header?.revision ?? 0));
    // Without a quorum, this member may merely lag.
    if ((await this.#reach(highest).catch(() => highest)) < highest) {
      revision = highest;
      hashes = await this.#ask(revision, kind);
    }
    // A member that lags behind can tell which of the others is wrong, once it has reached the revision.
    for (let repeat = 0; repeat < repeatsMax && hashes.size < size && suspectsAmong(hashes, size).includes(0n); repeat++) {
      await sleep(this.#options.runtime, repeatMs, { background: true });
      if (this.#call.isCancelled) break;
      await this.#askOthers(hashes, revision, kind);
    }
    return hashes;
  }

  /** Lets a member check its own data. Returns undefined if it no longer answers, as after damage. */
  async #verdictOf(id: bigint): Promise<number | undefined> {
    let question: number = questions.begin;
    for (let poll = 0, silences = 0; silences <= repeatsMax && !this.#call.isCancelled; poll++) {
      const answer = await (id === this.#options.memberId ? this.#answer(question, 'stored') : this.#askOther(id, question, 'stored'));
      if (answer !== undefined && (answer.hashRevision !== verdicts.running || poll >= pollsMax)) return answer.hashRevision;
      if (answer !== undefined) question = questions.poll;
      silences = answer === undefined ? silences + 1 : 0;
      await sleep(this.#options.runtime, repeatMs, { background: true });
    }
    return undefined;
  }

  get #kind(): HashKind {
    return (this.#options.members.clusterVersion?.entryVersion ?? 0) >= etcdHashSince ? 'etcd' : 'stored';
  }

  async #ask(revision: number, kind: HashKind): Promise<Map<bigint, DataHash>> {
    const { runtime, memberId } = this.#options;
    const startedAt = runtime.monotonic();
    const hashes = new Map<bigint, DataHash>([[memberId, await this.#answer(revision, kind)]]);
    this.#hashMs = runtime.monotonic() - startedAt;
    await this.#askOthers(hashes, revision, kind);
    return hashes;
  }

  /** Adds the hashes of the members that are missing. */
  async #askOthers(hashes: Map<bigint, DataHash>, revision: number, kind: HashKind): Promise<void> {
    const { members, memberId } = this.#options;
    const own = hashes.get(memberId);
    const others = members.list().filter(({ id }) => !hashes.has(id));
    await Promise.all(
      others.map(async ({ id }) => {
        const hash = await this.#askOther(id, revision, kind);
        if (hash === undefined) return;
        // After different compactions, equal data has different hashes.
        if (hash.compactRevision === own?.compactRevision || hash.hashRevision !== own?.hashRevision) hashes.set(id, hash);
      }),
    );
  }

  async #askOther(id: bigint, revision: number, kind: HashKind): Promise<DataHash | undefined> {
    const { replica, runtime } = this.#options;
    const isHash = revision >= 0;
    if (isHash) this.#unanswered.delete(id);
    try {
      const workMs = isHash ? hashTimeFactor * this.#hashMs : 0;
      return HashKVResponse.decode(await replica.call(id, peerMethods[kind], HashKVRequest.encode({ revision }), workMs));
    } catch (error) {
      if (!(error instanceof StatusError)) throw error;
      if (isHash && findWireError(error.code, error.message)?.key !== 'compacted') this.#unanswered.add(id);
      runtime.log.debug({ member: id.toString(16), error: error.message }, 'could not compare a member');
      return undefined;
    }
  }

  /** Answers with the hash at a lower revision if the entries that led the caller to `revision` have left this member below it. */
  async #answer(revision: number, kind: HashKind): Promise<DataHash> {
    const { mvcc, runtime } = this.#options;
    if (revision === questions.begin) void this.#checkOwn();
    if (revision < 0) return HashKVResponse.create({ hashRevision: this.#verdict });
    const reached = revision <= mvcc.revision ? revision : await this.#reach(revision);
    const hash = await mvcc.hashKv(reached, new CallSlicer(runtime, this.#call), kind);
    return HashKVResponse.create({ ...hash, header: { revision: mvcc.revision } });
  }

  async #checkOwn(): Promise<void> {
    this.#verdict = verdicts.running;
    this.#verdict = (await this.#options.scrubber.check()) ? verdicts.passed : verdicts.unchecked;
  }

  /** Returns a revision that another member has had, or the own one if that is still lower when all committed entries are applied. */
  async #reach(revision: number): Promise<number> {
    const { mvcc, replica } = this.#options;
    if (revision <= mvcc.revision) return revision;
    const error = await new Promise<Error | undefined>((resolve) => replica.readBarrier(resolve));
    if (error !== undefined) throw error;
    return Math.min(revision, mvcc.revision);
  }

  async #alarm(memberId: bigint): Promise<void> {
    const { runtime, replica, applier } = this.#options;
    if (applier.alarms.list(AlarmType.CORRUPT).some((alarm) => alarm.memberId === memberId)) return;
    runtime.log.error({ member: memberId.toString(16) }, 'members hold different data: raising the alarm CORRUPT');
    const { ACTIVATE } = AlarmRequest_AlarmAction;
    await replica.propose('alarm', AlarmRequest.encode({ action: ACTIVATE, memberId, alarm: AlarmType.CORRUPT }));
  }
}

/** Thrown when the data of this member differs from that of another: it must not serve clients. */
class InconsistentMemberError extends Error {
  readonly code = 'state-corrupt';

  constructor(message: string) {
    super(message);
    this.name = 'InconsistentMemberError';
  }
}

/** Returns the members that differ from the majority. Without a majority, returns 0 for an unknown member. */
function suspectsAmong(hashes: ReadonlyMap<bigint, DataHash>, size: number): bigint[] {
  const answered = [...hashes];
  const agreeing = (hash: DataHash): number => answered.filter(([, other]) => areEqual(hash, other)).length;
  if (answered.every(([, hash]) => agreeing(hash) === answered.length)) return [];
  const hasMajority = answered.some(([, hash]) => agreeing(hash) > size / 2);
  return hasMajority ? answered.filter(([, hash]) => agreeing(hash) <= size / 2).map(([id]) => id) : [0n];
}

function areEqual(a: DataHash, b: DataHash): boolean {
  return a.hash === b.hash && a.compactRevision === b.compactRevision && a.hashRevision === b.hashRevision;
}
