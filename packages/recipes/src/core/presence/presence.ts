/**
 * Records that a service, a schedule, a group or an election should have a process. `operations/core/absence.ts` reads the records. See
 * "Records of what should be there" in DESIGN.md.
 */

import { del, isConclaveError, isRetryable, key, type Lease, type Namespace, prefix, put, range, type Session, txn } from '@conclave/sdk';
import { Backoff, sleep, within } from '@conclave/sdk/internal';
import { namePart } from '../arguments.ts';
import { processOf } from '../identity.ts';
import { DeathSweep, type LedgerKeys } from './deaths.ts';

/** Recipe whose processes the store remembers. */
export type AbsenceKind = 'service' | 'job' | 'shards' | 'election';

/** Prefix of all records. Ends with the version of the format. */
export const presenceRoot = 'conclave/presence/1/';

const nouns: Readonly<Record<AbsenceKind, string>> = { service: 'service', job: 'job', shards: 'group', election: 'election' };
const retryMsMin = 500;
const retryMsMax = 30_000;
/** Time limit for the write of a stop. A pending request keeps the process alive. */
const stopMs = 2_000;
/** Bounds of the time for which a recipe that closes waits for that write. A client gives its recipes 2 s to close. */
const leaveMsMin = 250;
const leaveMsMax = 1_500;

export function presenceRootOf(kind: AbsenceKind): string {
  return `${presenceRoot}${kind}/`;
}

/** Keys of one name. */
export interface PresenceKeys extends LedgerKeys {
  readonly kind: AbsenceKind;
  /** For messages, such as `the service "cart"`. */
  readonly subject: string;
  /** Last start or clean stop. It has no lease. */
  readonly record: string;
  /** Prefix of `starts` and `deaths`. */
  readonly ledger: string;
}

export function presenceKeysOf(kind: AbsenceKind, name: string): PresenceKeys {
  const folder = `${presenceRootOf(kind)}${namePart(name)}/`;
  const ledger = `${folder}ledger/`;
  return {
    kind,
    subject: `the ${nouns[kind]} ${JSON.stringify(name)}`,
    record: `${folder}record`,
    marks: `${folder}live/`,
    ledger,
    starts: `${ledger}starts/`,
    deaths: `${ledger}deaths`,
  };
}

/** Returns the pause before another attempt at a record, in milliseconds. */
export function retryMsOf({ runtime }: Namespace, failures: number): number {
  return new Backoff(runtime, retryMsMin, retryMsMax).at(failures);
}

/** Returns the time for which a recipe that closes waits for a write. It grows with the answer time of the store. */
export function leaveMsOf({ context }: Namespace): number {
  return Math.min(Math.max(leaveMsMin, context.timeoutMs), leaveMsMax);
}

/** Resolves when a write has ended, or after {@link leaveMsOf}. */
export async function waitBriefly(client: Namespace, written: Promise<unknown>): Promise<void> {
  await within(client.runtime, leaveMsOf(client), written);
}

/** Warns of a failed write of a record. A missing permission is skipped, because older roles lack it, and the doctor says so. */
export function warnOfRecord({ runtime }: Namespace, err: unknown, message: string): void {
  if (!isConclaveError(err, 'permission-denied')) runtime.log.warn({ code: 'CONCLAVE_PRESENCE_NOT_RECORDED', err }, message);
}

/** Warns of a start that was not recorded. */
export function warnOfStart(client: Namespace, err: unknown, subject: string): void {
  warnOfRecord(
    client,
    err,
    `the start of ${subject} was not recorded, so the doctor may be wrong about it: remove the cause, and restart the process`,
  );
}

/** Result of a write: its revision, or its error. */
type Written = { readonly revision?: bigint; readonly responses?: readonly unknown[]; readonly error?: unknown };

export type Marking =
  /** Puts a mark of its own on the lease. The tag tells the users of one lease apart. */
  | { readonly tag: string }
  /** Uses a key of the recipe as the mark, which it neither writes nor deletes. `marks` is then the prefix of such keys. */
  | { readonly key: string };

