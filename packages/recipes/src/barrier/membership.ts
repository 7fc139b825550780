import {
  ConclaveError,
  del,
  get,
  isConclaveError,
  type KeyValue,
  key,
  type Lease,
  type Namespace,
  prefix,
  put,
  type RequestOptions,
  type View,
} from '@conclave/sdk';
import { LiveValue, onAbort, retry } from '@conclave/sdk/internal';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { processOf } from '../core/identity.ts';
import { Lifetime } from '../core/lifetime.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { type BarrierKeys, barrierKeys, describeParticipant, isWaiting, type Member, memberIn, passedIn } from './layout.ts';
import { type BarrierWaitOptions, namesOf, participantLost, type Waiter, waitForOthers } from './waiting.ts';

/** State of a barrier, as this process knows it. */
export interface BarrierState {
  /** False while the store does not answer, and once this participant has left or lost its place. */
  readonly isSynced: boolean;
  /** Participants that were lost and not yet reported by `wait`, or the reason why this one no longer takes part. */
  readonly issues: readonly string[];
  /** Number of participants that have joined, with this one. */
  readonly joined: number;
  /** Number of participants that wait. */
  readonly waiting: number;
}

export interface MembershipSettings {
  readonly name: string;
  readonly parties: number;
  readonly participant: string;
}

/** Returns an identity that a participant shares with its replacement after a restart. */
function identityOf({ participant, kv }: Member): string {
  return participant ?? kv.key;
}

/** Place of one participant at a barrier. DESIGN.md has the protocol. */
export class Membership {
  readonly live: LiveValue<BarrierState> = new LiveValue<BarrierState>({ isSynced: true, issues: [], joined: 0, waiting: 0 });
  readonly #client: Namespace;
  readonly #settings: MembershipSettings;
  readonly #subject: string;
  readonly #keys: BarrierKeys;
  readonly #lease: Lease;
  readonly #own: string;
  readonly #resilientView: ResilientView;
  readonly #lifetime: Lifetime;
  /** Aborts when the participant has left or lost its place. Closing first lets a wait withdraw its arrival. */
  readonly #place = new AbortController();
  /** Revision of the latest write to the own key. */
  #revision = 0n;
  /** Latest revision of the own key in the view. */
  #seen = 0n;
  #passed = 0n;
  /** Revision of the write of `#passed`. */
  #passedAt = 0n;
  #members: readonly Member[] = [];
  #lost: Member[] = [];
  #waiter: (Waiter & { hasArrived: boolean }) | undefined;
  #waiting: Promise<void> | undefined;
  #isOpening = false;
  #leaving: Promise<void> | undefined;

  constructor(client: Namespace, settings: MembershipSettings, lease: Lease) {
    this.#client = client;
    this.#settings = settings;
    this.#subject = `the barrier "${settings.name}"`;
    this.#lifetime = new Lifetime(this.#subject, () => this.#shutDown());
    this.#keys = barrierKeys(settings.name);
    this.#lease = lease;
    this.#own = this.#keys.members + lease.id.toString(16);
    this.#resilientView = new ResilientView({
      client,
      targets: [prefix(this.#keys.all)],
      subject: `the participants of ${this.#subject}`,
      // A view that replaces a failed one does not report the differences.
      onView: (view) => {
        this.#lost = [...new Set([...this.#lost, ...this.#members.filter(({ kv }) => view.get(kv.key) === undefined)])];
      },
      onChange: (_, change) => {
        const member = change.type === 'removed' ? memberIn(change.old) : undefined;
        if (member?.parties === settings.parties) this.#lost.push(member);
      },
      onKeys: (view) => this.#onKeys(view),
      onSynced: (isSynced) => this.live.set({ ...this.live.value, isSynced }),
      onEnd: () => void this.#lifetime.close('client-closed'),
    });
  }

  checkAge(): void {
    this.#resilientView.checkAge();
  }

  async join(limit: RequestOptions): Promise<void> {
    this.#lifetime.defer(onAbort(this.#lease.signal, () => void this.#leave(this.#placeLost(this.#lease.signal.reason))));
    this.#lifetime.closeWithClient(this.#client);
    try {
      await this.#orLeave(this.#write(false, limit));
      if (limit.signal?.aborted === true) throw this.#closed('cancelled');
      this.#lifetime.closeOnAbort(limit.signal);
      await this.#resilientView.open({ timeoutMs: limit.deadlineMs });
      this.#place.signal.throwIfAborted();
      const earlier = this.#membersIn(this.#resilientView.view as View).filter(({ kv }) => kv.createRevision < this.#revision);
      this.#assertAgreement(earlier);
      await this.#replaceNamesakes(earlier, limit);
    } catch (error) {
      await this.#leave(error);
      throw error;
    }
  }

