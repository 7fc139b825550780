import type { TxnResponse } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, isConclaveError, withOutcome } from '../errors/conclave-error.ts';
import { isRetryable } from '../errors/is-retryable.ts';
import type { LeaseNeed, SharedLease, SharedLeases } from '../lease/shared-leases.ts';
import { Backoff } from '../timing/backoff.ts';
import { pause } from '../timing/wait-until.ts';
import { type FirstRun, type OnceMarker, rootPath, unmarked } from './once-marker.ts';
import { OnceReplay } from './once-replay.ts';
import { sendTxn } from './send-txn.ts';

/** Parts of a client that the commit uses. */
interface OnceSource {
  readonly engine: Engine;
  readonly markers: SharedLeases;
}

/**
 * Commits a transaction that leaves a marker, see `OnceMarker`. Because the marker prevents a second execution, the transaction
 * is sent again for as long as its outcome is unknown.
 */
export class OnceCommit {
  readonly #source: OnceSource;
  readonly #marker: OnceMarker;
  readonly #need: LeaseNeed;
  readonly #limit: TimeLimit;
  /** Lease of the first attempt, used for all attempts: if it is gone, the marker may be gone as well. */
  #lease: SharedLease | undefined;
  /** Set when an earlier attempt may have been applied, or may still be. */
  #mayBeApplied = false;

  constructor(source: OnceSource, marker: OnceMarker, ttlSeconds: number, options: RequestOptions | undefined) {
    this.#source = source;
    this.#marker = marker;
    this.#need = { group: `${ttlSeconds}`, key: {}, ttlSeconds, sharingSeconds: ttlSeconds };
    // Nothing prevents a second execution once the marker has expired.
    this.#limit = new TimeLimit(source.engine, options, ttlSeconds * 1_000);
  }

  /** Returns the response of the first execution, whichever attempt caused it. */
  async run(): Promise<TxnResponse> {
    try {
      return await this.#source.markers.lend(this.#need.group, () => this.#untilAnswered());
    } catch (error) {
      if (!this.#mayBeApplied || !isConclaveError(error) || error.outcome === 'applied') throw error;
      throw withOutcome(error, 'unknown');
    }
  }

  async #untilAnswered(): Promise<TxnResponse> {
    const { engine, markers } = this.#source;
    const backoff = new Backoff(engine.runtime);
    for (let hasNewLease = false; ;) {
      try {
        return await this.#attempt();
      } catch (error) {
        if (!isConclaveError(error)) throw error;
        if (isConclaveError(error, 'lease-not-found') && !hasNewLease && !this.#mayBeApplied) {
          // The lease of the markers may have been revoked. If a lease of the transaction itself is missing, the next attempt
          // fails in the same way. No second attempt if an earlier one may have been applied: its marker went with the lease, so
          // the transaction could run twice.
          hasNewLease = true;
          this.#lease = undefined;
          markers.forget(this.#need.group);
          continue;
        }
        this.#mayBeApplied ||= error.outcome === 'unknown';
        if (error.outcome !== 'unknown' || !isRetryable(error)) throw error;
        const delayMs = backoff.next();
        if (delayMs >= this.#limit.remainingMs) throw error;
        await pause(engine, delayMs, this.#limit.signal);
      }
    }
  }

  async #attempt(): Promise<TxnResponse> {
    this.#limit.check();
    const { markers } = this.#source;
    this.#lease ??= await this.#limit.until(markers.join(this.#need) ?? markers.grant(this.#need));
    const lease = this.#lease;
    const response = await this.#send(lease);
    if (response.succeeded) {
      const first = response.responses[0]?.responseTxn;
      if (first !== undefined) return unmarked({ ...first, header: response.header });
    }
    const firstRun = this.#marker.firstRun(response);
    if (firstRun === undefined)
      throw new ConclaveError({ code: 'internal', message: 'the response does not match the transaction', outcome: 'unknown' });
    if (!this.#marker.isOf(firstRun)) throw mismatch(firstRun);
    try {
      const replay = new OnceReplay(this.#source.engine, firstRun, this.#limit.rest());
      return unmarked(await replay.response(this.#marker.marked(lease.id)));
    } catch (error) {
      throw isConclaveError(error) ? withOutcome(error, 'applied') : error;
    }
  }

  async #send(lease: SharedLease): Promise<TxnResponse> {
    // A slow request may go to a second member too. The answer may then come from the copy that found the marker.
    const onCopy = (): void => {
      lease.isUsed = true;
      this.#mayBeApplied = true;
    };
    try {
      const response = await sendTxn(this.#source.engine, this.#marker.request(lease.id), 'writes', { ...this.#limit.rest(), onCopy });
      lease.isUsed ||= response.succeeded;
      return response;
    } catch (error) {
      lease.isUsed ||= !isConclaveError(error) || error.outcome !== 'not-applied';
      throw error;
    }
  }
}

function mismatch({ revision, branches }: FirstRun): ConclaveError<'once-mismatch'> {
  return new ConclaveError({
    code: 'once-mismatch',
    message: `the id was already used for another transaction, at revision ${revision}`,
    outcome: 'not-applied',
    details: { succeeded: branches.get(rootPath) === true, revision: BigInt(revision) },
  });
}
