import { type AlarmType, type Client, isConclaveError, type Member, type RequestOptions } from '@conclave/sdk';
import { recipeError } from '../core/errors.ts';
import type { Listing } from '../core/listing.ts';
import { Compaction } from './compaction.ts';
import { type Answer, RollCall } from './roll-call.ts';

/** Member of the cluster. The values that it reports itself are null if it did not answer. */
export interface MemberInfo {
  readonly id: string;
  /** Empty until the member has started for the first time. */
  readonly name: string;
  readonly role: 'leader' | 'follower' | 'learner' | 'unknown';
  /** False for a member that was added, and has never run. */
  readonly isStarted: boolean;
  readonly isReachable: boolean;
  /** Reason why it did not answer, or why it cannot serve. */
  readonly error: string | null;
  /** Address at which it answered, for `client.maintenance.at`: an endpoint of the client, or one of `clientUrls`. */
  readonly address: string | null;
  readonly clientUrls: readonly string[];
  readonly peerUrls: readonly string[];
  readonly version: string | null;
  readonly revision: string | null;
  readonly term: string | null;
  /** Id of the leader that it follows. */
  readonly leader: string | null;
  /** Number of entries that the leader has committed, and this member has not applied. */
  readonly lag: number | null;
  readonly sizeBytes: number | null;
  readonly sizeInUseBytes: number | null;
  /** Null if it has no quota, or does not tell. */
  readonly quotaBytes: number | null;
  readonly latencyMs: number | null;
  /** End of the certificate that it shows to clients, or of an intermediate that ends sooner. */
  readonly certificateExpiresAt: string | null;
}

/** State of the cluster. `isSynced` is false if no member has answered. */
export interface ClusterStatus extends Listing {
  readonly checkedAt: string;
  readonly clusterId: string | null;
  /** Id of the leader. */
  readonly leader: string | null;
  /** Reason why a read that needs a majority has failed, or why the members could not be listed. Null if all is well. */
  readonly error: string | null;
  /** Smallest quota of a member. */
  readonly quotaBytes: number | null;
  /** History before this revision is gone; `0` if it was never compacted. Null if the user may read no key, or without a leader. */
  readonly compactRevision: string | null;
  readonly alarms: readonly { readonly memberId: string; readonly type: AlarmType }[];
  /** Sorted by name. */
  readonly members: readonly MemberInfo[];
  /** True if a member answers at an endpoint, but not at its own URLs, as behind Docker or a proxy. A silent member may then be well. */
  readonly isBehindProxy: boolean;
}

/** Time that a member has to answer. */
const answerMs = 1_500;
/** Lag from which a member is asked again, because its answer may be older than that of the leader. */
const doubtfulLag = 100;

/** Asks the members for their state. Remembers the last list of members, for the time in which none answers. */
export class StatusReader {
  readonly #client: Client;
  readonly #compaction: Compaction;
  #members: readonly Member[] = [];

  constructor(client: Client) {
    this.#client = client;
    this.#compaction = new Compaction(client);
  }

