import type { BodyResult, JobResult, Namespace } from '@conclave/sdk';
import { Attempt } from '../core/attempt.ts';
import { recipeError } from '../core/errors.ts';
import { inSpan, type Spans } from '../core/spans.ts';
import type { Lock } from '../lock/lock.ts';

export interface BodyCall {
  readonly client: Namespace;
  readonly name: string;
  readonly held: Lock;
  /** Attributes of the span, besides the name. */
  readonly attributes?: Readonly<Record<string, string | number>>;
  readonly timeLimitMs: number | undefined;
  /** Interrupts the attempt. */
  readonly stop?: AbortSignal | undefined;
  /** Default: the run joins the trace of its caller. */
  readonly spans?: Spans;
}

export interface Outcome<Result> {
  readonly result: JobResult;
  readonly value?: Result;
  /** Error of the time limit if that has passed, otherwise the error that the body threw. */
  readonly failure?: { readonly err: unknown } | undefined;
}

/** Calls the body of a job once, in a span, and reports the result to the metrics. */
export async function callBody<Result>(call: BodyCall, body: (held: Lock) => Result): Promise<Outcome<BodyResult<Awaited<Result>>>> {
  const { client, name, held, timeLimitMs, stop } = call;
  const { runtime } = client;
  const onTimeLimit = (): Error => {
    const message = `the job "${name}" has passed its time limit, and keeps its lock until it ends: end the body when held.signal aborts, or raise timeLimitMs`;
    runtime.log.warn({ code: 'CONCLAVE_JOB_TIMED_OUT', schedule: name }, message);
    return recipeError('job-timeout', `the job "${name}" has passed its time limit of ${timeLimitMs} ms`, undefined, 'unknown');
  };
  const subject = `the body of the job "${name}"`;
  held.unwatchBody();
  const attempt = new Attempt({ runtime, subject, interrupts: [held.signal, stop], timeLimitMs, onTimeLimit });
  const { signal } = attempt;
  let outcome: Outcome<BodyResult<Awaited<Result>>> = { result: 'failed' };
  const outcomeOf = ({ value, failure }: Omit<typeof outcome, 'result'>): typeof outcome => {
    attempt.checkTimeLimit();
    if (held.isHeld && attempt.isTimedOut) return { result: 'timed-out', failure: { err: signal.reason } };
    if (!held.isHeld || signal.aborted) return { result: 'interrupted', failure };
    return failure === undefined ? { result: 'succeeded', value: value as BodyResult<Awaited<Result>> } : { result: 'failed', failure };
  };
  await inSpan(call.spans ?? client.context, 'job run', { 'conclave.name': name, ...call.attributes }, async () => {
    try {
      outcome = outcomeOf({ value: await held.resultOf(body(withSignal(held, signal))) });
    } catch (err) {
      outcome = outcomeOf({ failure: { err } });
    }
    // The error is thrown only to mark the span. The caller finds it in the outcome.
    if (outcome.result !== 'succeeded') throw outcome.failure === undefined ? signal.reason : outcome.failure.err;
  }).catch(() => undefined);
  attempt.end(recipeError('lock-released', `the run of the job "${name}" has ended`));
  client.context.metrics?.jobRan?.(name, outcome.result, attempt.elapsedMs / 1_000);
  return outcome;
}

/** Returns the lock with a signal for one attempt. The token and the guard stay valid after that signal aborts. */
function withSignal(held: Lock, signal: AbortSignal): Lock {
  return new Proxy(held, {
    get(_, name) {
      // Reading the signal of the lock also checks its lease.
      const value: unknown = Reflect.get(held, name);
      if (name === 'signal') return signal;
      return typeof value === 'function' && name !== 'constructor' ? value.bind(held) : value;
    },
  });
}
