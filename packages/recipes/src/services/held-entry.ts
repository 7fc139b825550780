import cluster from 'node:cluster';
import {
  ConclaveError,
  type HeldKey,
  isConclaveError,
  isRetryable,
  key as keyOf,
  type Namespace,
  put,
  type RequestOptions,
  type Session,
} from '@conclave/sdk';
import { Backoff, isLoopback, Overdue, pause } from '@conclave/sdk/internal';
import { hostAndPortOf } from './address.ts';

/** Pauses between attempts to take over the entry of an earlier run. */
const takeOverMsMin = 50;
const takeOverMsMax = 2_000;

export interface HeldEntryInit {
  readonly client: Namespace;
  readonly key: string;
  /** Undefined if the entry is not in a store. */
  readonly session: Session | undefined;
  /** Aborted when the instance begins to leave. */
  readonly signal: AbortSignal;
  /** Returns the value that the entry should have now, or undefined for no entry. */
  value(): string | undefined;
  /** Returns the address in a value. Throws if callers cannot read it. */
  addressIn(value: string): string;
  /** @param predicate - rest of a sentence that begins with the instance */
  warn(fields: object, predicate: string): void;
  onChange(): void;
}

/** Keeps the key of an instance in the store, and warns while that fails. */
export class HeldEntry {
  /** Set while `register` waits for the entry, and reports problems itself. */
  isAwaited = false;
  readonly #init: HeldEntryInit;
  readonly #overdue: Overdue;
  #held: HeldKey | undefined;
  #hasBegun = false;
  #isTakingOver = false;
  /** Error of the latest attempt to take the entry over. */
  #takeOverError: unknown;
  #removal: Promise<void> | undefined;

