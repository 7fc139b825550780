import type { Namespace } from '@conclave/sdk';
import { Gate } from '@conclave/sdk/internal';
import { processOf } from '../core/identity.ts';
import { Deleter } from './deleter.ts';
import { LateGrants } from './late-grants.ts';
import type { Waiter } from './waiter.ts';

const concurrentRequestsMax = 64;
const recentWaitersMax = 256;
/** Rate limit for capturing the stack trace of an acquisition. A stack trace costs as much as a request. */
const stacksPerSecond = 100;

interface StackBudget {
  since: number;
  used: number;
}

/** State that the waiters of one client share. Each namespace object counts as a client, because keys are relative to it. */
export class ClientState {
  static readonly #byClient = new WeakMap<Namespace, ClientState>();
  /** The namespaces of a client share these, because a program may create a namespace for each call. */
  static readonly #byRuntime = new WeakMap<Namespace['runtime'], { stackBudget: StackBudget; lateGrants: LateGrants }>();

  /** Limits the concurrent requests of the calls that do not have their turn yet. */
  readonly gate: Gate = new Gate(concurrentRequestsMax);
  readonly lateGrants: LateGrants;
  readonly deleter: Deleter;
  /** Equal for all objects of one namespace. */
  readonly namespaceId: string;
  readonly #client: Namespace;
  readonly #stackBudget: StackBudget;
  /** Waiters whose release can wake a successor, the oldest first. */
  readonly #recentWaiters: Waiter[] = [];
  #processFields: string | undefined;

  static of(client: Namespace): ClientState {
    return ClientState.#byClient.getOrInsertComputed(client, (own) => new ClientState(own));
  }

  private constructor(client: Namespace) {
    this.#client = client;
    this.deleter = new Deleter(client);
    this.namespaceId = Buffer.from(client.context.prefix).toString('latin1');
    const shared = ClientState.#byRuntime.getOrInsertComputed(client.runtime, () => ({
      stackBudget: { since: Number.NEGATIVE_INFINITY, used: 0 },
      lateGrants: new LateGrants(client.runtime, concurrentRequestsMax),
    }));
    this.#stackBudget = shared.stackBudget;
    this.lateGrants = shared.lateGrants;
  }

  /** Fields of JSON that name the process, each after a comma. Empty with `identity: false`. */
  get processFields(): string {
    if (this.#processFields === undefined) {
      const process = processOf(this.#client);
      // The version is left out, because every lock would pay for its bytes.
      this.#processFields = process === undefined ? '' : `,${JSON.stringify(process, ['application', 'host', 'pid', 'user']).slice(1, -1)}`;
    }
    return this.#processFields;
  }

  /** Records a waiter whose keys are in the store, so that a successor in this client needs no watch and no request of its own. */
  addWaiter(waiter: Waiter): void {
    if (!waiter.kind.isBrief || waiter.keys.length > 1) return;
    if (this.#recentWaiters.push(waiter) > recentWaitersMax) this.#recentWaiters.shift();
  }

  /** Forgets a waiter whose release begins, so that it gets no successor from now on. */
  removeWaiter(waiter: Waiter): void {
    const at = this.#recentWaiters.indexOf(waiter);
    if (at >= 0) this.#recentWaiters.splice(at, 1);
  }

  /** Returns the waiter that has this key, if it is older than the given one and has no successor yet. */
  predecessorOf({ token }: Waiter, key: string): Waiter | undefined {
    const other = this.#recentWaiters.findLast((one) => one.key === key);
    return other !== undefined && other.token < token && other.successor === undefined ? other : undefined;
  }

  /** Counts a stack against the rate limit. Returns false if it exceeds the limit. */
  admitStack(): boolean {
    const budget = this.#stackBudget;
    const now = this.#client.runtime.monotonic();
    if (now - budget.since >= 1_000) {
      budget.since = now;
      budget.used = 0;
    }
    return ++budget.used <= stacksPerSecond;
  }
}
