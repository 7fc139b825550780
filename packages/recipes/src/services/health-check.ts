import type { Namespace } from '@conclave/sdk';
import { invalidArgument } from '../core/errors.ts';
import { failureOf, failureWithin } from '../core/failure-reason.ts';
import { anything, OptionTable, rule, shared } from '../core/options.ts';
import { later, pause } from '../core/time.ts';
import { withoutLogin } from './address.ts';
import type { Health } from './records.ts';

/** Argument of a function that checks the health of an instance. */
export interface HealthContext {
  /** Address under which the instance is registered. */
  readonly address: string;
  /** Aborted at the time limit, and when the instance leaves. */
  readonly signal: AbortSignal;
}

/**
 * Check of an instance. A function fails if it throws, or returns `false`, an error, or a response whose `ok` is false or whose
 * `statusCode` is not 2xx.
 * A path such as `/healthz` is requested at the address of the instance, and fails unless the status is 2xx.
 */
export type HealthCheck = string | ((context: HealthContext) => unknown);

export interface HealthOptions {
  readonly check: HealthCheck;
  /** Pause between two checks, in milliseconds. Default: 5000. */
  readonly intervalMs?: number | undefined;
  /** Time after which a check has failed, in milliseconds. Default: 2000. */
  readonly timeLimitMs?: number | undefined;
  /** Number of failures in a row that set the instance `down`. Default: 3. */
  readonly failureThreshold?: number | undefined;
  /** Number of passes in a row that set the instance `up`, also at its start. Default: 1. */
  readonly successThreshold?: number | undefined;
}

export type HealthSettings = { readonly [Name in keyof HealthOptions]-?: Exclude<HealthOptions[Name], undefined> };

const aThreshold = rule('an integer above 0', (value) => Number.isInteger(value) && (value as number) > 0);

const healthTable = OptionTable.nested<HealthOptions>('health', {
  check: anything,
  intervalMs: rule('a finite number above 0', (value) => Number.isFinite(value) && (value as number) > 0),
  timeLimitMs: shared.timeLimitMs,
  failureThreshold: aThreshold,
  successThreshold: aThreshold,
});

/** Shortest time between two changes of the reason alone. Each change is a write that all callers receive. */
const reasonMs = 30_000;
/** Number of intervals for which a check that ignores its signal holds back the next one. Doubles while the checks hang. */
const hungIntervals = 10;
/** Time for all attempts of {@link lastingFailure}. It is below the 10 s of `verify`, so that a trial gets the reason of the check. */
const attemptsMs = 9_000;
/** Longest pause between two of these attempts, in which a bad value stays in use. */
const attemptPauseMs = 1_000;

/** @throws ConclaveError `invalid-argument` */
export function toHealthSettings(given: HealthCheck | HealthOptions): HealthSettings {
  const options = healthTable.check(typeof given === 'object' ? given : { check: given });
  const { check, intervalMs = 5_000, timeLimitMs = 2_000, failureThreshold = 3, successThreshold = 1 } = options;
  // A rule would quote the text, and a URL may contain a password.
  if (typeof check !== 'function' && !(typeof check === 'string' && /^\/[!-~]*$/.test(check)))
    throw invalidArgument('a health check must be a function, or a path such as /healthz, without a host and encoded as in a URL');
  return { check, intervalMs, timeLimitMs, failureThreshold, successThreshold };
}

/** @throws ConclaveError `invalid-argument` if the check is a path that cannot be requested at the address */
export function assertCheckable(settings: HealthSettings | undefined, address: string): void {
  if (typeof settings?.check !== 'string' || /^https?:$/.test(baseOf(address)?.protocol ?? '')) return;
  throw invalidArgument(
    `a health check by path needs an address of the form host:port, http://… or https://…, not ${withoutLogin(address)}: use a function`,
  );
}

/** Runs the check of one instance, one at a time, and turns its results into a verdict. */
export class HealthChecker {
  readonly #runtime: Namespace['runtime'];
  readonly #settings: HealthSettings;
  readonly #onChange: () => void;
  #health: Health;
  #changedAt = Number.NEGATIVE_INFINITY;
  #address = '';
  /** Number of equal results in a row: positive for passes, negative for failures. */
  #streak = 0;
  /** Check that has not ended, with the number of intervals for which it still holds back the next one. */
  #running: { readonly controller: AbortController; intervalsLeft: number } | undefined;
  #intervalsToWait = hungIntervals;
  /** Cancels the pause or the time limit. */
  #cancel: (() => void) | undefined;

  constructor(runtime: Namespace['runtime'], settings: HealthSettings, onChange: () => void) {
    this.#runtime = runtime;
    this.#settings = settings;
    this.#onChange = onChange;
    this.#health = this.#healthNow('pending', null);
  }

  get health(): Health {
    return this.#health;
  }

