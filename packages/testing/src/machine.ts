import { KnownOptions, type Logger, type Runtime, silentLog, type Timer } from '@conclave/wire';
import { Random } from './random.ts';
import type { VirtualRuntime } from './virtual-runtime.ts';

const knownOptions = new KnownOptions<MachineOptions>('Machine', {
  name: true,
  seed: true,
  log: true,
  clockRate: true,
  quantumMs: true,
  onTimer: true,
});

export interface MachineOptions {
  readonly name: string;
  /** Seed for the random numbers of its processes. Default: 1. */
  readonly seed?: number;
  /** Speed of its clock relative to the true time: 1.001 gains a millisecond per second. Timers follow the clock. Default: 1. */
  readonly clockRate?: number;
  /**
   * Rounds timers up to multiples of this many milliseconds of true time. Fewer distinct moments make simulations faster.
   * Default: no rounding.
   */
  readonly quantumMs?: number;
  /** Default: no logging. */
  readonly log?: Logger;
  /** Called before every timer that fires on the machine. */
  readonly onTimer?: () => void;
}

/** Events of a machine's process that networks and disks react to. */
export interface MachineObserver {
  paused?(): void;
  resumed?(): void;
  /** Called when the process was killed. None of its timers fires from now on. */
  killed?(): void;
}

/**
 * A machine in virtual time, on which one process runs at a time. {@link boot} starts one and returns the `Runtime` for
 * it. {@link kill} ends it at once: none of its timers fires, and it receives nothing more. {@link pause} stops it as
 * SIGSTOP does: the clocks continue, and due timers and messages wait until {@link resume}.
 *
 * @example
 * const time = new VirtualRuntime({ seed: 7 });
 * const machine = new Machine(time, { name: 'm1' });
 * const server = await time.run(startServer({ runtime: machine.boot() }));
 * machine.kill(); // a power failure
 */
export class Machine {
  readonly name: string;
  readonly #time: VirtualRuntime;
  readonly #options: MachineOptions;
  readonly #random: Random;
  #wallSteps = 0;
  #process: Process | undefined;
  /** Callbacks that were due during the pause, in order. */
  #held: (() => void)[] | undefined;
  readonly #observers: MachineObserver[] = [];

  constructor(time: VirtualRuntime, options: MachineOptions) {
    knownOptions.check(options);
    this.name = options.name;
    this.#time = time;
    this.#options = options;
    this.#random = new Random(options.seed ?? 1);
  }

  get isUp(): boolean {
    return this.#process !== undefined;
  }

  /** The runtime of the current process, as {@link boot} returned it. */
  get process(): Runtime | undefined {
    return this.#process;
  }

  get isPaused(): boolean {
    return this.#held !== undefined;
  }

  /** Starts a process, and kills the previous one if it is still running. */
  boot(): Runtime {
    this.kill();
    this.#process = new Process(this);
    return this.#process;
  }

  /** Returns a runtime that always uses the current process, for parts of the machine such as its disk. */
  asRuntime(): Runtime {
    return {
      monotonic: () => this.monotonic(),
      boot: () => this.bootTime(),
      wall: () => this.wall(),
      timer: (delayMs, callback) => this.#process?.timer(delayMs, callback) ?? { cancel() {} },
      endOfTurn: (callback) => this.#process?.endOfTurn(callback),
      random: () => this.random(),
      log: this.#options.log ?? silentLog,
    };
  }

