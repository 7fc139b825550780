import type { Feed, Namespace } from '@conclave/sdk';
import { notGenerator, sharedByCopies, tagOf } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { quietAtClose, writtenBeforeDrained } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { Lifetime } from '../core/lifetime.ts';
import { offlineClient } from '../core/offline.ts';
import type { Changed, ChangeOptions } from '../core/operator.ts';
import { anything, OptionTable, rule } from '../core/options.ts';
import type { TimeLike } from '../core/time-like.ts';
import { fullName } from '../waitlist/nesting.ts';
import { commandOf, type RunOptions } from './control.ts';
import { FixedRunner } from './fixed-runner.ts';
import { FleetRunner } from './fleet-runner.ts';
import { keysOf } from './layout.ts';
import { LocalJob } from './local-job.ts';
import { type ScheduleInterval, toPattern } from './pattern.ts';
import { warnOfRemoval } from './removal.ts';
import { runsMax, type ScheduledRun, toScheduledRun } from './run.ts';
import type { Command, Runner, ScheduleState } from './runner.ts';
import { type ScheduleBody, type ScheduleOptions, settingsOf } from './schedule-options.ts';
import { differenceFromCron, Timetable } from './timetable.ts';

export interface ScheduleCloseOptions {
  /** Aborts `held.signal` of the running body with `cancelled`. Another process then repeats the run. Default: false. */
  readonly abort?: boolean | undefined;
  /**
   * Also removes the job from the store, with its runs, pause and requests, once no other process has it. Pass it in every process.
   * The call waits for no other process: if one has died, this client removes the job when that one's lease has expired. Default: false.
   */
  readonly forget?: boolean | undefined;
}

const closeOptions = new OptionTable<ScheduleCloseOptions>('close', {
  abort: anything,
  forget: rule('true or false', (value) => typeof value === 'boolean'),
});

/** Records of the schedules that are open, by the signal `closed`, which all namespaces of a client share. */
const openRecords = sharedByCopies('open-schedules', new WeakMap<object, Set<string>>());

/** Recognises what `close` gets as a listener: anything but a time, or a plain object that has an option or only booleans and numbers. */
function isEvent(given: ScheduleCloseOptions | undefined): boolean {
  if (Object.getPrototypeOf(Object(given)) !== Object.prototype) return !/^(Date$|Temporal\.)/.test(tagOf(given));
  if (given?.abort !== undefined || given?.forget !== undefined) return false;
  return Object.values(given ?? {}).some((value) => ['string', 'object', 'function'].includes(typeof value));
}

/**
 * Runs `body` at the times of a cron pattern or an interval, once in the whole fleet. Every process calls `schedule`, and one of them
 * runs the body. If that process stops in the middle, the next one runs the body again with a higher token, up to `maxAttempts`. If the
 * body throws, the error is recorded, and the body runs again only with `retries`. Runs do not overlap.
 *
 * @param pattern - minute, hour, day of month, month, day of week; with six fields, the first one is seconds, and a seventh is the
 * year. Or one time, as a {@link TimeLike} or as text such as `2030-01-31T03:00:00`. Or a {@link ScheduleInterval}
 * @throws ConclaveError `invalid-argument` for an invalid or ambiguous pattern, an invalid interval or time zone, or a name that
 * is open in this client; `permission-denied`, and other errors that a retry cannot fix. Starts also if the store is down or full
 * @example
 * ```ts
 * const options = { timezone: 'Europe/Berlin', missed: 'last', retries: 3, timeLimitMs: 600_000 } as const;
 * const nightly = await schedule(client, 'nightly', '0 3 * * *', options, async (held, dueAt, { attempt }) => {
 *   console.log(`closes the books of ${dueAt.toISOString()}, in attempt ${attempt} with the token ${held.token}`);
 * });
 * console.log(nightly.next, await nightly.runs());
 * ```
 */
export function schedule(
  client: Namespace | undefined,
  name: string,
  pattern: string | TimeLike | ScheduleInterval,
  options: ScheduleOptions | undefined,
  body: ScheduleBody,
): Promise<Schedule>;
export function schedule(
  client: Namespace | undefined,
  name: string,
  pattern: string | TimeLike | ScheduleInterval,
  body: ScheduleBody,
  options?: ScheduleOptions,
): Promise<Schedule>;
export function schedule(
  client: Namespace | undefined,
  name: string,
  pattern: string | TimeLike | ScheduleInterval,
  ...rest: readonly (ScheduleOptions | ScheduleBody | undefined)[]
): Promise<Schedule> {
  const [body, options] = typeof rest[0] === 'function' ? rest : [rest[1], rest[0]];
  return quietAtClose(open(client, { name, pattern, body, options: (options ?? {}) as ScheduleOptions }));
}

async function open(
  given: Namespace | undefined,
  {
    name: givenName,
    pattern: givenPattern,
    body,
    options,
  }: { name: string; pattern: string | TimeLike | ScheduleInterval; body: unknown; options: ScheduleOptions },
): Promise<Schedule> {
  if (typeof body !== 'function') throw invalidArgument('schedule needs a function to run, after the pattern');
  const settings = settingsOf(options);
  if (given !== undefined || settings.fixed === undefined) assertClient(given);
  const name = toName(givenName, 'a schedule');
  const pattern = toPattern(givenPattern, settings.timezone);
  const client = given ?? (await offlineClient());
  const timetable = await Timetable.load(pattern, client.runtime);
  const difference = differenceFromCron(pattern.pattern);
  if (difference !== undefined) throw invalidArgument(`the schedule "${name}" is ambiguous: ${difference}`);
  const lifetime = new Lifetime(`the job "${name}"`, () => runner.stopped());
  const job = new LocalJob({ client, lifetime, name, pattern, timetable, settings, body: notGenerator(body) as ScheduleBody });
  if (settings.fixed === undefined && settings.signal?.aborted !== true) claimName(job);
  const runner: Runner = settings.fixed === undefined ? new FleetRunner(job) : new FixedRunner(job);
  lifetime.closeWithClient(client);
  lifetime.closeOnDrain(client);
  lifetime.closeOnAbort(settings.signal);
  try {
    await job.spans.run(() => runner.start());
  } catch (error) {
    await lifetime.close();
    throw error;
  }
  return new Schedule(job, runner);
}

