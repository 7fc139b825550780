/** Shared by the trials of settings and the staged rollouts of flags: the options, the soak, and the object that shows the progress. */

import type { Feed, Namespace } from '@conclave/sdk';
import { handedOut, type LiveValue, pause } from '@conclave/sdk/internal';
import { invalidArgument } from '../../core/errors.ts';
import { failureWithin } from '../../core/failure-reason.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { Lifetime } from '../../core/lifetime.ts';
import type { ChangeOptions } from '../../core/operator.ts';
import { aFunction, type CallOptions, type Rules, required, rule } from '../../core/options.ts';

/** Argument of the option `check`. */
export interface StageContext {
  /** Number of the stage, from 1. */
  readonly stage: number;
  /** Aborted at the time limit, and when the run ends. */
  readonly signal: AbortSignal;
}

/** Options of a change in stages. `timeoutMs` limits its start, and `signal` also ends it later. */
export interface StageOptions extends ChangeOptions {
  /** Up to 20 rising stages. Each is a percentage such as `'25%'`, or for settings also a number of processes. */
  readonly stages: readonly (number | string)[];
  /** Time for which each stage must go well, in milliseconds, up to a day. Default: 60,000. */
  readonly soakMs?: number | undefined;
  /**
   * Called every 10 s during a soak, and once after it. It fails the stage if it takes more than 5 minutes, throws, or returns
   * `false`, an error, or a response whose `ok` is false. Default: none.
   */
  readonly check?: ((context: StageContext) => unknown) | undefined;
}

/**
 * - `running`: the stages go on.
 * - `completed`: the change has reached everybody.
 * - `failed`: a stage has failed.
 * - `aborted`: a person has ended it.
 * - `superseded`: another change of the same thing has ended it.
 * - `interrupted`: the process that runs it has lost the store, or is closing.
 * - `unknown`: the store did not answer the last write, which may have been made.
 */
export type StagedOutcome = 'running' | 'completed' | 'failed' | 'aborted' | 'superseded' | 'interrupted' | 'unknown';

/** Progress of a change in stages. */
export interface StagedState {
  readonly outcome: StagedOutcome;
  /** Stages as text, such as `1` and `25%`. */
  readonly stages: readonly string[];
  /** Number of the current or last stage, from 1. */
  readonly stage: number;
  /** Step within the stage. */
  readonly phase: 'applying' | 'soaking' | 'checking' | 'ended';
  readonly soakMs: number;
  /** Sentence that says how it has ended, and which value applies. Null while it runs. */
  readonly message: string | null;
  /** Revision of the latest change that it has made; `0` if there is none. */
  readonly revision: string;
  /** False while the store does not answer. */
  readonly isSynced: boolean;
  /** Has the message of an outcome other than `completed`, with that outcome as its code. */
  readonly issues: readonly { readonly code: StagedOutcome; readonly message: string }[];
}

/** Stage that has been checked. */
export interface Stage {
  readonly text: string;
  readonly amount: number;
  readonly isShare: boolean;
}

/** End of a run. */
export interface Verdict {
  readonly outcome: Exclude<StagedOutcome, 'running'>;
  readonly message: string;
}

const stagesMax = 20;
const soakMsMax = 24 * 3_600_000;
const checkIntervalMs = 10_000;
const checkTimeLimitMs = 300_000;

export const defaultSoakMs = 60_000;

export const stageRules: Rules<Omit<StageOptions, keyof CallOptions>> = {
  ...authorshipRules,
  stages: required(rule("a list such as [1, '25%', '100%']", Array.isArray)),
  soakMs: rule('a number of milliseconds from 0 to a day', (value) => typeof value === 'number' && value >= 0 && value <= soakMsMax),
  check: aFunction,
};

/** @throws ConclaveError `invalid-argument` */
export function toStages(given: StageOptions['stages']): readonly Stage[] {
  if (given.length === 0 || given.length > stagesMax)
    throw invalidArgument(`there must be 1 to ${stagesMax} stages, such as 1,25%,100%, not ${given.length}`);
  const stages = Array.from(given, toStage);
  for (const [at, stage] of stages.entries()) {
    const larger = stages.slice(0, at).find((one) => one.text === '100%' || (one.isShare === stage.isShare && one.amount >= stage.amount));
    if (larger !== undefined)
      throw invalidArgument(`the stage ${stage.text} cannot follow ${larger.text}: each stage includes the one before, so they must rise`);
  }
  return stages;
}

