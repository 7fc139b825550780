/** Records that a service, a schedule or a group should have a process. `absence.ts` reads the records. See DESIGN.md. */

import { del, isConclaveError, isRetryable, key, type Lease, type Namespace, prefix, put, range, type Session, txn } from '@conclave/sdk';
import { namePart } from './arguments.ts';
import { processOf } from './identity.ts';
import { sleep } from './time.ts';

/** Recipe whose processes the store remembers. */
export type AbsenceKind = 'service' | 'job' | 'shards';

/** Prefix of all records. Ends with the version of the format. */
export const presenceRoot = 'conclave/presence/1/';

const retryMsMin = 500;
const retryMsMax = 30_000;
/** Time limit for the write of a stop. A pending request keeps the process alive. */
const stopMs = 2_000;

export function presenceRootOf(kind: AbsenceKind): string {
  return `${presenceRoot}${kind}/`;
}

/** Keys of one name. */
export interface PresenceKeys {
  /** Last start or clean stop. It has no lease. */
  readonly record: string;
  /** Prefix of the marks: an empty key for each running process, on its lease. */
  readonly marks: string;
}

export function presenceKeysOf(kind: AbsenceKind, name: string): PresenceKeys {
  const folder = `${presenceRootOf(kind)}${namePart(name)}/`;
  return { record: `${folder}record`, marks: `${folder}live/` };
}

/** Returns the pause before another attempt at a record, in milliseconds. */
export function retryMsOf({ runtime }: Namespace, failures: number): number {
  return Math.min(retryMsMax, retryMsMin * 2 ** failures) * (0.5 + runtime.random() / 2);
}

/**
 * Writes the start and the clean stop of one process. It never throws or warns, because the recipe works without its record, and
 * the doctor names the entries that have none.
 */
export class Presence {
  /** Set if the store refuses the record for good, as it does for a role that is older than the records. */
  isRefused = false;
  readonly #client: Namespace;
  readonly #keys: PresenceKeys;
  readonly #tag: string;
  #lease: Lease | undefined;
  /** Lease under which this process counts as running. Undefined before the start and after the stop. */
  #announced: Lease | undefined;
  #isRunning = false;
  /** Marks that this process may have in the store. A lost lease can live on there. */
  #marks: readonly string[] = [];
  /** Write of a start that has no answer yet. */
  #starting: Promise<unknown> | undefined;

  /** @param tag - tells the users of one lease apart */
  constructor(client: Namespace, keys: PresenceKeys, tag: string) {
    this.#client = client;
    this.#keys = keys;
    this.#tag = tag;
  }

  /** Uses each lease of a session, and stops when the program closes it. Returns a function that ends this. */
  follow(session: Session): () => void {
    const use = (): void => {
      if (session.slackMs > 0) void this.use(session.lease);
    };
    use();
    const status = session.status().subscribe((now) => {
      if (now.state === 'closed' && now.error === undefined) void this.stop();
      else use();
    });
    return () => status.unsubscribe();
  }

  /** Moves the mark to a new lease. Resolves when the store has accepted or refused it. */
  async use(lease: Lease): Promise<void> {
    this.#lease = lease;
    await this.#announce();
  }

  /** Records that the process runs, as soon as it has a lease. Idempotent. */
  start(): void {
    this.#isRunning = true;
    void this.#announce();
  }

  /** Records a clean stop. Sends its write at once, and resolves when that has ended. Idempotent. */
  async stop(): Promise<void> {
    const lease = this.#announced;
    this.#isRunning = false;
    this.#announced = undefined;
    // After a hand-over, the mark belongs to the successor.
    if (lease === undefined || lease.state === 'handed-over' || this.isRefused) return;
    const starting = this.#starting;
    await this.#writeStop();
    if (starting === undefined) return;
    // The start may have been applied after the stop.
    await starting;
    if (!this.#isRunning && !this.isRefused) await this.#writeStop();
  }

  async #announce(): Promise<void> {
    const lease = this.#lease;
    if (!this.#isRunning || lease === undefined || lease === this.#announced) return;
    this.#announced = lease;
    const client = this.#client;
    const { record, marks } = this.#keys;
    // A key that ends with the id of its lease would be listed as a lock.
    const mark = `${marks}${lease.id.toString(16)}-${this.#tag}`;
    const former = this.#marks.filter((one) => one !== mark);
    this.#marks = [...former.slice(-2), mark];
    for (let failures = 0; this.#announced === lease && lease.state === 'held'; failures++) {
      const written = client
        .txn()
        .then(put(mark, '', { lease }), put(record, this.#recordOf('running')), ...former.map((one) => del(one)))
        .commit()
        .then(
          () => undefined,
          (error: unknown) => error,
        );
      this.#starting = written;
      const error = await written;
      if (this.#starting === written) this.#starting = undefined;
      if (error === undefined && this.#marks.at(-1) === mark) this.#marks = [mark];
      this.isRefused = isConclaveError(error, 'permission-denied');
      if (error === undefined || !isRetryable(error, 'no-space')) return;
      await sleep(client.runtime, retryMsOf(client, failures));
    }
  }

  /** Deletes the own mark and looks for others in one transaction, so that exactly the last of several leaving processes finds none. */
  async #writeStop(): Promise<void> {
    const { record, marks } = this.#keys;
    const own = this.#marks.toSorted();
    const starts = [marks, ...own.map((mark) => `${mark}\0`)];
    const others = starts.map((start, at) => range(start, own[at] ?? (prefix(marks).end as Uint8Array)));
    const asLast = txn()
      .if(key(record).exists(), ...others.map((gap) => key(gap).version.equals(0)))
      .then(put(record, this.#recordOf('stopped')));
    const stop = this.#client.txn().then(asLast, ...own.map((mark) => del(mark)));
    // Without this write the stop looks like a death, which the doctor reports with its cure.
    await stop.commit({ deadlineMs: stopMs }).catch(() => undefined);
  }

  #recordOf(state: 'running' | 'stopped'): string {
    const client = this.#client;
    return JSON.stringify({ state, at: new Date(client.runtime.wall()), ...processOf(client) });
  }
}