  /** Forgets earlier results, and checks an address from the next turn of the event loop on. */
  start(address: string): void {
    this.stop();
    this.#address = address;
    this.#streak = 0;
    this.#changedAt = Number.NEGATIVE_INFINITY;
    this.#health = this.#healthNow('pending', null);
    this.#after(0, () => this.#check());
  }

  stop(): void {
    this.#cancel?.();
    this.#running?.controller.abort();
    this.#running = undefined;
  }

  #check(): void {
    const { check, timeLimitMs } = this.#settings;
    const late = `it did not end within ${timeLimitMs} ms`;
    if (this.#running !== undefined) {
      if (--this.#running.intervalsLeft > 0) {
        this.#recordResult(late);
        return;
      }
      // The check may never end, and the instance must be able to recover.
      this.#intervalsToWait *= 2;
    }
    const running = { controller: new AbortController(), intervalsLeft: this.#intervalsToWait };
    const { signal } = running.controller;
    this.#running = running;
    this.#after(timeLimitMs, () => {
      this.#recordResult(late);
      running.controller.abort(new DOMException(`the health check did not end within ${timeLimitMs} ms`, 'TimeoutError'));
    });
    const address = this.#address;
    void failureOf(this.#runtime.log, subjectOf(address), () => callCheck(check, { address, signal })).then((failure) => {
      if (this.#running !== running) return;
      this.#running = undefined;
      this.#intervalsToWait = hungIntervals;
      if (!signal.aborted) this.#recordResult(failure);
    });
  }

  /** Counts the result of a check, and schedules the next check. */
  #recordResult(failure: string | null): void {
    const { intervalMs, failureThreshold, successThreshold } = this.#settings;
    this.#after(intervalMs, () => this.#check());
    this.#streak = failure === null ? Math.max(0, this.#streak) + 1 : Math.min(0, this.#streak) - 1;
    const before = this.#health;
    const now = this.#runtime.monotonic();
    const state = this.#streak >= successThreshold ? 'passing' : -this.#streak >= failureThreshold ? 'failing' : before.state;
    const hasNewReason = state !== 'passing' && failure !== null && failure !== before.reason && now - this.#changedAt >= reasonMs;
    if (state === before.state && !hasNewReason) return;
    this.#health = state === before.state ? { ...before, reason: failure } : this.#healthNow(state, failure);
    this.#changedAt = now;
    this.#onChange();
  }

  #healthNow(state: Health['state'], reason: string | null): Health {
    return { state, reason, since: new Date(this.#runtime.wall()).toISOString() };
  }

  #after(delayMs: number, callback: () => void): void {
    this.#cancel?.();
    this.#cancel = later(this.#runtime, delayMs, callback, { background: true });
  }
}

/**
 * Runs a check now, and again until it passes. Resolves with the last reason once it has failed `failureThreshold` times in a row or
 * for 9 s. Otherwise resolves with null, also if the signal is aborted.
 */
export async function lastingFailure(
  client: Namespace,
  { check, intervalMs, timeLimitMs, failureThreshold }: HealthSettings,
  { address, signal }: HealthContext,
): Promise<string | null> {
  const { runtime } = client;
  const due = runtime.monotonic() + attemptsMs;
  const leftMs = (): number => Math.floor(due - runtime.monotonic());
  const pauseMs = Math.ceil(Math.min(intervalMs, attemptPauseMs, attemptsMs / failureThreshold));
  for (let attempt = 1; !signal.aborted; attempt++) {
    const limits = { subject: subjectOf(address), timeLimitMs: Math.max(1, Math.min(timeLimitMs, leftMs())), signal };
    const failure = await failureWithin(client, (own) => callCheck(check, { address, signal: own }), limits);
    if (failure === null || attempt >= failureThreshold || leftMs() <= pauseMs) return failure;
    await pause(client, pauseMs, signal);
  }
  return null;
}

function subjectOf(address: string): string {
  return `the health check of the instance at ${withoutLogin(address)}`;
}

function callCheck(check: HealthCheck, context: HealthContext): unknown {
  return typeof check === 'string' ? request(check, context) : check(context);
}

/** Uses a new connection each time, as a new caller would. Not `fetch`, whose dispatcher may lead to a proxy or another instance. */
async function request(path: string, { address, signal }: HealthContext): Promise<Pick<Response, 'ok' | 'status'>> {
  const base = baseOf(address) as URL;
  const { get } = await (base.protocol === 'https:' ? import('node:https') : import('node:http'));
  return await new Promise((resolve, reject) => {
    get(base, { path: base.pathname.replace(/\/+$/, '') + path, agent: false, signal }, (response) => {
      const { statusCode: status = 0 } = response;
      resolve({ ok: status >= 200 && status < 300, status });
      response.destroy();
    }).on('error', reject);
  });
}

function baseOf(address: string): URL | undefined {
  const text = address.includes('://') || address.startsWith('unix:') ? address : `http://${address}`;
  return URL.canParse(text) ? new URL(text) : undefined;
}
