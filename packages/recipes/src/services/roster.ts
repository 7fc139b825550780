import { ConclaveError, type InvalidEntry, type KeyValue, type Namespace, prefix, type View } from '@conclave/sdk';
import { nearest } from '../core/arguments.ts';
import { Following, type FollowingStart } from '../core/following.ts';
import { parseJson } from '../core/json-text.ts';
import { LastGood } from '../core/last-good.ts';
import { pause, sleep } from '../core/time.ts';
import { unreachableBecause, withoutLogin } from './address.ts';
import { type Instance, type InstanceValues, instanceIn, misspeltIn, overrideIn, toInstance } from './instance.ts';
import { homeOf, overridesOf, type ServiceLayout } from './layout.ts';

/**
 * Time after which the store is asked whether vanished instances are gone for good. Instances that only lost their lease are back
 * by then.
 */
const confirmMs = 30_000;
/** Time for which a start with a last good state waits for the store. */
const startMs = 100;
const askAgainMs = 1_000;

/** Instance with the lease of its entry. Another lease means that the instance was restarted, or was away. */
export interface Listed {
  readonly instance: Instance;
  readonly run: bigint | undefined;
}

interface Known {
  readonly values: InstanceValues;
  readonly run: bigint | undefined;
}

/** Instance that vanished without draining. */
interface Vanished extends Known {
  readonly at: number;
  /** Number of instances before it vanished. */
  readonly among: number;
}

/** Content of one key. */
type Entry = { readonly id: string } & ({ readonly known: Known } | { readonly override: Partial<InstanceValues> });

export interface RosterInit {
  readonly client: Namespace;
  readonly service: string;
  readonly layout: ServiceLayout;
  /** File for the last good state. */
  readonly cache: string | undefined;
  onChange(listed: readonly Listed[]): void;
  /** Called when the client was closed and nothing will change anymore. */
  onEnd(): void;
}

/** Instances of a service in the store. Also keeps instances that vanished at once until the store confirms their removal. */
export class Roster {
  readonly #init: RosterInit;
  readonly #instances: string;
  readonly #overrides: string;
  readonly #lastGood: LastGood | undefined;
  readonly #following: Following;
  /** Parsed keys, so that each one is parsed only once. */
  readonly #read = new WeakMap<KeyValue, Entry | InvalidEntry>();
  readonly #gone = new Map<string, Vanished>();
  #present: ReadonlyMap<string, Known> = new Map();
  /** Overrides of operators, by instance. */
  #overridden: ReadonlyMap<string, Partial<InstanceValues>> = new Map();
  #invalid: readonly InvalidEntry[] = [];
  #isConfirming = false;
  #hasOutage = false;
  #saved: string | undefined;

