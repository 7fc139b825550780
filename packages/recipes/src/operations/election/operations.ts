import type { Feed, KeyValue } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import type { Listing } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter } from '../../core/listings/name-filter.ts';
import { type Changed, OperationTable, type Operator } from '../../core/operator.ts';
import { type CallOptions, OptionTable } from '../../core/options.ts';
import { hasNamedCandidate, markOf, processOfCandidate } from '../../election/candidate-keys.ts';
import {
  type Contender,
  contenderOf,
  type ElectionRecords,
  followQueues,
  holdersIn,
  isOfLock,
  type Queue,
  readQueues,
} from '../../waitlist/queues.ts';
import { type HolderRemoved, queueRemoval, type RemoveOptions, removeHolder, removeRules } from '../../waitlist/removal.ts';
import { type Absences, absencesIn, type ForgetOptions, forget, forgetTable } from '../core/absence.ts';

/** Election with at least one candidate. */
export interface ElectionInfo {
  readonly name: string;
  /** `unknown` if no candidate has a value or has recorded its process. It may then be a lock of Go. */
  readonly kind: 'election' | 'unknown';
  /** Null while the election is blocked. A new leader has a higher token. */
  readonly leader: Contender | null;
  /** Next leader first. */
  readonly candidates: readonly Contender[];
  /** Key below `<name>/` that keeps everyone from leading. */
  readonly blockedBy: string | null;
}

export interface ElectionList extends Listing, Absences {
  /** Elections of `lead` that have lost all candidates without a clean stop are in `absent`. */
  readonly elections: readonly ElectionInfo[];
}

const listTable = new OperationTable<NameFilter & CallOptions>('leaders.list', filterRules);
const watchTable = new OptionTable<NameFilter>('leaders.watch', filterRules);
const deposeTable = new OperationTable<RemoveOptions>('leaders.depose', removeRules);

/**
 * Elections of all processes, including those of Go and `etcdctl`.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * ops.leaders.watch({ name: 'scheduler' }).subscribe(({ elections }) => console.log(elections[0]?.leader?.value)).unsubscribe();
 * for (const { name, leader, candidates } of (await ops.leaders.list()).elections) {
 *   console.log(name, leader?.value, candidates.length);
 *   if (leader?.value === 'web-3') await ops.leaders.depose(name, { token: leader.token, reason: 'web-3 is slow' });
 * }
 * ```
 */
export class LeaderOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the elections with their leaders and candidates, sorted by name.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<ElectionList> {
    return await readQueues(this.#operator.client, listTable.check(options), recordedElectionsIn);
  }

  /** Emits the result of `list`, and again after each change. Without `name` or `prefix`, it receives every write of the store. */
  watch(options: NameFilter = {}): Feed<ElectionList> {
    return followQueues(this.#operator.client, watchTable.check(options), recordedElectionsIn);
  }

  /**
   * Ends a leadership, so that the next candidate leads. The signal of the leader aborts with `leadership-lost`.
   *
   * @throws ConclaveError `conflict` if the leader no longer has the token, `permission-denied`, …
   */
  async depose(name: string, options: RemoveOptions): Promise<HolderRemoved> {
    const checked = deposeTable.check(options);
    const { client } = this.#operator;
    const query = { name: toName(name, 'an election'), deadlineMs: checked.deadlineMs, signal: checked.signal };
    const { kvs } = await readQueues(client, query, (_, records) => records);
    const describe = (kv: KeyValue): Contender => withProcess(kvs, query.name, contenderOf(kv));
    return await removeHolder(this.#operator, queueRemoval(client, [query.name], 'depose', describe), checked);
  }

  /**
   * Forgets an election of `lead` that is gone for good. Cannot be undone. Writes nothing for a name that is not in `absent`.
   *
   * @throws ConclaveError `conflict` while it has a candidate, `permission-denied`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * await operations(client, { by: 'ada' }).leaders.forget('old-mailer', { reason: 'retired' });
   * ```
   */
  async forget(election: string, options: ForgetOptions = {}): Promise<Changed> {
    const checked = forgetTable.check(options);
    const name = toName(election, 'an election');
    return await forget(this.#operator, { kind: 'election', name, processes: `${name}/` }, checked);
  }
}

/** Returns the elections with the processes of their candidates, and those that should have a candidate. */
export function recordedElectionsIn(queues: readonly Queue[], { kvs, problems }: ElectionRecords): Omit<ElectionList, keyof Listing> {
  const elections = electionsIn(queues, kvs);
  const named = new Set(queues.filter((queue) => hasNamedCandidate(kvs, queue)).map(({ name }) => name));
  const listed = elections.map(({ name, kind }) => ({ name, hasProcess: () => true, isMortal: kind === 'election' && !named.has(name) }));
  // The lease of a session keeps the mark of a process that no longer campaigns.
  const marks = new Set(queues.flatMap(({ name, contenders }) => contenders.map(({ lease }) => markOf(name, lease))));
  const current = [...kvs.values()].filter(({ key, lease }) => lease === 0n || marks.has(key));
  return { elections, ...absencesIn(current, listed, [...problems]) };
}

export function electionsIn(queues: readonly Queue[], records: ElectionRecords['kvs']): ElectionInfo[] {
  return queues
    .filter(({ contenders }) => !contenders.some(isOfLock))
    .map((queue): ElectionInfo => {
      const { name, contenders, blockedBy } = queue;
      const kind = contenders.some(({ value }) => value !== '') || hasNamedCandidate(records, queue) ? 'election' : 'unknown';
      const all = contenders.map((one) => withProcess(records, name, one));
      const candidates = all.splice(holdersIn(queue).length);
      return { name, kind, leader: all[0] ?? null, candidates, blockedBy };
    });
}

function withProcess(records: ElectionRecords['kvs'], name: string, candidate: Contender): Contender {
  return { ...candidate, process: processOfCandidate(records, name, candidate) ?? null };
}
