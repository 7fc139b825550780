import type { Engine } from '../connection/engine.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { intervalMsOf, type Lease } from './lease.ts';
import { type RenewalListener, RenewalStream } from './renewal-stream.ts';

/**
 * Renews the leases that the server has refused, one at a time, on a stream of their own: each refusal ends the stream. etcd with
 * authentication refuses a lease that has keys which the user may not write.
 */
export class RefusedLeases {
  readonly #engine: Engine;
  readonly #onAnswer: RenewalListener['onAnswer'];
  /** In the order of their turns. */
  readonly #leases = new Map<bigint, Lease>();
  /** Set while there is such a lease. */
  #stream: RenewalStream | undefined;

  constructor(engine: Engine, onAnswer: RenewalListener['onAnswer']) {
    this.#engine = engine;
    this.#onAnswer = onAnswer;
  }

  add(lease: Lease, error: ConclaveError): void {
    lease.refusal = error;
    this.#leases.set(lease.id, lease);
    this.#stream ??= new RenewalStream(this.#engine, {
      onOpen: () => this.#renewNext(),
      onAnswer: (id, sentAt, ttlSeconds) => {
        this.#onAnswer(id, sentAt, ttlSeconds);
        this.#renewNext();
      },
      onRefusal: (id) => {
        const refused = this.#leases.get(id);
        if (refused !== undefined && this.#leases.delete(id)) this.#leases.set(id, refused);
      },
    });
    this.#stream.open();
  }

  delete(lease: Lease): void {
    lease.refusal = undefined;
    if (!this.#leases.delete(lease.id) || this.#leases.size > 0) return;
    this.#stream?.close();
    this.#stream = undefined;
  }

  /** Returns the stream if a renewal of the lease is unanswered on it. */
  awaiting(id: bigint): RenewalStream[] {
    return this.#stream?.askedAt(id) === undefined ? [] : [this.#stream];
  }

  #renewNext(): void {
    const [next] = this.#leases.values();
    if (next !== undefined) this.#stream?.ask(next.id, intervalMsOf(next));
  }
}
