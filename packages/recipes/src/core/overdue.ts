import type { Namespace } from '@conclave/sdk';

type Runtime = Namespace['runtime'];

/** Time for which a problem may last without a warning, in milliseconds. */
const overdueMs = 30_000;
const repeatMs = 60_000;

/** Calls back once a problem has lasted for 30 s, and then every minute until it ends. Does not keep the process alive. */
export class Overdue {
  readonly #runtime: Runtime;
  readonly #onOverdue: () => void;
  #timer: ReturnType<Runtime['timer']> | undefined;

  constructor(runtime: Runtime, onOverdue: () => void) {
    this.#runtime = runtime;
    this.#onOverdue = onOverdue;
  }

  /** Reports whether the problem exists now. */
  set(isPresent: boolean): void {
    if (isPresent === (this.#timer !== undefined)) return;
    this.#timer?.cancel();
    this.#timer = undefined;
    if (isPresent) this.#wait(overdueMs);
  }

  #wait(delayMs: number): void {
    const onTime = (): void => {
      this.#wait(repeatMs);
      this.#onOverdue();
    };
    this.#timer = this.#runtime.timer(delayMs, onTime, { background: true });
  }
}

/**
 * Warns if a function of the user still runs 30 s from now, and then every minute. To be called when its signal aborts. Returns a
 * function to call when it has ended.
 *
 * @param subject - such as `the body of the job "report"`
 * @param effect - continues the sentence, such as `so no other run can start`
 */
export function warnIfStuck(runtime: Runtime, subject: string, effect: string): () => void {
  const message = `${subject} has not ended 30 s after its signal aborted, ${effect}: let it obey the signal, or restart the process`;
  const stuck = new Overdue(runtime, () => runtime.log.warn({ code: 'CONCLAVE_BODY_STUCK' }, message));
  stuck.set(true);
  return () => stuck.set(false);
}