function toStage(given: unknown): Stage {
  const text = typeof given === 'string' || typeof given === 'number' ? `${given}`.trim() : '';
  const [, share, count] = /^(?:(\d{1,3}(?:\.\d{1,2})?) ?%|(\d{1,9}))$/.exec(text) ?? [];
  const amount = Number(share ?? count);
  if (amount > 0 && (share === undefined || amount <= 100))
    return { text: share === undefined ? `${amount}` : `${amount}%`, amount, isShare: share !== undefined };
  throw invalidArgument(
    `${JSON.stringify(text.slice(0, 40))} is not a stage: write a whole number of 1 or more, or a percentage from 0.01% to 100%`,
  );
}

/** Returns the state of a run that is about to begin its first stage. */
export function firstState(stages: readonly Stage[], soakMs: number): StagedState {
  const idle = { message: null, revision: '0', isSynced: true, issues: [] };
  return { outcome: 'running', stages: stages.map(({ text }) => text), stage: 1, phase: 'applying', soakMs, ...idle };
}

/** Waits for the soak of the current stage, and runs the check. Resolves with its failure, or with null, also if the signal is aborted. */
export async function soak<State extends StagedState>(
  client: Namespace,
  state: LiveValue<State>,
  { check, signal }: Pick<StageOptions, 'check'> & { readonly signal: AbortSignal },
): Promise<string | null> {
  const { stage, soakMs } = state.value;
  const due = client.runtime.monotonic() + soakMs;
  state.set({ ...state.value, phase: 'soaking' });
  for (let isOver = false; !isOver;) {
    const leftMs = Math.max(0, due - client.runtime.monotonic());
    isOver = check === undefined || leftMs <= checkIntervalMs;
    await pause(client, isOver ? leftMs : checkIntervalMs, signal);
    if (signal.aborted) return null;
    if (isOver) state.set({ ...state.value, phase: 'checking' });
    const limits = { subject: 'the check of a stage', timeLimitMs: checkTimeLimitMs, signal };
    const failure = check && (await failureWithin(client, (own) => check(handedOut({ stage, signal: own })), limits));
    if (failure) return failure;
  }
  return null;
}

interface StagedRunInit<State> {
  readonly client: Namespace;
  /** For messages, such as `the trial of cart`. */
  readonly subject: string;
  readonly state: LiveValue<State>;
  readonly signal: AbortSignal | undefined;
  /** Goes through the stages, and must not reject. The reason of the signal has the code `cancelled` or `client-closed`. */
  run(signal: AbortSignal): Promise<Verdict & Partial<State>>;
}

/**
 * Change in stages that this process runs: a trial of settings, or a rollout of a flag.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 }, report: true });
 * for await (const { isReported } of settings.status()) if (isReported) break;
 *
 * const trial = await operations(client).trials.start('cart', { limit: 20 }, { stages: [1, '100%'], soakMs: 10 });
 * trial.status().subscribe(({ stage, phase }) => console.log(stage, phase));
 * const { outcome, message } = await trial.result;
 * console.log(outcome, message, trial.state.revision); // completed …
 * await trial.close();
 * ```
 */
export class StagedRun<State extends StagedState = StagedState> implements AsyncDisposable {
  /** Resolves with the last state, whatever its `outcome` is. Never rejects. */
  readonly result: Promise<State>;
  readonly #client: Namespace;
  readonly #state: LiveValue<State>;
  readonly #life: Lifetime;

  /** @internal */
  constructor({ client, subject, state, signal, run }: StagedRunInit<State>) {
    this.#client = client;
    this.#state = state;
    this.#life = new Lifetime(subject, () => this.result);
    this.result = run(this.#life.signal).then((end) => {
      const { outcome, message } = end;
      state.set({ ...state.value, ...end, phase: 'ended', issues: outcome === 'completed' ? [] : [{ code: outcome, message }] });
      state.end();
      void this.#life.close();
      return state.value;
    });
    this.#life.closeOnAbort(signal);
    this.#life.closeOnDrain(client);
    this.#life.closeWithClient(client);
  }

  get state(): State {
    return this.#state.value;
  }

  /** Emits the current state, then each new one. Completes after the last. */
  status(): Feed<State> {
    return this.#state.feed(this.#client, (state) => state);
  }

  /** Ends it, if it still runs. A trial returns to the old value, and a rollout stays where it is. */
  close(): Promise<void> {
    return this.#life.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
