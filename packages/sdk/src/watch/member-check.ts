import type { Endpoint } from '../connection/endpoint.ts';
import type { Engine } from '../connection/engine.ts';
import { batchMs, type Wait } from '../connection/pace.ts';

/** Number of reads that other members must answer, one after the other, while the member answers none. */
const witnessesMin = 3;
/** Least pause before each of them. A member that is silent for less than all pauses, as in a garbage collection, keeps its streams. */
const pauseMsMin = 200;

interface CheckOwner {
  /** Makes the check three times as patient, so that streams do not wander between members that are slow in turn. */
  readonly hasJustMoved: boolean;
  /** Whether the last periodic probe has waited for a batch. */
  readonly isBatched: boolean;
  /** Sends a linearizable read to one member. */
  read(member: Endpoint, mayBatch: boolean, done: (isAnswered: boolean) => void): void;
  onBehind(): void;
  onEnd(): void;
}

/**
 * Finds out whether a member is behind the others. It compares members instead of judging by time: an election, an overloaded store
 * and a busy client delay all answers alike.
 */
export class MemberCheck {
  readonly #balancer: Engine['balancer'];
  readonly #member: Endpoint;
  readonly #owner: CheckOwner;
  readonly #connectionNumber: number;
  #witnessesLeft: number;
  #isReading = false;
  #isClosed = false;
  #pause: Wait | undefined;

  constructor({ balancer }: Engine, member: Endpoint, owner: CheckOwner) {
    this.#balancer = balancer;
    this.#member = member;
    this.#owner = owner;
    this.#connectionNumber = member.connectionNumber;
    this.#witnessesLeft = owner.hasJustMoved ? 3 * witnessesMin : witnessesMin;
  }

  /** Begins a round: asks the member unless its answer is still due, and another member after a pause. */
  start(mayBatch = false): void {
    this.#pause = this.#balancer.pace.begin({
      leastMs: pauseMsMin + (mayBatch && this.#owner.isBatched ? batchMs : 0),
      onOverdue: () => this.#askWitness(),
    });
    if (this.#isReading) return;
    this.#isReading = true;
    this.#owner.read(this.#member, mayBatch, (isAnswered) => {
      this.#isReading = false;
      if (isAnswered || !this.#isConnected) this.close();
    });
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#balancer.pace.end(this.#pause);
    this.#owner.onEnd();
  }

  get #isConnected(): boolean {
    return this.#member.isConnectedAs(this.#connectionNumber);
  }

  #askWitness(): void {
    const witness = this.#balancer.pickHealthy([this.#member]);
    if (witness === undefined) {
      if (!this.#isReading) this.close();
      return;
    }
    this.#balancer.pace.end(this.#pause);
    this.#owner.read(witness, false, (isAnswered) => {
      if (this.#isClosed) return;
      if (!isAnswered || !this.#isConnected) this.close();
      else if (--this.#witnessesLeft > 0) this.start();
      else {
        this.close();
        this.#owner.onBehind();
      }
    });
  }
}
