import { Socket } from 'node:net';
import type { Client } from '@conclave/sdk';
import { invalidArgument } from './errors.ts';

const checkMs = 250;
/** Grace period in which an idle program may retry a failed start, for example on another port. */
const retryMs = 1_000;
/** Longer grace period that applies while a timer is pending, as during a call to the store. */
const retryWithTimerMs = 10_000;

interface Reactions {
  /** Stops the jobs and the leader's work. */
  pause(): void;
  resume(): void;
  /** Returns whether the program waits for a lock, or runs under one. */
  isLocking(): boolean;
  /** Closes everything that keeps the process alive. */
  giveUp(): void;
}

/**
 * Follows the start of an application, so that one that has failed neither works nor keeps the process alive. The start is not given up
 * while the program waits for something of its own: that may lead to another attempt, and keeps the process alive anyway.
 */
export class FailedStart {
  /** Called repeatedly until the application is ready, for failures of which a framework has no event. */
  probe = (): void => undefined;
  readonly #client: Client;
  readonly #runtime: Client['runtime'];
  readonly #reactions: Reactions;
  readonly #exitCode = process.exitCode;
  #timer: { cancel(): void } | undefined;
  /** Set while the start has failed: the last time at which the program failed, or waited for something. */
  #activeAt: number | undefined;
  #isFinal = false;
  #state: 'starting' | 'ready' | 'over' | 'given-up' = 'starting';

  constructor(client: Client, reactions: Reactions) {
    this.#client = client;
    this.#runtime = client.runtime;
    this.#reactions = reactions;
    this.#check();
  }

  /** Notes that the program goes on with its start. @throws ConclaveError `invalid-argument` if the client has closed meanwhile */
  attempt(): void {
    if (this.#state === 'given-up')
      throw invalidArgument('Conclave has closed, because an earlier start of this application failed: create a new application');
    this.#activeAt = undefined;
  }

  fail(): void {
    if (this.#state === 'over' || this.#state === 'given-up') return;
    this.#activeAt ??= this.#runtime.monotonic();
    this.#reactions.pause();
    this.#check();
  }

  /** Notes a failure after which the framework allows no further attempt. */
  failForGood(): void {
    this.#isFinal = true;
    this.fail();
  }

  ready(): void {
    this.attempt();
    if (this.#state === 'starting') this.#state = 'ready';
  }

  listens(): void {
    if (this.#state !== 'over' && this.#state !== 'given-up') this.#reactions.resume();
    this.end();
  }

  end(): void {
    if (this.#state !== 'given-up') this.#state = 'over';
    this.#timer?.cancel();
  }

  #check(): void {
    this.#timer?.cancel();
    if (this.#activeAt === undefined && this.#state !== 'starting') return;
    if (!this.#isFinal && this.#state === 'starting') this.probe();
    this.#timer = this.#runtime.timer(checkMs, () => (this.#isHopeless() ? this.#giveUp() : this.#check()), { background: true });
  }

  #isHopeless(): boolean {
    // A new exit code is the only sign of a failure that has not passed through the framework.
    const hasExitCode = Boolean(process.exitCode) && process.exitCode !== this.#exitCode;
    if (this.#activeAt === undefined) return hasExitCode && this.#state === 'starting';
    if (!hasExitCode && !this.#isFinal && (this.#reactions.isLocking() || isProgramWaiting(this.#client)))
      this.#activeAt = this.#runtime.monotonic();
    const mayRetryLater = !hasExitCode && process.getActiveResourcesInfo().includes('Timeout');
    return this.#runtime.monotonic() - this.#activeAt >= (mayRetryLater ? retryWithTimerMs : retryMs);
  }

  #giveUp(): void {
    this.#state = 'given-up';
    this.#reactions.giveUp();
  }
}

/** Returns whether the process has a timer, a child process or a connection that is not Conclave's. */
function isProgramWaiting({ context, state }: Client): boolean {
  const resources = process.getActiveResourcesInfo();
  const timers = resources.filter((type) => type === 'Timeout').length;
  if (timers > context.pendingTimers || resources.includes('ProcessWrap')) return true;
  if (!resources.some((type) => type === 'TCPSocketWrap' || type === 'PipeWrap')) return false;
  // A Unix socket has no port. Only this undocumented function tells the sockets apart; the standard streams have an `fd`.
  const storePorts = state.endpoints.map(({ address }) => /:(\d+)$/.exec(address)?.[1]);
  const handles = (process as { _getActiveHandles?(): unknown[] })._getActiveHandles?.() ?? [];
  return handles.some(
    (one) => one instanceof Socket && !('fd' in one) && one.readyState === 'open' && !storePorts.includes(one.remotePort?.toString()),
  );
}
