import type { LeaseKeepAliveRequest, LeaseKeepAliveResponse } from '@conclave/protocol';
import { crowdedStreams } from '../mvcc/watch/catch-up.ts';
import { headerNow } from './header.ts';
import type { ServedMember } from './member.ts';
import type { ServedStream } from './route.ts';

/** A keep-alive request in progress. */
interface Renewal {
  /** Undefined if the call is denied or the renewal has failed, which ends the stream. */
  id: bigint | undefined;
  /** Sends the reply. Set once the renewal has succeeded or failed. */
  settle: (() => void) | undefined;
}

/** Maximum of renewals in progress on a stream. At this number, the server stops reading from it. */
const maxInFlight = 1000;
/** Time for which a renewal may hold up the replies for other leases, for example while its own lease is being revoked. */
const overtakeMs = 250;

/** Time for which a crowded member gathers renewals. */
const gatherMs = 200;

/**
 * Serves the streams of renewals. Replies to each request, in order unless one has to wait. Renewals that reach the leader
 * together share a round of heartbeats, which is most of their cost. So those of a large fleet are gathered for a moment.
 */
export class KeepAlives {
  readonly #member: ServedMember;
  #streams = 0;
  /** Resolves when the renewals that are being gathered may go on. */
  #gathered: Promise<void> | undefined;
  /** The last of those renewals, and its connection. */
  #latest: { readonly peer: string; readonly renewed: Promise<number> } | undefined;

  constructor(member: ServedMember) {
    this.#member = member;
  }

  serve(stream: ServedStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>): void {
    this.#streams++;
    stream.onClosed(() => this.#streams--);
    new KeepAliveCall(this.#member, stream, (id) => this.#renew(id, stream.peer));
  }

  /**
   * Sends a reply together with the reply to a lease renewal that came in the same packet, and otherwise at once. A packet costs several
   * times as much as a message in it.
   */
  replyWithRenewal(peer: string, reply: () => void): void {
    if (this.#streams < crowdedStreams) {
      reply();
      return;
    }
    // Waits until the rest of the packet has been handled, because the renewal may follow the request that `reply` answers.
    void Promise.resolve().then(() => {
      if (this.#latest?.peer === peer) this.#latest.renewed.then(reply, reply);
      else reply();
    });
  }

  #renew(id: bigint, peer: string): Promise<number> {
    const { replica } = this.#member;
    const renewed = this.nextBatch()?.then(() => replica.renewLease(id));
    if (renewed === undefined) return replica.renewLease(id);
    this.#latest = { peer, renewed };
    return renewed;
  }

  /** Resolves when the next batch of renewals goes to the leader. Undefined if there are too few clients for batches. */
  nextBatch(): Promise<void> | undefined {
    if (this.#streams < crowdedStreams) return undefined;
    this.#gathered ??= new Promise((resolve) => {
      this.#member.runtime.timer(gatherMs, () => {
        this.#gathered = undefined;
        this.#latest = undefined;
        resolve();
      });
    });
    return this.#gathered;
  }
}

class KeepAliveCall {
  readonly #member: ServedMember;
  readonly #stream: ServedStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>;
  readonly #renewLease: (id: bigint) => Promise<number>;
  #renewals: Renewal[] = [];
  #isOvertakingDue = false;
  #isHalfClosed = false;
  #isFull = false;

  constructor(
    member: ServedMember,
    stream: ServedStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>,
    renewLease: (id: bigint) => Promise<number>,
  ) {
    this.#member = member;
    this.#stream = stream;
    this.#renewLease = renewLease;
    stream.onMessage((request) => this.#renew(request));
    // Fails after the replies to earlier requests, so that the client can tell which lease was refused.
    stream.onDenied((error) => {
      this.#renewals.push({ id: undefined, settle: () => stream.fail(error) });
      this.#settle();
    });
    stream.onDrain(() => {
      this.#isFull = false;
      this.#regulate();
    });
    stream.onHalfClose(() => {
      this.#isHalfClosed = true;
      this.#settle();
    });
  }

  #renew({ id }: LeaseKeepAliveRequest): void {
    // Created before the renewal: the reply must not claim that the lease lived at a later revision.
    const header = headerNow(this.#member);
    const renewal: Renewal = { id, settle: undefined };
    this.#renewals.push(renewal);
    this.#regulate();
    this.#renewLease(id).then(
      (ttl) => {
        renewal.settle = () => this.#reply({ header, id, ttl });
        this.#settle();
      },
      (error: unknown) => {
        renewal.id = undefined;
        renewal.settle = () => this.#stream.fail(error);
        this.#settle();
      },
    );
  }

  #reply(response: LeaseKeepAliveResponse): void {
    if (!this.#stream.write(response)) this.#isFull = true;
  }

  /** Sends the replies that are ready, except behind a failure or behind another for the same lease. */
  #overtake(): void {
    const waiting = new Set<bigint | undefined>();
    this.#renewals = this.#renewals.filter(({ id, settle }) => {
      if (id === undefined || settle === undefined || waiting.has(id) || waiting.has(undefined)) return waiting.add(id);
      if (this.#stream.isOpen) settle();
      return false;
    });
    if (this.#stream.isOpen) this.#regulate();
  }

  /** Lets later replies overtake the first renewal if it is still waiting after `overtakeMs`. */
  #watch(first: Renewal): void {
    this.#isOvertakingDue = true;
    const check = (): void => {
      this.#isOvertakingDue = false;
      if (this.#renewals[0] === first) this.#overtake();
      else this.#settle();
    };
    this.#member.runtime.timer(overtakeMs, check, { background: true });
  }

  #settle(): void {
    let done = 0;
    while (this.#stream.isOpen && this.#renewals[done]?.settle !== undefined) this.#renewals[done++]!.settle?.();
    this.#renewals.splice(0, done);
    if (!this.#stream.isOpen) return;
    if (done === 0 && !this.#isOvertakingDue && this.#renewals.some(({ settle }) => settle !== undefined)) this.#watch(this.#renewals[0]!);
    if (this.#isHalfClosed && this.#renewals.length === 0) this.#stream.end();
    else this.#regulate();
  }

  #regulate(): void {
    if (this.#isFull || this.#renewals.length >= maxInFlight) this.#stream.pause();
    else this.#stream.resume();
  }
}
