import type { Runtime } from '@conclave/wire';

/** The parts of a member that need disk space: the next segment of the log, the log itself, the applied state. */
export type DiskPart = 'segment' | 'log' | 'state';

/** Called with the reason when there is too little disk space, and with undefined when there is enough again. */
export type ShortageListener = (shortage: Error | undefined) => void;

/** Whether a member has enough disk space for what comes next, as reported by the parts that reserve it. */
export class DiskRoom {
  readonly #runtime: Runtime;
  readonly #dir: string;
  readonly #shortages = new Map<DiskPart, Error>();
  #listener: () => void = () => undefined;
  #mayWait: () => boolean = () => false;

  constructor(runtime: Runtime, dir: string) {
    this.#runtime = runtime;
    this.#dir = dir;
  }

  /**
   * True if a write that finds the disk full waits for space. Otherwise it ends the member. A member waits if it is alone, or if
   * the others need it. If they do not, it ends, so that its clients turn to them.
   */
  get mayWait(): boolean {
    return this.#mayWait();
  }

  /** Sets the condition for {@link mayWait}, which is evaluated at each such write. */
  waitWhile(isNeeded: () => boolean): void {
    this.#mayWait = isNeeded;
  }

  get isShort(): boolean {
    return this.#shortages.size > 0;
  }

  /** Calls `listener` at every change of {@link isShort}. There is at most one listener. */
  listen(listener: () => void): void {
    this.#listener = listener;
  }

  report(part: DiskPart, shortage: Error | undefined): void {
    const wasShort = this.isShort;
    if (shortage === undefined) this.#shortages.delete(part);
    else this.#shortages.set(part, shortage);
    if (this.isShort === wasShort) return;
    const { log } = this.#runtime;
    const dir = this.#dir;
    if (shortage === undefined) log.info({ dir }, 'there is enough disk space again');
    else
      log.error(
        { code: 'CONCLAVE_DISK_FULL', dir, err: shortage },
        'the disk is full: free some space, or move the member to a larger disk',
      );
    this.#listener();
  }
}

/** Time between two attempts to get space on a full disk. Milliseconds. */
export const roomRetryMs = 1000;

/** Returns true if the disk, or this user's quota, is full. The same operation can succeed once there is space. */
export function isFullDisk(error: unknown): boolean {
  return hasCode(error, fullDisk);
}

/** Returns true if the system was out of something that becomes available again: disk space or file descriptors. */
export function isShortage(error: unknown): boolean {
  return hasCode(error, fullDisk) || hasCode(error, outOfDescriptors);
}

const fullDisk: readonly string[] = ['ENOSPC', 'EDQUOT'];
const outOfDescriptors: readonly string[] = ['EMFILE', 'ENFILE'];

function hasCode(error: unknown, codes: readonly string[]): boolean {
  return typeof error === 'object' && error !== null && 'code' in error && codes.includes(String(error.code));
}