  kill(): void {
    if (this.#process === undefined) return;
    this.#process = undefined;
    this.#held = undefined;
    for (const observer of this.#observers) observer.killed?.();
  }

  pause(): void {
    if (!this.isUp || this.isPaused) return;
    this.#held = [];
    for (const observer of this.#observers) observer.paused?.();
  }

  resume(): void {
    const held = this.#held;
    if (held === undefined) return;
    this.#held = undefined;
    const process = this.#process;
    for (const callback of held) this.#time.timer(0, () => this.#runIn(process, callback));
    for (const observer of this.#observers) observer.resumed?.();
  }

  /** Registers an observer. It is called before `kill`, `pause` or `resume` returns. */
  observe(observer: MachineObserver): void {
    this.#observers.push(observer);
  }

  /** Changes the wall clock alone, forward or back, as an operator or a time daemon does. */
  stepWall(ms: number): void {
    if (!Number.isFinite(ms)) throw new TypeError(`stepWall needs a finite number of milliseconds, not ${ms}`);
    this.#wallSteps += ms;
  }

  /**
   * Delivers something from a disk or network to the current process after `delayMs` milliseconds of true time. It is
   * lost if the process is dead by then, and waits while the process is paused.
   */
  arrive(delayMs: number, callback: () => void): void {
    const process = this.#process;
    if (process !== undefined) this.#time.timer(delayMs, () => this.#runIn(process, callback));
  }

  /** @internal */
  monotonic(): number {
    return this.#time.monotonic() * (this.#options.clockRate ?? 1);
  }

  /** @internal */
  bootTime(): number {
    return this.#time.boot() * (this.#options.clockRate ?? 1);
  }

  /** @internal */
  wall(): number {
    return this.#time.wall() + this.#wallSteps;
  }

  /** @internal */
  holdTime(work: Promise<unknown>): void {
    this.#time.holdTime(work);
  }

  /** @internal Returns a silent log for a dead process. */
  logOf(process: Process): Logger {
    return this.#process === process ? (this.#options.log ?? silentLog) : silentLog;
  }

  /** @internal */
  random(): number {
    return this.#random.next();
  }

  /** @internal */
  timer(process: Process, delayMs: number, callback: () => void): Timer {
    const { clockRate = 1, quantumMs = 0, onTimer } = this.#options;
    let isCancelled = false;
    const fire = (): void => {
      // The timer may have been cancelled while the process was paused.
      if (isCancelled) return;
      onTimer?.();
      callback();
    };
    const timer = this.#time.timer(this.#quantized(delayMs / clockRate, quantumMs), () => this.#runIn(process, fire));
    return {
      cancel: () => {
        isCancelled = true;
        timer.cancel();
      },
    };
  }

  /** @internal */
  endOfTurn(process: Process, callback: () => void): void {
    if (this.#process === process) this.#time.endOfTurn(() => this.#runIn(process, callback));
  }

  #quantized(delayMs: number, quantumMs: number): number {
    if (!(quantumMs > 0)) return delayMs;
    const now = this.#time.monotonic();
    // Tolerates rounding errors just above a multiple.
    return Math.ceil((now + Math.max(0, delayMs)) / quantumMs - 1e-6) * quantumMs - now;
  }

  #runIn(process: Process | undefined, callback: () => void): void {
    if (process === undefined || this.#process !== process) return;
    if (this.#held === undefined) callback();
    else this.#held.push(callback);
  }
}

class Process implements Runtime {
  readonly log: Logger;
  readonly #machine: Machine;

  constructor(machine: Machine) {
    this.#machine = machine;
    this.log = {
      debug: (fields, message) => machine.logOf(this).debug(fields, message),
      info: (fields, message) => machine.logOf(this).info(fields, message),
      warn: (fields, message) => machine.logOf(this).warn(fields, message),
      error: (fields, message) => machine.logOf(this).error(fields, message),
    };
  }

  monotonic(): number {
    return this.#machine.monotonic();
  }

  boot(): number {
    return this.#machine.bootTime();
  }

  wall(): number {
    return this.#machine.wall();
  }

  random(): number {
    return this.#machine.random();
  }

  timer(delayMs: number, callback: () => void): Timer {
    return this.#machine.timer(this, delayMs, callback);
  }

  endOfTurn(callback: () => void): void {
    this.#machine.endOfTurn(this, callback);
  }

  holdTime(work: Promise<unknown>): void {
    this.#machine.holdTime(work);
  }
}