function isOpen({ client, name }: LocalJob): boolean {
  return openRecords.get(client.context.closed)?.has(fullName(client, keysOf(name).record)) === true;
}

/** Reserves the name in the client until the job begins to close. Of two bodies with one name, only one would run. */
function claimName({ client, name, lifetime }: LocalJob): void {
  const record = fullName(client, keysOf(name).record);
  const records = openRecords.getOrInsert(client.context.closed, new Set());
  if (records.has(record))
    throw invalidArgument(
      `this client already has a schedule "${name}", and only one of them would run each time: give each job its own name, or close the first. To act as two processes, use two clients`,
    );
  records.add(record);
  lifetime.signal.addEventListener('abort', () => records.delete(record));
}

/**
 * Schedule in one process of the fleet. Created by {@link schedule}.
 *
 * @example
 * ```ts
 * const reports = await schedule(client, 'reports', '0 * * * *', () => console.log('report'));
 * reports.status().subscribe(({ isOverdue, isFailing }) => console.log(reports.next, isOverdue, isFailing));
 * await reports.pause({ by: 'ada', reason: 'the printer is broken' });
 * await reports.resume();
 * await reports.run();
 * for (const { dueAt, result, error } of await reports.runs()) console.log(dueAt, result, error);
 * await reports.close();
 * ```
 */
export class Schedule implements AsyncDisposable {
  readonly name: string;
  readonly #job: LocalJob;
  readonly #runner: Runner;

  /** @internal */
  constructor(job: LocalJob, runner: Runner) {
    this.name = job.name;
    this.#job = job;
    this.#runner = runner;
  }

  /** Next time of the pattern, also during a pause. If the pattern has no further time, its last one, which lies in the past. */
  get next(): Date {
    const { client, timetable } = this.#job;
    return new Date(this.#runner.next ?? (timetable.latest(0, client.runtime.wall()) as number));
  }

  get state(): ScheduleState {
    return this.#runner.state.value;
  }

  /** Emits `state`, and again after each change. Completes when the schedule is closed. */
  status(): Feed<ScheduleState> {
    return this.#runner.state.feed(this.#job.client, (state) => state);
  }

  /**
   * Returns the latest runs of the whole fleet, newest first, up to 20.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`
   */
  async runs(): Promise<readonly ScheduledRun[]> {
    return (await this.#runner.runs()).slice(0, runsMax).map(toScheduledRun);
  }

  /**
   * Pauses the job in the whole fleet. An attempt in progress goes on, and manual runs still start.
   *
   * @throws ConclaveError `permission-denied`, `unavailable`, …
   */
  pause(options: ChangeOptions = {}): Promise<Changed> {
    return this.#control('pause', options);
  }

  /**
   * Ends a pause. Times that passed during the pause run only with `missed: 'last'` or `'all'`.
   *
   * @throws ConclaveError `permission-denied`, `unavailable`, …
   */
  resume(options: ChangeOptions = {}): Promise<Changed> {
    return this.#control('resume', options);
  }

  /**
   * Requests one run, which any process of the fleet starts as soon as no other is in progress. Resolves when the request is stored;
   * with `fixed`, when the run has ended.
   *
   * @throws ConclaveError `conflict` if 100 requests wait, `permission-denied`, `unavailable`, …
   */
  run(options: RunOptions = {}): Promise<Changed> {
    return this.#control('run', options);
  }

  /**
   * Ends the schedule in this process, so that no further attempt starts here. Resolves when the current one has ended, or at once
   * if its own body calls it. Closing the client also aborts the body, and waits for up to 2 s.
   *
   * @throws ConclaveError only with `forget`, and the schedule is closed all the same: `permission-denied`, `client-closed`; or
   * `unavailable` and `deadline-exceeded`, after which the client goes on trying until it is closed
   */
  async close(options?: ScheduleCloseOptions): Promise<void> {
    const { lifetime, stopping, isCalledByBody } = this.#job;
    if (!isEvent(options)) closeOptions.check(options);
    const closed = options?.forget === true ? this.#forget(lifetime.close()) : lifetime.close();
    if (options?.abort === true) stopping.abort(recipeError('cancelled', `the schedule "${this.name}" was closed`));
    if (isCalledByBody) closed.catch((error: unknown) => warnOfRemoval(this.#job, error));
    else await closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #forget(closed: Promise<void>): Promise<void> {
    const job = this.#job;
    const forgotten = closed.then(() => this.#runner.forget(() => isOpen(job)));
    return writtenBeforeDrained(job.client, `the removal of the job "${job.name}"`, forgotten);
  }

  async #control(action: Command['action'], options: RunOptions): Promise<Changed> {
    const { command, request } = commandOf(action, options);
    return { revision: `${await this.#runner.control(command, request)}` };
  }
}
