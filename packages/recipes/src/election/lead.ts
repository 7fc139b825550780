import { once } from 'node:events';
import { type Eventual, isConclaveError, isRetryable, type Lease, type Namespace } from '@conclave/sdk';
import { onAbort, pause, resultOf, retry } from '@conclave/sdk/internal';
import { assertClient, optionsAndBody, toName } from '../core/arguments.ts';
import { beforeClose, beforeDrained } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { aFunction, anything, OptionTable } from '../core/options.ts';
import { Presence, presenceKeysOf, waitBriefly } from '../core/presence/presence.ts';
import { controllerUnder } from '../core/time.ts';
import { tryRules } from '../waitlist/contend-options.ts';
import { electionKind } from '../waitlist/kind.ts';
import { CandidateHealth, type LeadHealthCheck, type LeadHealthOptions, toLeadHealth } from './candidate-health.ts';
import { leadTag } from './candidate-keys.ts';
import { type CampaignOptions, campaign, elect, type Leadership } from './leadership.ts';

export interface LeadOptions extends Omit<CampaignOptions, 'timeoutMs' | 'lease'> {
  /**
   * Check that must pass for this process to campaign. If a leader fails it, `leadership.signal` aborts, and the process resigns when
   * its body has ended, or after 5 s. Not run with `fixed`. Default: none.
   */
  readonly health?: LeadHealthCheck | LeadHealthOptions | undefined;
  /**
   * Called with an error of the body or of a campaign, after the process has resigned. It campaigns again 5 s later, unless this
   * function throws. Default: a warning for an error of the body. If a campaign is refused, or with `fixed`, `lead` rejects.
   */
  readonly onError?: ((error: unknown) => unknown) | undefined;
}

const { lease: _, ...leadRules } = tryRules;
const leadOptions = new OptionTable<LeadOptions>('lead', { ...leadRules, value: anything, health: anything, onError: aFunction });

/** A body that returns within this time has probably only started its work. */
const immediateMs = 250;
/** Number of such terms in a row that causes a warning. */
const immediateTermsMax = 5;
/** Pause after an error, in which another process can take over. */
const campaignAgainMs = 5_000;

/** Calls of `lead` that have rejected without recording a stop, by election. A retry reuses their `Presence`, so that none pile up. */
const failedCalls = new WeakMap<Namespace, Map<string, { readonly presence: Presence; release(): void }>>();

/** Work that runs while this process leads. */
export type LeadBody = (leadership: Leadership) => Eventual<void, unknown>;

/**
 * Runs `body` whenever this process leads the election `name`. Campaigns again when `body` has ended. Resolves after `signal` is
 * aborted, or the client drains or is closed.
 *
 * `leadership.signal` aborts when the leadership is lost, `signal` is aborted or the client drains; `body` should then end soon. The next leader can
 * start only after `body` has ended, however long that takes, or when the lease has ended or the check
 * `health` fails. If `body` throws, `lead` resigns, warns or calls `onError`, and campaigns again after 5 s.
 * An error after the loss of the leadership only causes a warning.
 *
 * With `fixed: true` the body runs once. With `fixed: 'taken'` it does not run, and the call resolves when `signal` is aborted, or
 * at once without one.
 *
 * @throws the error of `onError`, or with `fixed` that of the body; ConclaveError for a campaign that a retry cannot help
 * (`permission-denied`, `invalid-argument`, …)
 * @example
 * ```ts
 * await lead(client, 'scheduler', async (leadership) => {
 *   await runScheduler(leadership.signal);
 * }, { signal: shutdown.signal });
 * ```
 */