  /** Rejects only if the client is closed, the call is cancelled, or the store refuses the user. */
  async read({ deadlineMs = answerMs, signal }: RequestOptions): Promise<ClusterStatus> {
    const client = this.#client;
    const done = new AbortController();
    const within = { deadlineMs, signal: signal === undefined ? done.signal : AbortSignal.any([signal, done.signal]) };
    try {
      const call = new RollCall(client, within);
      const [[listFailure, answers], compacted] = await Promise.all([this.#callMembers(call, within), this.#compaction.read(within)]);
      if (signal?.aborted === true) throw recipeError('cancelled', 'asking the members was cancelled', signal.reason);
      const leader = leaderOf(answers);
      const members = this.#members.map((member) => infoOf(member, answers, leader, call)).sort(byName);
      const [newest] = answers.toSorted((one, other) => Number(other.status.raftAppliedIndex - one.status.raftAppliedIndex));
      const quotas = members.flatMap(({ quotaBytes }) => quotaBytes ?? []);
      return {
        checkedAt: new Date(client.runtime.wall()).toISOString(),
        clusterId: newest?.status.clusterId.toString(16) ?? null,
        leader: leader?.toString(16) ?? null,
        error: listFailure ?? compacted.failure,
        quotaBytes: quotas.length === 0 ? null : Math.min(...quotas),
        compactRevision: compacted.revision,
        alarms: alarmsIn(newest?.status.errors ?? []),
        members,
        isBehindProxy: call.isBehindProxy(this.#members),
        revision: `${newest?.status.revision ?? 0n}`,
        isSynced: newest !== undefined,
        problems: [],
      };
    } finally {
      done.abort();
    }
  }

  async #callMembers(call: RollCall, within: RequestOptions): Promise<[listFailure: string | null, answers: Answer[]]> {
    let listFailure: string | null = null;
    try {
      this.#members = await this.#client.cluster.members({ ...within, serializable: true });
    } catch (error) {
      if (!isConclaveError(error) || endsTheQuestion.includes(error.code)) throw error;
      listFailure = `the members could not be listed: ${error.message}`;
    }
    if (this.#members.length === 0) this.#members = await call.strangers();
    const answers = await call.answersOf(this.#members);
    const committed = answers.find(({ status }) => status.isLeader)?.status.raftIndex ?? 0n;
    const isDoubtful = ({ status }: Answer): boolean => committed - status.raftAppliedIndex >= doubtfulLag;
    return [listFailure, await Promise.all(answers.map((answer) => (isDoubtful(answer) ? call.askAgain(answer) : answer)))];
  }
}

const endsTheQuestion: readonly string[] = [
  'client-closed',
  'cancelled',
  'invalid-argument',
  'unauthenticated',
  'authentication-failed',
  'user-empty',
  'invalid-auth-token',
];

/** Returns the leader of the latest term in which a member knows one. */
function leaderOf(answers: readonly Answer[]): bigint | undefined {
  const [latest] = answers
    .filter(({ status }) => status.leader !== undefined)
    .sort((one, other) => Number(other.status.raftTerm - one.status.raftTerm));
  const leader = latest?.status.leader;
  // A member that has stepped down knows better than its followers.
  return answers.some(({ status }) => status.memberId === leader && !status.isLeader) ? undefined : leader;
}

function infoOf(member: Member, answers: readonly Answer[], leader: bigint | undefined, call: RollCall): MemberInfo {
  const { id, name, isLearner, clientUrls, peerUrls } = member;
  const answer = answers.find(({ status }) => status.memberId === id);
  const status = answer?.status;
  const committed = answers.find((one) => one.status.memberId === leader)?.status.raftIndex;
  const isStarted = answer !== undefined || clientUrls.length > 0;
  const silence = isStarted ? call.failureOf(member) : 'it was added, and has not started';
  return {
    id: id.toString(16),
    name,
    role: isLearner ? 'learner' : id === leader ? 'leader' : status?.leader === undefined ? 'unknown' : 'follower',
    isStarted,
    isReachable: answer !== undefined,
    error: status === undefined ? silence : status.leader === undefined ? 'it knows no leader' : null,
    address: answer?.address ?? null,
    clientUrls,
    peerUrls,
    version: status?.version ?? null,
    revision: status?.revision.toString() ?? null,
    term: status?.raftTerm.toString() ?? null,
    leader: status?.leader?.toString(16) ?? null,
    lag: status === undefined || committed === undefined ? null : Math.max(0, Number(committed - status.raftAppliedIndex)),
    sizeBytes: status?.dbSizeBytes ?? null,
    sizeInUseBytes: status?.dbSizeInUseBytes ?? null,
    quotaBytes: status?.dbSizeQuotaBytes ?? null,
    latencyMs: answer?.latencyMs ?? null,
    certificateExpiresAt: null,
  };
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
