import { AsyncLocalStorage } from 'node:async_hooks';
import type { Namespace } from '@conclave/sdk';
import { describeError, withoutPasswords } from '@conclave/sdk/internal';
import { processOf } from '../core/identity.ts';
import type { Lifetime } from '../core/lifetime.ts';
import { type DetachedSpans, detachedSpans } from '../core/spans.ts';
import type { Lock } from '../lock/lock.ts';
import { callBody } from './call-body.ts';
import type { Pattern } from './pattern.ts';
import { afterAttempt, begunRun, isoOf, type JobRun } from './run.ts';
import type { ScheduleBody, Settings } from './schedule-options.ts';
import type { Timetable } from './timetable.ts';

export interface JobInit {
  readonly client: Namespace;
  readonly lifetime: Lifetime;
  readonly name: string;
  readonly pattern: Pattern;
  readonly timetable: Timetable;
  readonly settings: Settings;
  readonly body: ScheduleBody;
}

/** Pattern, options and body of a schedule in this process. */
export class LocalJob {
  readonly client: Namespace;
  readonly name: string;
  readonly pattern: Pattern;
  readonly timetable: Timetable;
  readonly settings: Settings;
  /** No attempt starts once it is closing. */
  readonly lifetime: Lifetime;
  /** Aborted when the current attempt must stop. */
  readonly stopping: AbortController = new AbortController();
  readonly #body: ScheduleBody;
  /** Enabled only during an attempt, because it slows down all promises. */
  readonly #inBody = new AsyncLocalStorage<JobRun>();
  #current: JobRun | undefined;
  readonly spans: DetachedSpans;

  constructor({ client, lifetime, name, pattern, timetable, settings, body }: JobInit) {
    this.client = client;
    this.spans = detachedSpans(client);
    this.lifetime = lifetime;
    this.name = name;
    this.pattern = pattern;
    this.timetable = timetable;
    this.settings = settings;
    this.#body = body;
  }

  /** Whether the calling code was started by the running body. */
  get isCalledByBody(): boolean {
    return this.#current !== undefined && this.#inBody.getStore() === this.#current;
  }

  /** Returns the run with an attempt that starts now. */
  begun(held: Lock, { dueAt, request }: Pick<JobRun, 'dueAt' | 'request'>, earlier: JobRun | undefined): JobRun {
    const { client } = this;
    const startedAt = isoOf(client.runtime.wall());
    return begunRun({ dueAt, request, token: `${held.token}`, process: processOf(client) ?? null, startedAt }, earlier);
  }

  /** Calls the body, and returns the run as the attempt leaves it. */
  async attempt(held: Lock, begun: JobRun): Promise<JobRun> {
    const { client, name, settings } = this;
    const { log } = client.runtime;
    const info = { attempt: begun.attempt, isManual: begun.request !== null };
    const attributes = { 'conclave.job.due_at': begun.dueAt, 'conclave.job.attempt': begun.attempt };
    const call = { client, name, held, attributes, spans: this.spans, timeLimitMs: settings.timeLimitMs, stop: this.stopping.signal };
    this.#current = begun;
    const { result, failure } = await this.#inBody.run(begun, () => callBody(call, (own) => this.#body(own, new Date(begun.dueAt), info)));
    this.#current = undefined;
    this.#inBody.disable();
    const run = afterAttempt(
      begun,
      { result, error: failure === undefined ? null : withoutPasswords(describeError(failure.err)), wall: client.runtime.wall() },
      settings,
    );
    const fields = { err: failure?.err, schedule: name, dueAt: new Date(begun.dueAt) };
    if (run.result === 'retrying') log.warn(fields, 'an attempt of a job failed; retrying');
    if (run.result === 'failed')
      log.error({ code: 'CONCLAVE_JOB_FAILED', ...fields }, `the job "${name}" failed; it runs again at its next time`);
    return run;
  }

  /** @param text - continues a sentence that begins with the name of the job */
  warn(code: string, text: string, err: unknown): void {
    this.client.runtime.log.warn({ code, err, schedule: this.name }, `the job "${this.name}" ${text}`);
  }
}