export function lead(client: Namespace | undefined, name: string, options: LeadOptions | undefined, body: LeadBody): Promise<void>;
export function lead(client: Namespace | undefined, name: string, body: LeadBody, options?: LeadOptions): Promise<void>;
export async function lead(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (LeadBody | LeadOptions | undefined)[]
): Promise<void> {
  const { options: all, body } = optionsAndBody<LeadOptions, LeadBody>(leadOptions, given);
  if (body === undefined) throw invalidArgument('lead needs a function to run while this process leads');
  const { health: check, onError: handler, ...options } = all;
  const onError = handler && (async (error: unknown) => void (await resultOf(await handler(error), () => [client?.context.closed])));
  const healthSettings = check === undefined ? undefined : toLeadHealth(check);
  const { signal: outer } = options;
  if (options.fixed) {
    if (options.fixed === true && outer?.aborted !== true)
      await term(await campaign(undefined, name, options), body, { signal: outer }).catch(onError);
    else if (outer?.aborted === false) await once(outer, 'abort');
    return;
  }
  assertClient(client);
  const election = toName(name, electionKind.subject);
  const failed = failedCalls.getOrInsert(client, new Map());
  const presence: Presence = failed.get(election)?.presence ?? new Presence(client, presenceKeysOf('election', election), { tag: leadTag });
  failed.get(election)?.release();
  let recordedStop: Promise<void> | undefined;
  /** Set from an error until the process goes on as a candidate. */
  let hasFailed = false;
  const recordStop = async (): Promise<void> => {
    // A program that ends with an error closes its client too, so only the signal shows that the work is no longer wanted.
    if (!hasFailed || signal.aborted) recordedStop ??= waitBriefly(client, presence.stop());
    await recordedStop;
  };
  const onEntered = (lease: Lease): undefined => void presence.use(lease);
  presence.start();
  const stopping = controllerUnder(outer);
  const { signal } = stopping;
  const letDrain = beforeDrained(client, `the leader's work for ${name}`, stopping.abort);
  const health = healthSettings && new CandidateHealth(client, name, healthSettings);
  let isClosing = false;
  let pausing: ReturnType<typeof controllerUnder> | undefined;
  const letClose = beforeClose(client, () => {
    isClosing = true;
    health?.close();
    pausing?.abort();
    void recordStop().then(() => release());
  });
  const isStopped = (): boolean => isClosing || signal.aborted;
  const mayRetry = (error: unknown): boolean => {
    if (isStopped() || !isRetryable(error, electionKind.lost)) return false;
    client.runtime.log.warn({ err: error, election: name }, 'a campaign failed; campaigning again');
    return true;
  };
  const { checkedBody, pauseMsOf } = limitingReturns(client, body);
  const rest = async (delayMs: number): Promise<void> => {
    pausing = controllerUnder(signal);
    if (!isStopped()) await pause(client, delayMs, pausing.signal);
    pausing.release();
  };
  const stand = (until: AbortSignal): Promise<Leadership> =>
    retry(
      client,
      { signal: until },
      () => elect({ client, name, onEntered, outwaitsStray: true }, { ...options, signal: until }),
      mayRetry,
    );
  const warn = (err: unknown): void =>
    client.runtime.log.error(
      { code: 'CONCLAVE_LEADER_FAILED', err, election },
      `leading "${election}" has failed, and this process campaigns again in 5 s`,
    );
  const isSessionClosed = (): boolean => options.session?.state?.state === 'closed';
  const release = (): void => {
    if (failed.get(election)?.release === release) failed.delete(election);
    stopping.release();
    letClose();
  };
  try {
    while (!isStopped()) {
      let leadership: Leadership | undefined;
      try {
        leadership = await (health === undefined ? stand(signal) : health.campaign(signal, stand));
        if (leadership !== undefined) await term(leadership, checkedBody, { signal, client, health });
        if (pauseMsOf() > 0) await rest(pauseMsOf());
      } catch (error) {
        // Errors of the body are not inspected, because they may come from other calls or other elections.
        if (leadership === undefined) {
          if (isStopped() && isRetryable(error, 'cancelled', 'client-closed', electionKind.lost)) return;
          if (isSessionClosed() || isConclaveError(error, 'client-closed') || isConclaveError(error, 'invalid-argument')) throw error;
          if (onError === undefined) throw error;
        }
        hasFailed = true;
        if (onError === undefined) warn(error);
        else await onError(error);
        if (isClosing) return;
        hasFailed = false;
        await rest(campaignAgainMs);
      }
    }
  } finally {
    health?.close();
    if (isStopped() || isSessionClosed()) await recordStop().then(release);
    else {
      hasFailed = true;
      failed.set(election, { presence, release });
      onAbort(signal, () => {
        if (failed.get(election)?.release === release) failed.delete(election);
        void recordStop().then(release);
      });
    }
    letDrain();
  }
}

/** Wraps a body, and warns once if it keeps returning immediately. From then on, `pauseMsOf` keeps its starts apart. */
function limitingReturns({ runtime }: Namespace, body: LeadBody): { readonly checkedBody: LeadBody; pauseMsOf(this: void): number } {
  let immediateTerms = 0;
  let startedAt = 0;
  const checkedBody: LeadBody = async (leadership) => {
    startedAt = runtime.monotonic();
    await leadership.resultOf(body(leadership));
    if (immediateTerms === immediateTermsMax) return;
    immediateTerms = leadership.isHeld && runtime.monotonic() - startedAt < immediateMs ? immediateTerms + 1 : 0;
    if (immediateTerms === immediateTermsMax) {
      const { name: election } = leadership;
      const message = `the body of the election "${election}" keeps returning at once, which ends the leadership, so it is started again and again: to keep leading, let it wait until leadership.signal aborts`;
      runtime.log.warn({ code: 'CONCLAVE_LEADER_RETURNED', election }, message);
    }
  };
  return { checkedBody, pauseMsOf: () => (immediateTerms === immediateTermsMax ? startedAt + immediateMs - runtime.monotonic() : 0) };
}

interface TermOptions {
  readonly signal: AbortSignal | undefined;
  readonly client?: Namespace;
  readonly health?: CandidateHealth | undefined;
}

/** Runs the body for one term, and resigns when it has ended or its health check has given it up. */
async function term(leadership: Leadership, body: LeadBody, { signal, client, health }: TermOptions): Promise<void> {
  const stop = (): void => leadership.stop(recipeError('cancelled', `leading ${leadership.name} was cancelled`, signal?.reason, 'unknown'));
  // The signal may have been aborted during the campaign.
  const stopListening = signal?.aborted === true ? stop() : signal && onAbort(signal, stop);
  const ended = leadership
    .runBody(() => body(leadership))
    .catch((error: unknown) => {
      // A body that was told to stop may end with any error.
      if (leadership.isHeld) throw error;
      if (isCausedBy(error, leadership.signal)) return;
      const { name: election } = leadership;
      const message = `the body of the election "${election}" failed after its leadership had ended`;
      client?.runtime.log.warn({ code: 'CONCLAVE_LEADER_FAILED', err: error, election }, message);
    });
  try {
    await (health === undefined ? ended : health.supervise(leadership, ended));
  } finally {
    stopListening?.();
    await leadership[Symbol.asyncDispose]();
  }
}

/** Returns whether `error` is how a body reports that `signal` was aborted, or that the client has closed. */
function isCausedBy(error: unknown, signal: AbortSignal): boolean {
  const { name, cause } = Object(error) as Partial<Error>;
  return error === signal.reason || cause === signal.reason || name === 'AbortError' || isConclaveError(error, 'client-closed');
}