  constructor(init: HeldEntryInit) {
    this.#init = init;
    this.#overdue = new Overdue(init.client.runtime, () => this.#onOverdue());
    init.signal.addEventListener('abort', () => this.#overdue.set(false));
  }

  /** Set once the entry was in place. From then on, another process that has the key is a newer run, and keeps it. */
  get hasBegun(): boolean {
    return this.#hasBegun;
  }

  get isTaken(): boolean {
    return this.#hasBegun && this.#held?.state.state === 'taken';
  }

  /** Reason why the entry is not in place; undefined if it is, or if none is wanted. */
  get problem(): string | undefined {
    return problems[this.#held?.state.state ?? 'held'];
  }

  async release(): Promise<void> {
    await this.#held?.release();
  }

  /** Writes or removes the entry. */
  async place(options: RequestOptions): Promise<void> {
    // A key cannot be held again while it is being released. Errors of the release are reported to its own caller.
    await this.#removal?.catch(() => undefined);
    const value = this.#init.value();
    const held = this.#held;
    const { session } = this.#init;
    if (session === undefined) {
      this.#hasBegun = true;
    } else if (value === undefined) {
      this.#held = undefined;
      this.#overdue.set(false);
      this.#removal = held?.release();
      this.#init.onChange();
      await this.#removal;
    } else if (held === undefined) {
      if (this.#init.signal.aborted)
        throw new ConclaveError({ code: 'hold-released', message: 'the instance has left: register it again', outcome: 'not-applied' });
      const begun = this.#hold(session, value);
      await this.#orTaken(begun, begun.placed(options)).catch((error: unknown) => {
        throw isConclaveError(error, 'key-taken') ? this.#notTakenOver() : error;
      });
    } else {
      await this.#orTaken(held, held.update(value, options));
    }
  }

  /**
   * Also resolves when a process that started later has the entry. If that process leaves, this one takes the entry back with its
   * new value.
   */
  #orTaken(held: HeldKey, placed: Promise<void>): Promise<void> {
    return new Promise((resolve, reject) => {
      const status = held.status().subscribe(({ state }) => {
        if (state === 'taken' && this.#hasBegun) resolve();
      });
      placed.then(resolve, reject).finally(() => status.unsubscribe());
    });
  }

  /** Returns the error for an entry of an earlier run that could not be replaced. Its mere existence is never the reason. */
  #notTakenOver(): unknown {
    const cause = this.#takeOverError;
    if (cause !== undefined && !isRetryable(cause)) return cause;
    const message =
      'the entry of an earlier run of the instance was not replaced in time: check that the store is reachable and accepts writes';
    return new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'unknown', cause });
  }

  #hold(session: Session, value: string): HeldKey {
    const held = session.hold(this.#init.key, value);
    this.#held = held;
    held.status().subscribe((status) => {
      if (status.state === 'held') this.#hasBegun = true;
      else if (status.state === 'taken' && !this.#hasBegun) void this.#takeOver(session, held);
      if (this.#held !== held || this.#init.signal.aborted) return;
      this.#overdue.set(status.state !== 'held');
      this.#init.onChange();
      if (status.state === 'failed' && !this.isAwaited) this.#warnOfRefusal(status.error);
    });
    return held;
  }

  #onOverdue(): void {
    const held = this.#held;
    const { session } = this.#init;
    if (held === undefined || session === undefined || session.state.state === 'handed-over') return;
    const status = held.state;
    const code = 'CONCLAVE_NOT_REGISTERED';
    if (status.state === 'failed') {
      // The permission may have been granted since. Another failure warns again.
      held.update(held.valueBytes).catch(() => undefined);
    } else if (status.state === 'taken') {
      // Workers behind one port share their entry.
      if (this.#addressIn(status.kv.value) !== this.#addressIn(held.value))
        this.#init.warn({ code }, 'gets no calls, because a process with another address has the same id: give each instance its own id');
      else if (isLoopback(hostAndPortOf(this.#addressIn(held.value) ?? '').host) && !cluster.isWorker)
        this.#init.warn(
          { code },
          'shares its id and its loopback address with another process, so callers see one instance: register the host name or IP ' +
            'address of each machine, or give each instance its own id',
        );
    } else if (status.state === 'released') {
      this.#init.warn({ code }, 'is not registered, because its session was closed: close the instance too, or register it again');
    } else {
      // Without a lease, the signal of the session has the reason.
      const err: unknown = session.signal.reason?.cause;
      this.#init.warn({ code, err }, 'has not been registered for 30 s or more: check that the store is reachable and accepts writes');
    }
  }

  #addressIn(value: string): string | undefined {
    try {
      return this.#init.addressIn(value);
    } catch {
      // Callers cannot read this entry either.
      return undefined;
    }
  }

  #warnOfRefusal(err: unknown): void {
    this.#init.warn(
      { code: 'CONCLAVE_NOT_REGISTERED', err },
      'cannot write its entry, so callers miss it or see old values: check the permissions of the user',
    );
  }

  /**
   * Overwrites the entry of an earlier run. If several processes have the same id, such as the workers behind one port, the last
   * one that started has the entry, and the others wait until it is gone.
   */
  async #takeOver(session: Session, held: HeldKey): Promise<void> {
    if (this.#isTakingOver) return;
    this.#isTakingOver = true;
    const { client } = this.#init;
    for (let attempt = 0; held.state.state === 'taken' && !this.#hasBegun && !this.#init.signal.aborted; attempt++) {
      try {
        const { guard, lease } = session;
        const isUnchanged = keyOf(this.#init.key).modRevision.equals(held.state.kv.modRevision);
        // The write may be sent twice, because at most one copy passes the comparison of the revision.
        const copyable: RequestOptions & { onCopy(): void } = { onCopy() {} };
        await client.background
          .txn()
          .if(guard, isUnchanged)
          .then(put(this.#init.key, held.valueBytes, { lease }))
          .commit(copyable);
        this.#takeOverError = undefined;
      } catch (err) {
        this.#takeOverError = err;
        // A session without a lease will get a new one.
        if (!isRetryable(err) && session.slackMs > 0) this.#warnOfRefusal(err);
      }
      // The session will soon notice that it has the key.
      await pause(client, Backoff.ceilingMs(takeOverMsMin, takeOverMsMax, attempt), this.#init.signal);
    }
    this.#isTakingOver = false;
  }
}

const problems = {
  held: undefined,
  pending: 'the entry is not in the store yet, or the store does not answer',
  taken: 'the entry belongs to another process with the same id',
  failed: 'the store refuses the entry: check the permissions of the user',
  released: 'the entry was removed, because the instance or its session was closed',
} as const;