/** Writes the start and the clean stop of one process. It never throws, because the recipe works without its record. */
export class Presence {
  /** Set if the store refuses the record for good, as it does for a role that is older than the records. */
  isRefused = false;
  readonly #client: Namespace;
  readonly #keys: PresenceKeys;
  readonly #marking: Marking;
  #lease: Lease | undefined;
  #markedAt = 0n;
  /** Lease under which this process counts as running. Undefined before the start and after the stop. */
  #announced: Lease | undefined;
  /** Id of that lease, once the store has the start. A lease that is regained keeps its id and its mark. */
  #confirmedId: bigint | undefined;
  #isRunning = false;
  #hasSwept = false;
  /** Set while the last stop has not reached the store, so that the mark may still be there. */
  #isStopPending = false;
  /** Marks that this process may have in the store. A lost lease can live on there. */
  #marks: readonly string[] = [];
  /** Write of a start that has no answer yet. */
  #starting: Promise<Written> | undefined;

  constructor(client: Namespace, keys: PresenceKeys, marking: Marking) {
    this.#client = client;
    this.#keys = keys;
    this.#marking = marking;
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

  /**
   * Moves the mark to a new lease. Resolves when the store has accepted or refused it.
   *
   * @param markedAt - revision of the mark, if it is a key of the recipe
   */
  async use(lease: Lease, markedAt = 0n): Promise<void> {
    this.#lease = lease;
    this.#markedAt = markedAt;
    await this.#announce();
  }

  /** Records that the process runs, as soon as it has a lease. Idempotent. */
  start(): void {
    this.#isRunning = true;
    void this.#announce();
  }

  /**
   * Records a clean stop. Sends its write at once, and resolves when that has ended. Idempotent.
   *
   * @param ignoresOthers - records the stop although other marks exist
   */
  async stop(ignoresOthers = false): Promise<void> {
    const lease = this.#announced;
    this.#isRunning = false;
    this.#announced = undefined;
    this.#confirmedId = undefined;
    // After a hand-over, the mark belongs to the successor.
    if (lease === undefined || lease.state === 'handed-over' || this.isRefused) return;
    const starting = this.#starting;
    const stoppedAt = await this.#writeStop(ignoresOthers);
    if (starting === undefined || stoppedAt === undefined) return;
    const { revision, error } = await starting;
    const mayBeLater = revision === undefined ? isConclaveError(error) && error.outcome !== 'not-applied' : revision > stoppedAt;
    if (mayBeLater && !this.#isRunning) await this.#writeStop(ignoresOthers);
  }

  /** Repeats a stop that has not reached the store, for as long as the lease of the mark may last. */
  async completeStop(mayLast: () => boolean): Promise<void> {
    const isNeeded = (): boolean => this.#isStopPending && !this.#isRunning && mayLast();
    for (let failures = 0; isNeeded(); failures++) {
      await sleep(this.#client.runtime, retryMsOf(this.#client, Math.min(1, failures)), { background: true });
      if (isNeeded()) await this.#writeStop(false);
    }
  }

  async #announce(): Promise<void> {
    const lease = this.#lease;
    if (!this.#isRunning || lease === undefined || lease === this.#announced) return;
    this.#announced = lease;
    if (lease.id === this.#confirmedId) return;
    this.#confirmedId = undefined;
    const client = this.#client;
    const { subject, record, marks } = this.#keys;
    const marking = this.#marking;
    // A key that ends with the id of its lease would be listed as a lock.
    const mark = 'key' in marking ? marking.key : `${marks}${lease.id.toString(16)}-${marking.tag}`;
    const former = this.#marks.filter((one) => one !== mark);
    // Always keeps the first mark, which is the last confirmed one. If its start key were never deleted, it would count as a crash.
    this.#marks = [...former.slice(0, 1), ...former.slice(1).slice(-2), mark];
    const moves = 'key' in marking ? [] : [put(mark, '', { lease }), ...former.flatMap((one) => [del(one), del(this.#startOf(one))])];
    // A late copy must not turn a stop into a start. With a mark of its own, it fails once the lease is gone.
    const conditions = 'key' in marking ? [key(mark).exists(), key(this.#startOf(mark)).modRevision.lessThan(this.#markedAt)] : [];
    const isLatest = 'key' in marking ? [key(record).modRevision.lessThan(this.#markedAt)] : [];
    for (let failures = 0; this.#announced === lease && lease.state === 'held'; failures++) {
      const sweep = this.#hasSwept ? undefined : new DeathSweep(client, this.#keys, lease.ttlSeconds);
      const value = this.#recordOf('running');
      const recording = txn()
        .if(...isLatest)
        .then(put(record, value));
      const written = client.background
        .txn()
        .if(...conditions)
        .then(...moves, recording, put(this.#startOf(mark), value), ...(sweep?.reads ?? []))
        .commit()
        .then(
          ({ revision, responses }): Written => ({ revision, responses }),
          (error: unknown): Written => ({ error }),
        );
      this.#starting = written;
      const { error, responses = [] } = await written;
      if (responses.length > 0 && this.#isRunning) {
        this.#hasSwept = true;
        void sweep?.run(responses, () => this.#isRunning);
      }
      if (this.#starting === written) this.#starting = undefined;
      if (error === undefined && this.#marks.at(-1) === mark) this.#marks = [mark];
      if (error === undefined && this.#announced === lease) this.#confirmedId = lease.id;
      this.isRefused = isConclaveError(error, 'permission-denied');
      // If the lease is gone or was replaced, the next lease or the stop writes the record.
      if (error === undefined || this.#announced !== lease || isConclaveError(error, 'lease-not-found')) return;
      if (!isRetryable(error, 'no-space')) return warnOfStart(client, error, subject);
      await sleep(client.runtime, retryMsOf(client, failures), { background: true });
    }
  }

  /**
   * Deletes the own mark and looks for others in one transaction, so that exactly the last of several leaving processes finds none.
   * Returns the revision, or undefined after a failure.
   */
  async #writeStop(ignoresOthers: boolean): Promise<bigint | undefined> {
    const { kind, subject, record, marks, ledger } = this.#keys;
    const own = this.#marks.toSorted();
    const starts = ignoresOthers ? [] : [marks, ...own.map((mark) => `${mark}\0`)];
    const others = starts.map((start, at) => range(start, own[at] ?? (prefix(marks).end as Uint8Array)));
    // Programs make up names of elections as they go, and such records would pile up.
    const ending = kind === 'election' ? del(record) : put(record, this.#recordOf('stopped'));
    const asLast = txn()
      .if(key(record).exists(), ...others.map((gap) => key(gap).version.equals(0)))
      .then(ending, del(prefix(ledger)));
    const deleted = [...own.map((mark) => this.#startOf(mark)), ...('key' in this.#marking ? [] : own)];
    const stop = this.#client.background.txn().then(asLast, ...deleted.map((one) => del(one)));
    const message = `the stop of ${subject} was not recorded, so the doctor may report a death: if it is gone for good, run conclave forget`;
    try {
      const { revision } = await stop.commit({ deadlineMs: stopMs });
      this.#isStopPending = false;
      return revision;
    } catch (err) {
      // A candidate that was cut off has left the election already, and its program knows that.
      const hasLeft = kind === 'election' && this.#lease?.state === 'lost';
      if (!this.#isStopPending && !hasLeft) warnOfRecord(this.#client, err, message);
      this.#isStopPending = isRetryable(err);
      return undefined;
    }
  }

  #startOf(mark: string): string {
    return this.#keys.starts + mark.slice(this.#keys.marks.length);
  }

  #recordOf(state: 'running' | 'stopped'): string {
    const client = this.#client;
    return JSON.stringify({ state, at: new Date(client.runtime.wall()), ...processOf(client) });
  }
}
