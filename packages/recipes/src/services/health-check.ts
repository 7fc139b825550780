import type { Namespace } from '@conclave/sdk';
import { handedOut, pause, withoutLogin } from '@conclave/sdk/internal';
import { invalidArgument } from '../core/errors.ts';
import { failureWithin } from '../core/failure-reason.ts';
import { type BoundCheck, type CheckSettings, type HealthTiming, toCheckSettings } from '../core/health-checker.ts';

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
 * It follows no redirects. Pass a function if you need headers, another port or a private CA.
 * A function should end when its signal aborts: one that hangs counts as failed for ten intervals. Callers can read the message of
 * its error, from which only obvious secrets such as `password=…` are removed.
 */
export type HealthCheck = string | ((context: HealthContext) => unknown);

export interface HealthOptions extends HealthTiming {
  readonly check: HealthCheck;
}

export type HealthSettings = CheckSettings<HealthCheck>;

/** Time for all attempts of {@link lastingFailure}. It is below the 10 s of `verify`, so that a trial gets the reason of the check. */
const attemptsMs = 9_000;
/** Longest pause between two of these attempts, in which a bad value stays in use. */
const attemptPauseMs = 1_000;

/** @throws ConclaveError `invalid-argument` */
export function toHealthSettings(given: HealthCheck | HealthOptions): HealthSettings {
  const settings = toCheckSettings<HealthCheck>(given);
  const { check } = settings;
  // A rule would quote the text, and a URL may contain a password.
  if (typeof check !== 'function' && !(typeof check === 'string' && /^\/[!-~]*$/.test(check)))
    throw invalidArgument('a health check must be a function, or a path such as /healthz, without a host and encoded as in a URL');
  return settings;
}

/** @throws ConclaveError `invalid-argument` if the check is a path that cannot be requested at the address */
export function assertCheckable(settings: HealthSettings | undefined, address: string): void {
  if (typeof settings?.check !== 'string' || /^https?:$/.test(baseOf(address)?.protocol ?? '')) return;
  throw invalidArgument(
    `a health check by path needs an address of the form host:port, http://… or https://…, not ${withoutLogin(address)}: use a function`,
  );
}

/** Returns the check of the instance at an address. */
export function checkAt({ check }: HealthSettings, address: string): BoundCheck {
  return (signal) => callCheck(check, { address, signal });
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
  const subject = `the health check of the instance at ${withoutLogin(address)}`;
  for (let attempt = 1; !signal.aborted; attempt++) {
    const limits = { subject, timeLimitMs: Math.max(1, Math.min(timeLimitMs, leftMs())), signal };
    const failure = await failureWithin(client, (own) => callCheck(check, { address, signal: own }), limits);
    if (failure === null || attempt >= failureThreshold || leftMs() <= pauseMs) return failure;
    await pause(client, pauseMs, signal);
  }
  return null;
}

function callCheck(check: HealthCheck, context: HealthContext): unknown {
  return typeof check === 'string' ? request(check, context) : check(handedOut(context));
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
