import { type CertificateInfo, type Client, isConclaveError, type Member, type MemberInspection, type RequestOptions } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import { recipeError } from '../../core/errors.ts';
import type { Problem } from '../../core/listings/listing.ts';
import { controllerUnder, later } from '../../core/time.ts';
import { Compaction } from './compaction.ts';
import { askServePorts, isServing, machinesOf, type ServePage } from './machines.ts';
import { type ClusterStatus, isAtFault, type MemberInfo, majorityOf } from './status.ts';
import { type Answer, isLoginPending, type Limits, reasonOf, StatusPoll } from './status-poll.ts';

/** Reason why the members could not be listed. */
interface ListFailure {
  readonly reason: string;
  readonly isLoginPending: boolean;
}

/** Time that a member has to answer. */
const answerMs = 1_500;
/** Longest default wait for an inspection, so that a page that hangs does not hold up the status of a patient client. */
const inspectionWaitMsMax = 10_000;
/** Time in which a member must apply the entries that the leader or a majority has applied. */
const catchUpMs = 1_000;
/** Time for which the certificates and the quota of a member are not read again. */
const inspectionMs = 60_000;
/** The same for a member of Conclave, whose inspection also tells its release and the state of `conclave serve`. */
const conclaveInspectionMs = 3_000;
/** Errors that say nothing about the cluster. */
const ownErrors =
  /^(client-closed|cancelled|invalid-argument|unauthenticated|authentication-failed|no-password-user|user-empty|invalid-auth-token)$/;
const autoCompactions = ['size', 'retention', 'none'] as const;
const refusal = 'the user may not ask the members for their state: this version of etcd needs the role root';

interface TimedAnswer extends Answer {
  /** True if the member did not catch up within `catchUpMs`. */
  readonly isBehind?: boolean;
  /** True if the deadline passed before it was known whether the member catches up. */
  readonly isLagOpen?: boolean;
}

interface Inspected {
  readonly inspection: MemberInspection | undefined;
  readonly isInspectionLate?: boolean;
}

interface InspectedAnswer extends TimedAnswer, Inspected {}

/** Asks the members for their state. Remembers the last list of members, for the time in which none answers. */
export class StatusReader {
  readonly #client: Client;
  readonly #asksServe: boolean;
  readonly #compaction: Compaction;
  readonly #inspections = new Map<bigint, { readonly at: number; readonly inspection: MemberInspection }>();
  /** Members whose last inspection has timed out. While the next one runs, they have its promise. */
  readonly #late = new Map<bigint, Promise<Inspected> | undefined>();
  #members: readonly Member[] = [];

  constructor(client: Client, asksServe: boolean) {
    this.#client = client;
    this.#asksServe = asksServe;
    this.#compaction = new Compaction(client);
  }

  /** Rejects only if the client is closed, the call is cancelled, or the store refuses the login. */
  async read({ deadlineMs, signal }: RequestOptions): Promise<ClusterStatus> {
    const done = controllerUnder(signal);
    const within = { deadlineMs: deadlineMs ?? answerMs, signal: done.signal };
    try {
      // An inspection opens up to two connections, to a member that has just answered. By default it gets the client's deadline, up to 10 s.
      const status = await this.#read(within, { deadlineMs, signal });
      if (signal?.aborted === true) throw recipeError('cancelled', 'asking the members was cancelled', signal.reason);
      return status;
    } finally {
      done.abort();
    }
  }