  async wait(options: BarrierWaitOptions): Promise<void> {
    if (this.#waiting !== undefined)
      throw invalidArgument(`this participant already waits at ${this.#subject}: call barrier() for each party`);
    if (this.#lifetime.isClosing || this.#place.signal.aborted) throw this.#place.signal.reason ?? this.#closed('cancelled');
    if (options.signal?.aborted === true)
      throw recipeError('cancelled', `waiting for ${this.#subject} was cancelled`, options.signal.reason);
    if (this.#hasLosses()) throw this.#takeLost();
    this.#waiting = this.#pass(options);
    try {
      await this.#waiting;
    } finally {
      this.#waiting = undefined;
    }
  }

  close(): Promise<void> {
    return this.#lifetime.close();
  }

  /** Leaves, after a wait in progress has found out whether it was let through. */
  async #shutDown(): Promise<void> {
    const error = this.#closed((this.#lifetime.signal.reason as ConclaveError).code);
    this.#waiter?.reject(error);
    await this.#waiting?.catch(() => undefined);
    await this.#leave(error);
  }

  async #pass(options: BarrierWaitOptions): Promise<void> {
    const { signal } = this.#place;
    const arriving = this.#orLeave(this.#write(true, { signal }));
    const start = (given: Waiter): (() => void) => {
      const waiter = { ...given, hasArrived: false };
      this.#waiter = waiter;
      arriving.then(() => {
        waiter.hasArrived = true;
        this.#resilientView.notify();
      }, waiter.reject);
      return () => {
        this.#waiter = undefined;
      };
    };
    try {
      await waitForOthers(
        this.#client,
        { subject: this.#subject, timeoutCode: 'barrier-timeout', progress: () => this.#progress(), start },
        options,
      );
    } catch (error) {
      await arriving;
      signal.throwIfAborted();
      if (!(await this.#orLeave(this.#withdraw()))) return;
      // A loss counts as reported only here, because a wait that was let through does not report it.
      throw isConclaveError(error, 'participant-lost') && this.#hasLosses() ? this.#takeLost() : error;
    }
  }

  /** Writes the own key. The condition makes a repeated or late request harmless. */
  async #write(hasArrived: boolean, limit: RequestOptions): Promise<void> {
    const writing = this.#client.background
      .txn()
      .if(key(this.#own).modRevision.equals(this.#revision))
      .then(this.#putOwn(hasArrived))
      .else(get(this.#own));
    const result = await retry(this.#client, limit, (rest) => writing.commit(rest));
    this.#revision = result.succeeded ? result.revision : this.#revisionOfOwnWrite(result[0], hasArrived);
  }

  /** A comparison fails if an earlier attempt was applied. Any other state of the key comes from a restore or from someone else. */
  #revisionOfOwnWrite(stored: KeyValue | undefined, hasArrived: boolean): bigint {
    if (stored === undefined || stored.modRevision <= this.#revision || memberIn(stored)?.hasArrived !== hasArrived)
      throw this.#placeLost();
    return stored.modRevision;
  }

  /** Deletes the keys that this participant had before a restart, so that it cannot count twice in a round. */
  async #replaceNamesakes(earlier: readonly Member[], limit: RequestOptions): Promise<void> {
    for (const { kv } of earlier.filter(({ participant }) => participant === this.#settings.participant))
      await retry(this.#client, limit, (rest) => this.#client.background.delete(kv.key, rest));
  }

  /** Takes the arrival back. Resolves with false if it was let through first. */
  async #withdraw(): Promise<boolean> {
    const arrival = this.#revision;
    const { signal } = this.#place;
    if (this.#passed >= arrival) return false;
    for (let passedAt = this.#passedAt; ;) {
      const withdrawing = this.#client.background
        .txn()
        .if(key(this.#own).modRevision.equals(arrival), key(this.#keys.passed).modRevision.equals(passedAt))
        .then(this.#putOwn(false))
        .else(get(this.#own), get(this.#keys.passed));
      const result = await retry(this.#client, { signal }, (rest) => withdrawing.commit(rest));
      if (result.succeeded || result[0]?.modRevision !== arrival) {
        this.#revision = result.succeeded ? result.revision : this.#revisionOfOwnWrite(result[0], false);
        return true;
      }
      if (passedIn(result[1]) >= arrival) return false;
      passedAt = result[1]?.modRevision ?? 0n;
    }
  }

  #putOwn(hasArrived: boolean): ReturnType<typeof put> {
    const { participant, parties } = this.#settings;
    const arrivedAt = hasArrived ? new Date(this.#client.runtime.wall()).toISOString() : undefined;
    const record = { participant, parties, hasArrived, arrivedAt, ...processOf(this.#client) };
    return put(this.#own, JSON.stringify(record), { lease: this.#lease.id });
  }

  #onKeys(view: View): void {
    if (this.#place.signal.aborted) return;
    const { parties } = this.#settings;
    const own = view.get(this.#own);
    const stored = view.get(this.#keys.passed);
    const least = view.revision >= this.#revision ? this.#revision : this.#seen;
    if (own === undefined || own.modRevision < least || passedIn(stored) < this.#passed) return void this.#leave(this.#placeLost());
    this.#seen = own.modRevision;
    this.#passed = passedIn(stored);
    this.#passedAt = stored?.modRevision ?? 0n;
    this.#members = this.#membersIn(view).filter((member) => member.parties === parties);
    const present = new Set(this.#members.map(identityOf));
    this.#lost = present.size >= parties ? [] : this.#lost.filter((member) => !present.has(identityOf(member)));
    const queue = this.#members.filter((member) => isWaiting(member, this.#passed)).map(({ kv }) => kv.modRevision);
    this.live.set({ ...this.live.value, issues: this.#issues(), joined: present.size, waiting: queue.length });
    if (this.#waiter?.hasArrived !== true || own.modRevision < this.#revision) return;
    if (this.#passed >= this.#revision) this.#waiter.resolve();
    else if (this.#lost.length > 0) this.#waiter.reject(participantLost(this.#subject, this.#lost));
    else if (queue.filter((revision) => revision <= this.#revision).length === parties) this.#open(view.revision);
    else this.#waiter.onBlocked();
  }

  /** Lets all arrivals up to the own one through, unless a key of the barrier was written after `seen`. */
  #open(seen: bigint): void {
    if (this.#isOpening) return;
    this.#isOpening = true;
    const opening = this.#client.background
      .txn()
      .if(key(prefix(this.#keys.all)).modRevision.lessThan(seen + 1n), key(this.#own).exists())
      .then(put(this.#keys.passed, `${this.#revision}`));
    this.#orLeave(retry(this.#client, { signal: this.#place.signal }, (rest) => opening.commit(rest))).then(
      () => {
        this.#isOpening = false;
        if (this.#resilientView.view?.revision !== seen) this.#resilientView.notify();
      },
      // The wait gets the error, as the reason for leaving.
      () => undefined,
    );
  }

  #membersIn(view: View): Member[] {
    return [...view.values()].flatMap((kv) => (kv.key.startsWith(this.#keys.members) ? (memberIn(kv) ?? []) : []));
  }

  /** Throws if the oldest participant has another number of `parties`. A later one does not count, because it may be refused itself. */
  #assertAgreement(earlier: readonly Member[]): void {
    const { parties } = this.#settings;
    const [other] = earlier.toSorted((one, next) => Number(one.kv.createRevision - next.kv.createRevision));
    if (other === undefined || other.parties === parties) return;
    const message = `${this.#subject} has ${other.parties} parties for ${describeParticipant(other)}, not ${parties}: use the same number, or another name`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }

  #issues(): readonly string[] {
    return this.#lost.length === 0 ? [] : [participantLost(this.#subject, this.#lost).message];
  }

  /** First applies the changes of this turn, so that `state` agrees with a loss, and one with a replacement is dropped. */
  #hasLosses(): boolean {
    if (this.#lost.length > 0) this.#resilientView.notify();
    return this.#lost.length > 0;
  }

  #takeLost(): ConclaveError {
    const error = participantLost(this.#subject, this.#lost.splice(0));
    this.live.set({ ...this.live.value, issues: [] });
    return error;
  }

  #progress(): string {
    const { parties } = this.#settings;
    const working = this.#members.filter((member) => !isWaiting(member, this.#passed));
    const missing = Math.max(0, parties - (this.#members.length - working.length));
    const stale = this.live.value.isSynced ? '' : ', but the store does not answer';
    return `${missing} of ${parties} are missing${working.length === 0 ? '' : `; joined and not arrived: ${namesOf(working)}`}${stale}`;
  }

  /** Leaves the barrier if `work` fails. Otherwise the others could count an arrival whose state this process no longer knows. */
  async #orLeave<T>(work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      void this.#leave(isConclaveError(error, 'lease-not-found') ? this.#placeLost(error) : error);
      throw this.#place.signal.reason;
    }
  }

  #placeLost(cause?: unknown): ConclaveError {
    const why = cause === undefined ? 'another joined with the same name, or its keys were deleted or restored' : 'its lease has ended';
    return recipeError(
      'barrier-lost',
      `this participant has lost its place at ${this.#subject}, because ${why}: call barrier() again`,
      cause,
      'unknown',
    );
  }

  #closed(code: string): ConclaveError {
    return new ConclaveError({ code, message: `this participant has left ${this.#subject}`, outcome: 'not-applied' });
  }

  async #leave(reason: unknown): Promise<void> {
    if (!this.#place.signal.aborted) {
      this.#place.abort(reason);
      this.#waiter?.reject(reason);
      this.live.set({ ...this.live.value, isSynced: false, issues: [(reason as Error).message] });
      this.live.end();
      this.#leaving = this.#cleanUp();
    }
    await this.#leaving;
  }

  async #cleanUp(): Promise<void> {
    await this.#resilientView.close();
    try {
      await this.#lease.revoke();
      await this.#client.background
        .txn()
        .if(key(prefix(this.#keys.members)).missing())
        .then(del(this.#keys.passed))
        .commit();
    } catch (err) {
      this.#client.runtime.log.warn({ err }, `leaving ${this.#subject} failed: the place is free when its lease expires`);
    }
    void this.#lifetime.close();
  }
}