  constructor(init: RosterInit) {
    const { client, service, layout, cache } = init;
    this.#init = init;
    this.#instances = layout.prefix(service);
    this.#overrides = overridesOf(service);
    this.#lastGood = cache === undefined ? undefined : new LastGood(cache, client.runtime);
    const home = homeOf(service);
    this.#following = new Following({
      client,
      // A single stream is enough if the keys have a common prefix.
      targets: this.#instances.startsWith(home) ? [prefix(home)] : [prefix(this.#instances), prefix(this.#overrides)],
      subject: `the instances of ${service}`,
      onKeys: (view) => this.#refresh(view),
      onEnd: init.onEnd,
    });
  }

  /** Keys that cannot be read, with the reason. */
  get invalid(): readonly InvalidEntry[] {
    return this.#invalid;
  }

  /** Whether the store has answered. */
  get isKnown(): boolean {
    return this.#following.view !== undefined;
  }

  /** Resolves once the store has answered. Waits at most `startMs` with a last good state, and not at all with `lazy`. */
  async open({ timeoutMs, lazy }: FollowingStart): Promise<void> {
    await this.#restore();
    const cachePath = this.#present.size > 0 ? this.#lastGood?.path : undefined;
    await this.#following.open({ timeoutMs, lazy, cachePath, wait: (client, signal) => pause(client, startMs, signal) });
  }

  async close(): Promise<void> {
    await this.#following.close();
    await this.#lastGood?.saved();
  }

  #refresh(view: View): void {
    const present = new Map<string, Known>();
    const overridden = new Map<string, Partial<InstanceValues>>();
    const invalid: InvalidEntry[] = [];
    for (const kv of view.values()) {
      const read = this.#parse(kv);
      if (read === undefined) continue;
      if ('error' in read) invalid.push(read);
      else if ('known' in read) present.set(read.id, read.known);
      else overridden.set(read.id, read.override);
    }
    const [at, among] = [this.#init.client.runtime.monotonic(), this.#present.size];
    for (const [id, known] of this.#present) {
      // An instance that leaves intentionally drains first.
      if (!present.has(id) && (known.values.state ?? 'up') === 'up') this.#gone.set(id, { ...known, at, among });
    }
    for (const id of present.keys()) this.#gone.delete(id);
    this.#present = present;
    this.#overridden = overridden;
    this.#invalid = invalid;
    if (this.#gone.size > 0) void this.#confirm();
    this.#notify(false);
  }

  #notify(isRestored: boolean): void {
    // Others may have replaced them, as in a rolling restart.
    const hasOutage = [...this.#gone.values()].some(({ among }) => 2 * this.#present.size < among);
    if (hasOutage && !this.#hasOutage)
      this.#warn({ vanished: this.#gone.size }, 'most instances of a service vanished at once; keeping them until the store confirms it');
    this.#hasOutage = hasOutage;
    const listed = [...this.#present].map((one) => this.#listedAs(one, isRestored));
    if (hasOutage) listed.push(...[...this.#gone].map((one) => this.#listedAs(one, true)));
    listed.sort((one, other) => (one.instance.id < other.instance.id ? -1 : 1));
    if (!isRestored) this.#save(listed);
    this.#init.onChange(listed);
  }

  #listedAs([id, { values, run }]: readonly [string, Known], isStale: boolean): Listed {
    return { instance: toInstance(id, { ...values, ...this.#overridden.get(id) }, isStale), run };
  }

  /** Asks the store after a while whether vanished instances are gone, and repeats this until it answers. */
  async #confirm(): Promise<void> {
    if (this.#isConfirming) return;
    this.#isConfirming = true;
    const { runtime } = this.#init.client;
    while (this.#gone.size > 0 && !this.#following.signal.aborted) {
      const oldest = Math.min(...[...this.#gone.values()].map(({ at }) => at));
      const waitMs = Math.max(askAgainMs, oldest + confirmMs - runtime.monotonic());
      await sleep(runtime, waitMs);
      const askedAt = runtime.monotonic();
      try {
        await this.#following.view?.reach({ maxStaleMs: 0 });
      } catch {
        // Without an answer, nothing is confirmed. A lasting outage has its own warning.
        continue;
      }
      for (const [id, { at }] of this.#gone) if (askedAt - at >= confirmMs) this.#gone.delete(id);
      this.#following.notifySoon();
    }
    this.#isConfirming = false;
  }

  /** Returns undefined for a key that is neither an instance nor an override, and may belong to a later release. */
  #parse(kv: KeyValue): Entry | InvalidEntry | undefined {
    const before = this.#read.get(kv);
    if (before !== undefined) return before;
    const isOverride = kv.key.startsWith(this.#overrides);
    if (!isOverride && !kv.key.startsWith(this.#instances)) return this.#misplaced(kv);
    const id = kv.key.slice((isOverride ? this.#overrides : this.#instances).length);
    let read: Entry | InvalidEntry;
    try {
      const given = isOverride ? parseJson(kv.value) : this.#init.layout.read(kv.value, id);
      read = isOverride ? { id, override: overrideIn(given) } : { id, known: { values: instanceIn(given), run: kv.lease } };
      this.#warnOfFlaws(kv, given as Partial<InstanceValues>);
    } catch (cause) {
      read = { key: kv.key, error: invalidValue(kv, cause), kv };
      this.#warn(
        { code: 'CONCLAVE_INVALID_INSTANCE', err: read.error, key: kv.key, revision: `${kv.modRevision}` },
        `the ${isOverride ? 'override' : 'instance'} ${withoutLogin(id)} of ${this.#init.service} cannot be read and is left out: correct or delete its key`,
      );
    }
    this.#read.set(kv, read);
    return read;
  }

  /** Reports a key whose folder resembles that of the instances or of the overrides. */
  #misplaced(kv: KeyValue): InvalidEntry | undefined {
    const [folder = ''] = kv.key.slice(homeOf(this.#init.service).length).split('/');
    const meant = nearest(folder, ['instances', 'overrides']);
    if (meant === undefined) return undefined;
    const reason = `a service has no keys below ${folder}/: did you mean ${meant}/?`;
    const read = { key: kv.key, error: invalidValue(kv, new TypeError(reason)), kv };
    this.#read.set(kv, read);
    this.#warn({ code: 'CONCLAVE_INVALID_INSTANCE', key: kv.key }, `${withoutLogin(kv.key)} has no effect, because ${reason}`);
    return read;
  }

  /** Warns of mistakes in an entry that stays in use. */
  #warnOfFlaws({ key, lease }: KeyValue, given: Partial<InstanceValues>): void {
    for (const [name, meant] of misspeltIn(given))
      this.#warn(
        { code: 'CONCLAVE_INVALID_INSTANCE', key },
        `the field "${name}" of ${withoutLogin(key)} has no effect: did you mean "${meant}"?`,
      );
    // An instance that registers itself has a lease, and warns in its own process.
    const reason = lease || given.address === undefined ? undefined : unreachableBecause(given.address);
    if (reason === undefined) return;
    this.#warn(
      { code: 'CONCLAVE_UNREACHABLE_ADDRESS', key },
      `${withoutLogin(key)} has an address that other machines cannot call, because ${reason}: correct or delete the key`,
    );
  }

  async #restore(): Promise<void> {
    await this.#lastGood?.read(`the instances of ${this.#init.service}`, (text) => {
      const { service, instances } = JSON.parse(text) as { service: unknown; instances: readonly { id: string }[] };
      if (service !== this.#init.service) throw new TypeError(`it belongs to the service ${service}`);
      this.#present = new Map(instances.map((one) => [one.id, { values: instanceIn(one), run: undefined }]));
      this.#saved = text;
      this.#notify(true);
    });
  }

  /** Saves the last good state. An empty list would be useless for a start. */
  #save(listed: readonly Listed[]): void {
    if (this.#lastGood === undefined || listed.length === 0) return;
    const text = JSON.stringify({ service: this.#init.service, instances: listed.map(({ instance }) => instance) });
    if (text !== this.#saved) this.#lastGood.save(text);
    this.#saved = text;
  }

  #warn(fields: object, message: string): void {
    this.#init.client.runtime.log.warn({ service: this.#init.service, ...fields }, message);
  }
}

function invalidValue({ key, modRevision: revision }: KeyValue, cause: unknown): ConclaveError<'invalid-value'> {
  const message = typeof cause === 'object' && cause !== null && 'message' in cause ? String(cause.message) : String(cause);
  const details = { key, issues: [{ message }], revision };
  return new ConclaveError({
    code: 'invalid-value',
    message: `invalid value of ${key}: ${message}`,
    outcome: 'not-applied',
    cause,
    details,
  });
}