  async #read(within: Limits, inspecting: RequestOptions): Promise<ClusterStatus> {
    const poll = new StatusPoll(this.#client, within);
    const compacting = this.#compaction.read(within);
    // The read may fail before it is awaited.
    compacting.catch(() => undefined);
    const listFailure = await this.#listMembers(poll, within);
    const plain = await this.#answersOf(poll, within);
    const isBehindProxy = poll.isBehindProxy(this.#members);
    const asksForPeers = isBehindProxy && plain.length < this.#members.length;
    // A silent member may come back with another release.
    for (const id of this.#inspections.keys()) if (!plain.some(({ status }) => status.memberId === id)) this.#inspections.delete(id);
    const answers = await Promise.all(plain.map((answer) => this.#inspected(answer, asksForPeers ? 0 : inspectionMs, inspecting)));
    const leader = leaderOf(answers);
    const members = this.#members.map((member) => infoOf(member, { answers, leader, poll, asksForPeers })).sort(byName);
    const [newest] = answers.toSorted((one, other) => Number(other.status.raftAppliedIndex - one.status.raftAppliedIndex));
    const isLeaderless = leader === undefined && answers.length > 0;
    const compacted = isLeaderless ? { revision: null, failure: 'no member knows a leader', isTimedOut: false } : await compacting;
    const isSynced = newest !== undefined || poll.wasRefused();
    const { outage, error, pages } = isSynced
      ? { ...outageOf(members, leader, listFailure?.reason ?? compacted.failure), pages: pagesOf(answers, members) }
      : await this.#silence(listFailure, within);
    const machines = machinesOf([...pages, ...(!isSynced && this.#asksServe ? await askServePorts(this.#client, within) : [])]);
    const isDegraded = members.some(isAtFault) || !machines.every(isServing);
    const alarms = alarmsIn(newest?.status.errors ?? []);
    const quotas = members.flatMap(({ quotaBytes }) => quotaBytes ?? []);
    const timeouts = timeoutsOf(answers, compacted.isTimedOut === true);
    const isComplete = timeouts.length === 0 && members.length > 0 && members.every(({ version }) => version !== null);
    return {
      health: outage !== null || alarms.length > 0 ? 'failing' : isDegraded ? 'degraded' : isComplete ? 'healthy' : 'unknown',
      outage,
      error,
      checkedAt: new Date(this.#client.runtime.wall()).toISOString(),
      clusterId: newest?.status.clusterId.toString(16) ?? null,
      leader: outage === 'no-leader' ? null : (leader?.toString(16) ?? null),
      quotaBytes: quotas.length === 0 ? null : Math.min(...quotas),
      compactRevision: compacted.revision,
      alarms,
      members,
      machines,
      certificates: sharedCertificates(answers),
      isBehindProxy,
      revision: `${newest?.status.revision ?? 0n}`,
      isSynced,
      problems: poll.wasRefused() ? [{ code: 'permission-denied', key: '', message: refusal }, ...timeouts] : timeouts,
    };
  }

  async #listMembers(poll: StatusPoll, within: RequestOptions): Promise<ListFailure | null> {
    try {
      const members = await this.#client.cluster.members({ ...within, serializable: true });
      // etcd's gRPC proxy lists only itself, with the id 0.
      this.#members = members.length > 0 && members.every(({ id }) => id === 0n) ? await poll.strangers() : members;
      return null;
    } catch (error) {
      if (!isConclaveError(error) || ownErrors.test(error.code)) throw error;
      if (this.#members.length === 0) this.#members = await poll.strangers();
      return { reason: `the members could not be listed: ${reasonOf(error)}`, isLoginPending: isLoginPending(error) };
    }
  }

  async #answersOf(poll: StatusPoll, within: Limits): Promise<TimedAnswer[]> {
    const answers = await poll.answersOf(this.#members);
    // The latency of a first answer includes the connection and the login.
    const warm = await Promise.all(
      answers.map(async (one) => (this.#inspections.has(one.status.memberId) ? one : await poll.askAgain(one))),
    );
    const applied = warm.map(({ status }) => status.raftAppliedIndex).sort((one, other) => Number(other - one));
    const leading = warm.find(({ status }) => status.isLeader)?.status.raftAppliedIndex ?? 0n;
    const median = applied[applied.length >> 1] ?? 0n;
    const index = leading > median ? leading : median;
    return await Promise.all(warm.map((answer) => this.#caughtUp(answer, { poll, index, within })));
  }

  /** Polls a member until it has applied `index`. Lag is judged by time, because the number of entries depends on the write rate. */
  async #caughtUp(first: Answer, { poll, index, within }: { poll: StatusPoll; index: bigint; within: Limits }): Promise<TimedAnswer> {
    const { runtime } = this.#client;
    const startedAt = runtime.monotonic();
    let answer = first;
    while (answer.status.raftAppliedIndex < index && complaintOf(answer) === null) {
      const waitedMs = runtime.monotonic() - startedAt;
      if (waitedMs >= within.deadlineMs || within.signal?.aborted === true) return { ...answer, isLagOpen: true };
      await new Promise<void>((resolve) => later(runtime, Math.max(1, Math.min(waitedMs, catchUpMs - waitedMs)), resolve));
      const isLast = runtime.monotonic() - startedAt >= catchUpMs;
      answer = await poll.askAgain(answer);
      if (isLast) return { ...answer, isBehind: answer.status.raftAppliedIndex < index };
    }
    return answer;
  }

  async #inspected(answer: TimedAnswer, ageMaxMs: number, options: RequestOptions): Promise<InspectedAnswer> {
    const { runtime } = this.#client;
    const { memberId } = answer.status;
    const known = this.#inspections.get(memberId);
    const keptMs = isConclave(known?.inspection) ? Math.min(ageMaxMs, conclaveInspectionMs) : ageMaxMs;
    if (known !== undefined && runtime.monotonic() - known.at < keptMs) return { ...answer, inspection: known.inspection };
    if (!this.#late.has(memberId)) return { ...answer, ...(await this.#inspect(answer, options)) };
    // Waits only briefly, so that a page that still hangs does not hold up each status of a feed.
    const next = this.#late.get(memberId) ?? this.#inspect(answer, options);
    this.#late.set(memberId, next);
    const late = pause(this.#client, answerMs, options.signal).then(() => ({ inspection: undefined, isInspectionLate: true }));
    return { ...answer, ...(await Promise.race([next, late])) };
  }

  async #inspect({ address, status: { memberId } }: Answer, { deadlineMs, signal }: RequestOptions): Promise<Inspected> {
    const { runtime, maintenance } = this.#client;
    const limit = controllerUnder(signal);
    const cancel = deadlineMs === undefined ? later(runtime, inspectionWaitMsMax, limit.abort) : undefined;
    try {
      const inspection = await maintenance.at(address).inspect({ deadlineMs, signal: limit.signal });
      this.#inspections.set(memberId, { at: runtime.monotonic(), inspection });
      this.#late.delete(memberId);
      return { inspection };
    } catch (error) {
      // A proxy may refuse the connection for good, which is no fault. The values stay unknown, and the next question tries again.
      const isInspectionLate = limit.signal.aborted || (isConclaveError(error) && error.details?.['isTimedOut'] === true);
      if (isInspectionLate) this.#late.set(memberId, undefined);
      else this.#late.delete(memberId);
      return { inspection: undefined, isInspectionLate };
    } finally {
      cancel?.();
      limit.release();
    }
  }

  /** Tells a cluster that is gone from one that cannot log the user in, because it has no leader. */
  async #silence(
    listFailure: ListFailure | null,
    within: RequestOptions,
  ): Promise<Pick<ClusterStatus, 'outage' | 'error'> & { pages: ServePage[] }> {
    const { state, maintenance } = this.#client;
    const connected = listFailure?.isLoginPending === true ? state.endpoints.filter((one) => one.state === 'ready') : [];
    const inspections = await Promise.allSettled(connected.map(({ address }) => maintenance.at(address).inspect(within)));
    const leaderless = connected.filter((_, at) => {
      const result = inspections[at];
      return result?.status === 'fulfilled' && metricOf(result.value, 'etcd_server_has_leader') === 0;
    });
    const pages = inspections.map((result, at) => ({
      author: connected[at]?.address,
      text: result.status === 'fulfilled' ? result.value.serve : undefined,
    }));
    if (leaderless.length === 0) return { outage: 'unreachable', error: listFailure?.reason ?? 'no member answers at its URLs', pages };
    const addresses = leaderless.map(({ address }) => address).join(', ');
    return { outage: 'no-leader', error: `the metrics at ${addresses} show no leader, and a login with a password needs one`, pages };
  }
}

/** Returns the reads that ran out of time without making a member or the cluster look faulty. */
function timeoutsOf(answers: readonly InspectedAnswer[], isHistoryLate: boolean): Problem[] {
  const addressesOf = (flag: 'isInspectionLate' | 'isLagOpen'): string =>
    answers.flatMap((answer) => (answer[flag] === true ? answer.address : [])).join(', ');
  const uninspected = addressesOf('isInspectionLate');
  const lagging = addressesOf('isLagOpen');
  const problems: Problem[] = [];
  const add = (waitedFor: NonNullable<Problem['waitedFor']>, subject: string): void => {
    const message = `timed out waiting for ${subject}. Try again, or allow more time with --timeout or deadlineMs`;
    problems.push({ code: 'timed-out', key: '', message, waitedFor });
  };
  if (uninspected !== '')
    add('metrics', `the metrics of ${uninspected}, so certificates and any machines and backups of conclave serve are unknown`);
  if (lagging !== '') add('catch-up', `${lagging} to catch up with the others`);
  if (isHistoryLate) add('history', 'the revision at which the history begins');
  return problems;
}

/** Returns the leader of the latest term in which a member knows one. */
function leaderOf(answers: readonly Answer[]): bigint | undefined {
  const [latest] = answers
    .filter(({ status }) => status.leader !== undefined)
    .sort((one, other) => Number(other.status.raftTerm - one.status.raftTerm));
  const leader = latest?.status.leader;
  // A member that has stepped down knows better than its followers.
  return answers.some(({ status }) => status.memberId === leader && !status.isLeader) ? undefined : leader;
}

function outageOf(
  members: readonly MemberInfo[],
  leader: bigint | undefined,
  error: string | null,
): Pick<ClusterStatus, 'outage' | 'error'> {
  const voters = members.filter(({ role }) => role !== 'learner');
  const isLeaderless = leader === undefined && members.some(({ version }) => version !== null);
  // A leader takes a second or two to notice that it has lost its majority.
  const isOutvoted = error !== null && voters.length > 0 && voters.filter((one) => !isAtFault(one)).length < majorityOf(members);
  return { outage: isLeaderless || isOutvoted ? 'no-leader' : error === null ? null : 'not-serving', error };
}

interface Round {
  readonly answers: readonly InspectedAnswer[];
  readonly leader: bigint | undefined;
  readonly poll: StatusPoll;
  readonly asksForPeers: boolean;
}

function infoOf(member: Member, { answers, leader, poll, asksForPeers }: Round): MemberInfo {
  const { id, name, isLearner, clientUrls, peerUrls } = member;
  const answer = answers.find((one) => one.status.memberId === id);
  const { status, inspection } = answer ?? {};
  const committed = answers.find((one) => one.status.memberId === leader)?.status.raftIndex;
  const isStarted = answer !== undefined || name !== '' || clientUrls.length > 0;
  const isRefused = poll.wasRefused(member);
  const silence = isRefused ? 'the user may not ask it' : isStarted ? poll.failureOf(member) : 'it was added, and has not started';
  const quota = status?.dbSizeQuotaBytes ?? metricOf(inspection, 'etcd_server_quota_backend_bytes') ?? 0;
  const ends = inspection?.certificates.filter(({ owner }) => owner === 'member').map(({ expiresAt }) => expiresAt);
  return {
    id: id.toString(16),
    name,
    role: isLearner ? 'learner' : status?.leader === undefined ? 'unknown' : id === leader ? 'leader' : 'follower',
    isStarted,
    isReachable: answer !== undefined || isRefused,
    isConnected: asksForPeers && answer === undefined && isStarted ? isConnected(id, answers) : null,
    error: answer === undefined ? silence : complaintOf(answer),
    address: answer?.address ?? null,
    clientUrls,
    peerUrls,
    version: status?.version ?? null,
    release: releaseOf(inspection),
    storageVersion: status?.storageVersion ?? null,
    downgradeVersion: status?.downgradeVersion ?? null,
    revision: status?.revision.toString() ?? null,
    term: status?.raftTerm.toString() ?? null,
    leader: status?.leader?.toString(16) ?? null,
    lag: status === undefined || committed === undefined ? null : Math.max(0, Number(committed - status.raftAppliedIndex)),
    sizeBytes: status?.dbSizeBytes ?? null,
    sizeInUseBytes: status?.dbSizeInUseBytes ?? null,
    quotaUsedBytes: (isConclave(inspection) ? status?.dbSizeInUseBytes : status?.dbSizeBytes) ?? null,
    quotaBytes: quota > 0 ? quota : null,
    autoCompaction: autoCompactions.find((by) => metricOf(inspection, `conclave_auto_compaction\\{by="${by}"\\}`) === 1) ?? null,
    keys: metricOf(inspection, 'etcd_debugging_mvcc_keys_total') ?? null,
    latencyMs: answer?.latencyMs ?? null,
    requests: requestsOf(inspection),
    certificateExpiresAt: ends?.sort()[0] ?? null,
  };
}

function complaintOf({ status, isBehind }: TimedAnswer): string | null {
  if (status.leader === undefined) return 'it knows no leader';
  if (status.errors.some((text) => text.startsWith('the disk '))) return 'its disk is too slow or hangs, so it sends clients to the others';
  return isBehind === true ? `it did not catch up with the others within ${catchUpMs / 1_000} s` : null;
}

function isConclave(inspection: MemberInspection | undefined): boolean {
  return /^conclave_/m.test(inspection?.metrics ?? '');
}

function releaseOf(inspection: MemberInspection | undefined): string | null {
  const [, release = null] = /^conclave_server_version\{server_version="([^"]+)"/m.exec(inspection?.metrics ?? '') ?? [];
  return release;
}

function requestsOf(inspection: MemberInspection | undefined): number | null {
  const counts = [...(inspection?.metrics ?? '').matchAll(/^grpc_server_started_total\{.*\} (\S+)/gm)].map(([, count]) => Number(count));
  return counts.length === 0 ? null : counts.reduce((sum, count) => sum + count);
}

function pagesOf(answers: readonly InspectedAnswer[], members: readonly MemberInfo[]): ServePage[] {
  return answers.map(({ status, inspection }) => ({
    author: members.find(({ id }) => id === status.memberId.toString(16))?.name,
    text: inspection?.serve,
  }));
}

/**
 * Returns whether another member has a connection to this one; null without metrics. etcd omits a peer that it has not reached since its
 * start.
 */
function isConnected(id: bigint, answers: readonly InspectedAnswer[]): boolean | null {
  const witnesses = answers.filter(({ inspection }) => metricOf(inspection, 'etcd_server_has_leader') !== undefined);
  const name = `etcd_network_active_peers\\{[^}]*Remote="${id.toString(16)}"[^}]*\\}`;
  return witnesses.length === 0 ? null : witnesses.some(({ inspection }) => metricOf(inspection, name) === 1);
}

/** @param name - pattern of the name and its labels */
function metricOf(inspection: MemberInspection | undefined, name: string): number | undefined {
  const value = Number(new RegExp(`^${name} (\\S+)`, 'm').exec(inspection?.metrics ?? '')?.[1]);
  return Number.isFinite(value) ? value : undefined;
}

function sharedCertificates(answers: readonly InspectedAnswer[]): CertificateInfo[] {
  const all = answers.flatMap(({ inspection }) => inspection?.certificates ?? []).filter(({ owner }) => owner !== 'member');
  return [...new Map(all.map((one) => [JSON.stringify(one), one])).values()].sort((one, other) =>
    one.expiresAt < other.expiresAt ? -1 : 1,
  );
}

/** Reads the alarms from a status, because the call for them needs a leader, and etcd writes it to its log. */
function alarmsIn(errors: readonly string[]): ClusterStatus['alarms'] {
  return errors.flatMap((text) => {
    const [, id = '0', type] = /^(?:memberID:\s*(\d+)\s+)?alarm:\s*(\w+)/.exec(text) ?? [];
    if (type === undefined) return [];
    return [{ memberId: BigInt(id).toString(16), type: type === 'NOSPACE' ? 'nospace' : type === 'CORRUPT' ? 'corrupt' : 'unknown' }];
  });
}

function byName(one: MemberInfo, other: MemberInfo): number {
  if (one.isStarted !== other.isStarted) return one.isStarted ? -1 : 1;
  return `${one.name} ${one.id}` < `${other.name} ${other.id}` ? -1 : 1;
}
