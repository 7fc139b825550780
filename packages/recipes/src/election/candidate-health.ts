import type { Namespace } from '@conclave/sdk';
import { Overdue, onAbort, waitUntil, warnIfStuck } from '@conclave/sdk/internal';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { type CheckSettings, HealthChecker, type HealthTiming, toCheckSettings } from '../core/health-checker.ts';
import { controllerUnder, later } from '../core/time.ts';
import { electionKind } from '../waitlist/kind.ts';
import type { Leadership } from './leadership.ts';

/**
 * Check of a candidate or leader. It fails if it throws, or returns `false`, an error, or a response that is not 2xx. The signal
 * aborts at the time limit, and when `lead` ends.
 */
export type LeadHealthCheck = (context: { readonly signal: AbortSignal }) => unknown;

export interface LeadHealthOptions extends HealthTiming {
  readonly check: LeadHealthCheck;
}

/** Time for which an unhealthy leader waits for its body before it resigns. */
const graceMs = 5_000;

/** @throws ConclaveError `invalid-argument` */
export function toLeadHealth(given: LeadHealthCheck | LeadHealthOptions): CheckSettings<LeadHealthCheck> {
  const settings = toCheckSettings<LeadHealthCheck>(given);
  if (typeof settings.check !== 'function')
    throw invalidArgument('the health check of lead must be a function, or an object with a function as `check`');
  return settings;
}

/** Keeps a process out of an election while its health check does not pass. */
export class CandidateHealth {
  readonly #client: Namespace;
  readonly #election: string;
  readonly #checker: HealthChecker;
  readonly #absence: Overdue;
  /** Aborted when the check stops passing, and replaced when it passes again. */
  #passing = new AbortController();
  #wake: (() => void) | undefined;

  constructor(client: Namespace, election: string, settings: CheckSettings<LeadHealthCheck>) {
    const { check } = settings;
    this.#client = client;
    this.#election = election;
    this.#passing.abort();
    this.#absence = new Overdue(client.runtime, () => this.#warn('has not campaigned for 30 s or more'));
    this.#absence.set(true);
    this.#checker = new HealthChecker(client.runtime, settings, () => this.#onChange());
    this.#checker.start((signal) => check({ signal }));
  }

  /** Waits until the check passes, and then campaigns. Resolves with undefined if the check stops passing first, or after `close`. */
  async campaign(signal: AbortSignal, elect: (signal: AbortSignal) => Promise<Leadership>): Promise<Leadership | undefined> {
    if (this.#passing.signal.aborted) await this.#untilPassing(signal);
    const passing = this.#passing.signal;
    if (passing.aborted) return undefined;
    const campaigning = controllerUnder(signal);
    const stopListening = onAbort(passing, campaigning.abort);
    try {
      const leadership = await elect(campaigning.signal);
      if (!passing.aborted) return leadership;
      await leadership[Symbol.asyncDispose]();
    } catch (error) {
      // Ignores the error if the failing check has cancelled the campaign. A lasting error comes again in the next campaign.
      if (!passing.aborted) throw error;
    } finally {
      stopListening();
      campaigning.release();
    }
    return undefined;
  }

  /** Waits for the body of a term. Once the check fails, stops the body, and waits no longer than `graceMs`. */
  async supervise(leadership: Leadership, body: Promise<unknown>): Promise<void> {
    const { runtime } = this.#client;
    const { signal } = this.#passing;
    let cancel: (() => void) | undefined;
    const isHung = await new Promise<boolean>((resolve, reject) => {
      const stop = (): void => {
        const message = `leading ${this.#election} ends, because the health check fails: ${this.#checker.health.reason}`;
        if (leadership.isHeld) this.#warn('gives up the leadership');
        leadership.stop(recipeError(electionKind.lost, message, undefined, 'unknown'));
        cancel = later(runtime, graceMs, () => resolve(true));
      };
      if (signal.aborted) stop();
      else cancel = onAbort(signal, stop);
      body.then(() => resolve(false), reject);
    }).finally(() => cancel?.());
    if (!isHung) return;
    leadership.unwatchBody();
    leadership.abandonBody();
    const effect = 'and may run beside that of the next leader';
    const endWarning = warnIfStuck(runtime, `the body of the election "${this.#election}"`, { effect });
    body.then(endWarning, endWarning);
  }

  close(): void {
    this.#checker.stop();
    this.#absence.set(false);
    this.#wake?.();
  }

  #untilPassing(signal: AbortSignal): Promise<void> {
    const start = (resolve: () => void): (() => void) => {
      this.#wake = resolve;
      // Keeps the process alive, as the lease of a candidate would.
      return later(this.#client.runtime, Number.POSITIVE_INFINITY, resolve);
    };
    return waitUntil<void>(this.#client, { signal }, start, () => undefined);
  }

  #onChange(): void {
    const isPassing = this.#checker.health.state === 'passing';
    this.#absence.set(!isPassing);
    if (isPassing) {
      this.#passing = new AbortController();
      this.#wake?.();
    } else this.#passing.abort();
  }

  #warn(predicate: string): void {
    const election = this.#election;
    this.#client.runtime.log.warn(
      { code: 'CONCLAVE_LEADER_UNHEALTHY', err: this.#checker.health.reason ?? undefined, election },
      `this process ${predicate} in the election "${election}", because its health check does not pass: remove the cause, or correct the check`,
    );
  }
}
