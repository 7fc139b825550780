import type { Timed, Wait } from './adaptive-timeout.ts';
import type { Balancer } from './balancer.ts';
import type { Endpoint } from './endpoint.ts';

/** The caller of a check, with its thresholds. A *reference* is another member, with which the checked one is compared. */
interface CheckOwner {
  /** Number of reads that other members must answer, one after the other, while the member answers none. */
  readonly referenceReads: number;
  /** Whether the check continues after a reference has failed to answer, as during an election. */
  readonly isPersistent: boolean;
  /** Returns the bounds of the pause before a reference is asked. */
  pause(isFirst: boolean): Pick<Timed, 'leastMs' | 'mostMs'>;
  /** Sends a linearizable read to the checked member or to a reference. */
  read(endpoint: Endpoint, isFirst: boolean, done: (isAnswered: boolean) => void): void;
  onBehind(reference: Endpoint): void;
  onEnd?(): void;
}

/**
 * Finds out whether a member is behind the others, and reports that to its endpoint. It compares members instead of judging by time:
 * an election, an overloaded store and a busy client delay all answers alike.
 */
export class MemberCheck {
  readonly #balancer: Balancer;
  readonly #member: Endpoint;
  readonly #owner: CheckOwner;
  readonly #connectionNumber: number;
  #referenceReadsLeft: number;
  #isReading = false;
  #isClosed = false;
  #pause: Wait | undefined;

  constructor(balancer: Balancer, member: Endpoint, owner: CheckOwner) {
    this.#balancer = balancer;
    this.#member = member;
    this.#owner = owner;
    this.#connectionNumber = member.connectionNumber;
    this.#referenceReadsLeft = owner.referenceReads;
  }

  start(): void {
    this.#askMember(true);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#balancer.adaptiveTimeout.end(this.#pause);
    this.#owner.onEnd?.();
  }

  get #isConnected(): boolean {
    return this.#member.isConnectedAs(this.#connectionNumber);
  }

  /** Begins a round: reads from the member, unless a read is still pending there, and from a reference after a pause. */
  #askMember(isFirst: boolean): void {
    this.#pause = this.#balancer.adaptiveTimeout.begin({ ...this.#owner.pause(isFirst), onOverdue: () => this.#askReference() });
    if (this.#isReading) return;
    this.#isReading = true;
    this.#owner.read(this.#member, isFirst, (isAnswered) => {
      this.#isReading = false;
      if (isAnswered || !this.#isConnected) this.close();
    });
  }

  #askReference(): void {
    this.#balancer.adaptiveTimeout.end(this.#pause);
    const reference = this.#balancer.pickHealthy([this.#member]);
    if (reference === undefined) {
      this.#continueIf(this.#isReading || this.#owner.isPersistent);
      return;
    }
    this.#owner.read(reference, false, (isAnswered) => {
      if (this.#isClosed) return;
      if (!isAnswered || !this.#isConnected || --this.#referenceReadsLeft > 0) {
        this.#continueIf(isAnswered || this.#owner.isPersistent);
        return;
      }
      this.close();
      this.#member.deprioritise(true);
      this.#owner.onBehind(reference);
    });
  }

  #continueIf(isUndecided: boolean): void {
    if (isUndecided && this.#isConnected) this.#askMember(false);
    else this.close();
  }
}
