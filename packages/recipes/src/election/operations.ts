import { type Feed, KnownOptions, type RequestOptions } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import type { Listing } from '../core/listing.ts';
import { type Changed, changeNames, type Operator, requestNames } from '../core/operator.ts';
import {
  type Contender,
  filterNames,
  followQueues,
  type Queue,
  type QueueFilter,
  type RemoveOptions,
  readQueues,
  removeHolder,
} from '../waitlist/queues.ts';

/** Election with at least one candidate. */
export interface ElectionInfo {
  readonly name: string;
  /** `unknown` if no candidate has a value. It may then be a lock of Go or of an earlier release. */
  readonly kind: 'election' | 'unknown';
  /** Null while the election is blocked. A new leader has a higher token. */
  readonly leader: Contender | null;
  /** Next leader first. */
  readonly candidates: readonly Contender[];
  /** Key below `<name>/` that keeps everyone from leading. */
  readonly blockedBy: string | null;
}

export interface ElectionList extends Listing {
  readonly elections: readonly ElectionInfo[];
}

const listOptions = new KnownOptions<QueueFilter & RequestOptions>('leaders.list', { ...filterNames, ...requestNames });
const watchOptions = new KnownOptions<QueueFilter>('leaders.watch', filterNames);
const deposeOptions = new KnownOptions<RemoveOptions>('leaders.depose', { ...changeNames, token: true });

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
  async list(options: QueueFilter & RequestOptions = {}): Promise<ElectionList> {
    rejectUnknownOptions(listOptions, options);
    return await readQueues(this.#operator.client, options, electionsIn);
  }

  /** Emits the result of `list`, and again after each change. Without `name` or `prefixes`, it receives every write of the store. */
  watch(options: QueueFilter = {}): Feed<ElectionList> {
    rejectUnknownOptions(watchOptions, options);
    return followQueues(this.#operator.client, options, electionsIn);
  }

  /**
   * Ends a leadership, so that the next candidate leads. The signal of the leader aborts with `leadership-lost`.
   *
   * @throws ConclaveError `conflict` if the leader no longer has the token, `permission-denied`, …
   */
  async depose(name: string, options: RemoveOptions): Promise<Changed> {
    rejectUnknownOptions(deposeOptions, options);
    return await removeHolder(this.#operator, name, 'depose', options);
  }
}

export function electionsIn(queues: readonly Queue[]): Pick<ElectionList, 'elections'> {
  const elections = queues
    .filter(({ contenders }) => contenders.every(({ process, isReader }) => process === null && !isReader))
    .map(({ name, contenders, blockedBy }): ElectionInfo => {
      const kind = contenders.some(({ value }) => value !== '') ? 'election' : 'unknown';
      return {
        name,
        kind,
        leader: blockedBy === null ? contenders[0] : null,
        candidates: contenders.slice(blockedBy === null ? 1 : 0),
        blockedBy,
      };
    });
  return { elections };
}
