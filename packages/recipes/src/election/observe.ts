import {
  type Feed,
  isConclaveError,
  type KeyValue,
  KnownOptions,
  type Namespace,
  prefix,
  type RequestOptions,
  withCaller,
} from '@conclave/sdk';
import { warnOfStray } from '../waitlist/holder.ts';
import { electionKind } from '../waitlist/kind.ts';
import { checked } from '../waitlist/scope.ts';

/** Current leader of an election, as seen by observers. */
export interface Leader {
  /** Proclaimed value as text. */
  readonly value: string;
  readonly valueBytes: Uint8Array;
  /** Fencing token of the leader. Changes with the leader, not with the proclaimed value. */
  readonly token: bigint;
  /** Key that holds the leadership. */
  readonly key: string;
}

const leaderOptions = new KnownOptions<RequestOptions>('leader', { deadlineMs: true, signal: true });

/**
 * Returns the current leader of the election `name`, or undefined if there is none.
 *
 * @throws ConclaveError `unavailable`, `deadline-exceeded`
 * @example
 * ```ts
 * console.log((await leader(client, 'scheduler'))?.value);
 * ```
 */
export async function leader(client: Namespace, name: string, options?: RequestOptions): Promise<Leader | undefined> {
  leaderOptions.warn(options);
  const { deadlineMs, signal } = options ?? {};
  const election = checked({ client, kind: electionKind, name });
  try {
    const { kvs } = await client.list(prefix(`${election.name}/`), { deadlineMs, signal, sort: { by: 'createRevision' }, limit: 1 });
    warnOfStray(election, kvs);
    return kvs[0] === undefined ? undefined : toLeader(kvs[0]);
  } catch (error) {
    throw withCaller(error);
  }
}

/**
 * Follows the leader of the election `name`. Emits the current leader, then each new leader and each new proclaimed value;
 * undefined means that there is no leader. Continues after lost connections and compactions, but may skip intermediate changes.
 * Completes when the client is closed.
 *
 * @throws ConclaveError `permission-denied`, `cancelled`, … as the error of the Observable or the loop
 * @example
 * ```ts
 * observe(client, 'scheduler').subscribe((leader) => console.log(leader?.value ?? 'no leader'));
 * ```
 */
export function observe(client: Namespace, name: string): Feed<Leader | undefined> {
  const election = checked({ client, kind: electionKind, name });
  return client.feed<Leader | undefined>((sink) => {
    const observation = new Observation(client, election.name, sink);
    void observation.start();
    return { cancel: () => observation.stop(), pause() {}, resume() {} };
  });
}

interface Sink {
  next(value: Leader | undefined): void;
  error(error: unknown): void;
  complete(): void;
}

/** All candidates of one election by key, kept up to date by a watch. */
class Observation {
  readonly #client: Namespace;
  readonly #name: string;
  readonly #sink: Sink;
  readonly #candidates = new Map<string, KeyValue>();
  readonly #controller = new AbortController();
  #isTelling = false;
  #told: KeyValue | 'nobody' | undefined;
  #stopWatching: (() => void) | undefined;

  constructor(client: Namespace, name: string, sink: Sink) {
    this.#client = client;
    this.#name = name;
    this.#sink = sink;
  }

  /** Lists the candidates and watches from the following revision, so that no change is missed. */
  async start(): Promise<void> {
    const { signal } = this.#controller;
    try {
      const target = prefix(`${this.#name}/`);
      const { kvs, revision } = await this.#client.list(target, { signal, deadlineMs: Number.POSITIVE_INFINITY });
      if (signal.aborted) return;
      this.#candidates.clear();
      for (const kv of kvs) this.#candidates.set(kv.key, kv);
      this.#tell();
      this.#watch(target, revision + 1n);
    } catch (error) {
      if (signal.aborted) return;
      // Ends without an error, as a watch does.
      if (isConclaveError(error, 'client-closed')) this.#sink.complete();
      else this.#sink.error(error);
    }
  }

  stop(): void {
    this.#controller.abort();
    this.#stopWatching?.();
  }

  #watch(target: ReturnType<typeof prefix>, startRevision: bigint): void {
    let revision = 0n;
    const subscription = this.#client.watch(target, { startRevision, endOnNewCluster: true }).subscribe({
      next: (event) => {
        // Reports only the result of a transaction that changes the leader more than once.
        if (event.revision !== revision) this.#tell();
        revision = event.revision;
        if (event.type === 'put') this.#candidates.set(event.key, event.kv);
        else this.#candidates.delete(event.key);
        this.#tellSoon();
      },
      error: (error: unknown) => {
        if (isConclaveError(error, 'compacted')) void this.start();
        else this.#sink.error(error);
      },
      complete: () => this.#sink.complete(),
    });
    this.#stopWatching = () => subscription.unsubscribe();
  }

  #tellSoon(): void {
    if (this.#isTelling) return;
    this.#isTelling = true;
    this.#client.runtime.endOfTurn(() => {
      this.#isTelling = false;
      this.#tell();
    });
  }

  #tell(): void {
    if (this.#controller.signal.aborted) return;
    let first: KeyValue | undefined;
    for (const kv of this.#candidates.values()) {
      if (first === undefined || kv.createRevision < first.createRevision) first = kv;
    }
    if (this.#told !== undefined && isSameLeader(this.#told, first ?? 'nobody')) return;
    this.#told = first ?? 'nobody';
    if (first !== undefined) warnOfStray({ client: this.#client, kind: electionKind, name: this.#name }, [first]);
    this.#sink.next(first === undefined ? undefined : toLeader(first));
  }
}

/** Compares the last write, because the same leader is read again after a compaction. */
function isSameLeader(told: KeyValue | 'nobody', now: KeyValue | 'nobody'): boolean {
  if (told === 'nobody' || now === 'nobody') return told === now;
  return told.key === now.key && told.modRevision === now.modRevision && told.value === now.value;
}

function toLeader(kv: KeyValue): Leader {
  const { key, value, valueBytes, createRevision: token } = kv;
  // Form for logs. Not enumerable, so the leader still compares as a plain object.
  return Object.defineProperty({ value, valueBytes, token, key }, 'toJSON', { value: () => ({ value, token: `${token}`, key }) });
}
