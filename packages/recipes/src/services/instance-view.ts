import { ConclaveError, type InvalidEntry, type KeyValue, type Namespace, prefix, type View } from '@conclave/sdk';
import { describeError, sleep, withoutLogin } from '@conclave/sdk/internal';
import { claimCache } from '../core/files/cache-claims.ts';
import { parseJson } from '../core/json-text.ts';
import { ResilientView, type ResilientViewStart } from '../core/resilient-view.ts';
import { unreachableBecause } from './address.ts';
import { type Instance, type InstanceValues, misspeltIn, toInstance } from './instance.ts';
import { InstanceCache } from './instance-cache.ts';
import { homeOf, misplacedBecause, overridesOf, type ServiceLayout } from './layout.ts';
import { type InstanceRecord, instanceRecordIn, type OverrideRecord, overrideRecordIn, type WhyNoCalls, whyNoCallsOf } from './records.ts';

/**
 * Time after which the store is asked whether vanished instances are gone for good. Instances that only lost their lease are back
 * by then.
 */
const confirmMs = 30_000;
const askAgainMs = 1_000;

interface InstanceEntry {
  readonly record: InstanceRecord;
  /** Lease of the entry. Another lease means that the instance was restarted, or was away. Undefined in the cache. */
  readonly lease: bigint | undefined;
}

/** Instance with its override applied. */
export interface ListedInstance extends InstanceEntry {
  readonly instance: Instance;
  readonly whyNoCalls: WhyNoCalls | null;
}

/** Instance that vanished without draining. */
interface Vanished extends InstanceEntry {
  readonly at: number;
  /** Number of instances before it vanished. */
  readonly countBefore: number;
}

/** Content of one key. */
type Content = ({ readonly id: string } & ({ readonly known: InstanceEntry } | { readonly override: OverrideRecord })) | InvalidEntry;

interface Parsed {
  readonly kv: KeyValue;
  /** Undefined for a key that is neither an instance nor an override, and may belong to a later release. */
  readonly content: Content | undefined;
}

export interface InstanceViewInit {
  readonly client: Namespace;
  readonly service: string;
  readonly layout: ServiceLayout;
  /** File for the last good state. */
  readonly cache: string | undefined;
  /**
   * @param changes - by id; undefined for an instance that is gone
   * @param instances - ordered by id; undefined if none of them has changed
   */
  onChange(changes: ReadonlyMap<string, ListedInstance | undefined>, instances: readonly Instance[] | undefined): void;
  onSynced(isSynced: boolean): void;
  /** Called when the client was closed or the signal aborted. The owner must then call `close`. */
  onEnd(): void;
}

/** Instances of a service in the store. Also keeps instances that vanished at once until the store confirms their removal. */
export class InstanceView {
  readonly #init: InstanceViewInit;
  readonly #instances: string;
  readonly #overrides: string;
  readonly #cache: InstanceCache | undefined;
  readonly #resilientView: ResilientView;
  /** Parsed keys, so that each one is parsed only once. */
  readonly #parsed = new Map<string, Parsed>();
  /** Keys that may differ from the view, with their bytes. */
  readonly #dirty = new Map<string, Uint8Array>();
  readonly #invalid = new Map<string, InvalidEntry>();
  readonly #present = new Map<string, InstanceEntry>();
  readonly #gone = new Map<string, Vanished>();
  /** Last entries of the instances that were removed since the last refresh, by id. */
  readonly #lastEntries = new Map<string, KeyValue>();
  /** Overrides of operators, by instance. */
  readonly #overridden = new Map<string, OverrideRecord>();
  /** Ids whose place in the list may be out of date. */
  readonly #touched = new Set<string>();
  readonly #listed: Instance[] = [];
  /** False while all instances come from the last good state. */
  #hasView = false;
  #isConfirming = false;
  #hasOutage = false;

  constructor(init: InstanceViewInit) {
    const { client, service, layout, cache } = init;
    this.#init = init;
    this.#instances = layout.prefix(service);
    this.#overrides = overridesOf(service);
    this.#cache = cache === undefined ? undefined : new InstanceCache(cache, service, client);
    const home = homeOf(service);
    this.#resilientView = new ResilientView({
      client,
      // A single stream is enough if the keys have a common prefix.
      targets: this.#instances.startsWith(home) ? [prefix(home)] : [prefix(this.#instances), prefix(this.#overrides)],
      subject: `the instances of ${service}`,
      offersCache: true,
      onView: (view) => this.#markAll(view),
      onChange: (view, change) => (change.type === 'resync' ? this.#markAll(view) : this.#onChange(view, change.kv ?? change.old)),
      onKeys: (view) => this.#refresh(view),
      onSynced: init.onSynced,
      onEnd: init.onEnd,
    });
  }

  /** Keys that cannot be read, with the reason. */
  get invalid(): readonly InvalidEntry[] {
    return [...this.#invalid.values()];
  }

  /** Whether the store has answered. */
  get isKnown(): boolean {
    return this.#resilientView.view !== undefined;
  }

  /** Resolves once the store has answered. Waits for a limited time with a last good state, and not at all with `lazy`. */
  async open({ timeoutMs, lazy, signal }: ResilientViewStart): Promise<void> {
    const { client, service, cache } = this.#init;
    const user = { client, subject: `the instances of ${service}`, home: this.#instances, signal: this.#resilientView.signal };
    if (cache !== undefined) claimCache(cache, user);
    await this.#restore();
    await this.#resilientView.open({ timeoutMs, lazy, signal, cache: this.#present.size > 0 ? this.#cache?.file : undefined });
  }

  checkAge(): void {
    this.#resilientView.checkAge();
  }

  async close(): Promise<void> {
    await this.#resilientView.close();
    await this.#cache?.close();
  }

  /** Keeps the last entry of a removed instance. After a gap, drain and removal arrive together, so only the events show the drain. */
  #onChange(view: View, kv: KeyValue): void {
    this.#mark(kv);
    if (kv.key.startsWith(this.#instances) && view.get(kv.keyBytes) === undefined)
      this.#lastEntries.set(kv.key.slice(this.#instances.length), kv);
  }

  #wasUp(id: string, { value }: KeyValue): boolean {
    try {
      return isUp(instanceRecordIn(this.#init.layout.read(value, id)));
    } catch {
      // An unreadable entry shows no drain.
      return true;
    }
  }

  #forget(id: string): void {
    if (this.#gone.delete(id)) this.#touched.add(id);
  }

  #mark({ key, keyBytes }: KeyValue): void {
    this.#dirty.set(key, keyBytes);
  }

  /** Marks all keys as changed. The view reports a resync in batches, and a single batch could look like an outage. */
  #markAll(view: View): void {
    for (const { kv } of this.#parsed.values()) this.#mark(kv);
    if (view.state.state === 'synced' || view.state.state === 'stale') for (const kv of view.values()) this.#mark(kv);
  }

  #refresh(view: View): void {
    const at = this.#init.client.runtime.monotonic();
    const countBefore = this.#present.size;
    const left = new Map(this.#hasView ? [] : this.#present);
    this.#hasView = true;
    const { added, removed } = this.#compare(view);
    for (const content of removed) {
      if ('known' in content) left.set(content.id, content.known);
      else if ('override' in content) this.#override(content.id, undefined);
    }
    for (const [id, known] of left) {
      this.#present.delete(id);
      this.#touched.add(id);
      // An instance that leaves intentionally drains first.
      if (isUp(known.record)) this.#gone.set(id, { ...known, at, countBefore });
    }
    for (const content of added) {
      if ('override' in content) this.#override(content.id, content.override);
      if (!('known' in content)) continue;
      this.#present.set(content.id, content.known);
      this.#gone.delete(content.id);
      this.#touched.add(content.id);
    }
    for (const [id, kv] of this.#lastEntries) if (this.#gone.has(id) && !this.#wasUp(id, kv)) this.#forget(id);
    this.#lastEntries.clear();
    // The cache may be of any age, so it counts only while the store lists no instance.
    if (this.#present.size > 0) for (const [id, { lease }] of this.#gone) if (lease === undefined) this.#forget(id);
    if (this.#gone.size > 0) void this.#confirm();
    this.#notify();
  }

  #compare(view: View): { readonly added: readonly Content[]; readonly removed: readonly Content[] } {
    const added: Content[] = [];
    const removed: Content[] = [];
    for (const [key, bytes] of this.#dirty) {
      const before = this.#parsed.get(key);
      const kv = view.get(bytes);
      if (kv === before?.kv) continue;
      const content = kv && this.#parse(kv);
      if (before?.content !== undefined) removed.push(before.content);
      if (content !== undefined) added.push(content);
      if (kv === undefined) this.#parsed.delete(key);
      else this.#parsed.set(key, { kv, content });
      if (content !== undefined && 'error' in content) this.#invalid.set(key, content);
      else this.#invalid.delete(key);
    }
    this.#dirty.clear();
    return { added, removed };
  }

  #override(id: string, override: OverrideRecord | undefined): void {
    if (override === undefined) this.#overridden.delete(id);
    else this.#overridden.set(id, override);
    this.#touched.add(id);
  }

  #notify(): void {
    // It is no outage if new instances have replaced the vanished ones, as in a rolling restart.
    const hasOutage = [...this.#gone.values()].some(({ countBefore }) => 2 * this.#present.size < countBefore);
    if (hasOutage && !this.#hasOutage)
      this.#warn({ vanished: this.#gone.size }, 'most instances of a service vanished at once; keeping them until the store confirms it');
    if (hasOutage !== this.#hasOutage) for (const id of this.#gone.keys()) this.#touched.add(id);
    this.#hasOutage = hasOutage;
    const changes = new Map<string, ListedInstance | undefined>();
    let isNew = false;
    // Sorted ids make the first list cheap, because each instance is appended.
    for (const id of [...this.#touched].sort()) {
      const known = this.#present.get(id) ?? (hasOutage ? this.#gone.get(id) : undefined);
      const listed =
        known && toListedInstance(id, known, { override: this.#overridden.get(id), isStale: !this.#hasView || !this.#present.has(id) });
      changes.set(id, listed);
      if (this.#relist(id, listed?.instance)) isNew = true;
    }
    this.#touched.clear();
    const instances = isNew ? this.#listed.slice() : undefined;
    if (instances !== undefined && this.#hasView) this.#cache?.save(instances);
    this.#init.onChange(changes, instances);
  }

  /** Brings one instance of the list up to date. Returns whether the list has changed. */
  #relist(id: string, instance: Instance | undefined): boolean {
    const at = placeOf(this.#listed, id);
    const before = this.#listed[at]?.id === id ? this.#listed[at] : undefined;
    if (JSON.stringify(before) === JSON.stringify(instance)) return false;
    this.#listed.splice(at, before === undefined ? 0 : 1, ...(instance === undefined ? [] : [instance]));
    return true;
  }

  /**
   * Forgets vanished instances after a while. If they are still in use, or the view is stale, the store must first confirm that they
   * are gone. Otherwise every caller would send a request for each instance that dies.
   */
  async #confirm(): Promise<void> {
    if (this.#isConfirming) return;
    this.#isConfirming = true;
    const { runtime } = this.#init.client;
    while (this.#gone.size > 0 && !this.#resilientView.signal.aborted) {
      const oldest = Math.min(...[...this.#gone.values()].map(({ at }) => at));
      const waitMs = Math.max(askAgainMs, oldest + confirmMs - runtime.monotonic());
      await sleep(runtime, waitMs, { background: true });
      const askedAt = runtime.monotonic();
      try {
        const { view } = this.#resilientView;
        if (this.#hasOutage || view?.state.state !== 'synced') await view?.reach({ maxStaleMs: 0 });
      } catch {
        // Without an answer, nothing is confirmed. A lasting outage has its own warning.
        continue;
      }
      for (const [id, { at }] of this.#gone) if (askedAt - at >= confirmMs) this.#forget(id);
      this.#resilientView.notifySoon();
    }
    this.#isConfirming = false;
  }

  #parse(kv: KeyValue): Content | undefined {
    const isOverride = kv.key.startsWith(this.#overrides);
    if (!isOverride && !kv.key.startsWith(this.#instances)) return this.#misplaced(kv);
    const id = kv.key.slice((isOverride ? this.#overrides : this.#instances).length);
    try {
      const given = isOverride ? parseJson(kv.value) : this.#init.layout.read(kv.value, id);
      const content = isOverride
        ? { id, override: overrideRecordIn(given) }
        : { id, known: { record: instanceRecordIn(given), lease: kv.lease } };
      this.#warnOfFlaws(kv, given as Partial<InstanceValues>);
      return content;
    } catch (cause) {
      const error = invalidValue(kv, cause);
      this.#warn(
        { code: 'CONCLAVE_INVALID_INSTANCE', err: error, key: kv.key, revision: `${kv.modRevision}` },
        `the ${isOverride ? 'override' : 'instance'} ${withoutLogin(id)} of ${this.#init.service} cannot be read and is left out: correct or delete its key`,
      );
      return { key: kv.key, error, kv };
    }
  }

  #misplaced(kv: KeyValue): InvalidEntry | undefined {
    const reason = misplacedBecause(kv.key.slice(homeOf(this.#init.service).length));
    if (reason === undefined) return undefined;
    this.#warn({ code: 'CONCLAVE_INVALID_INSTANCE', key: kv.key }, `${withoutLogin(kv.key)} has no effect, because ${reason}`);
    return { key: kv.key, error: invalidValue(kv, new TypeError(reason)), kv };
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
    for (const [id, record] of (await this.#cache?.read()) ?? []) {
      this.#present.set(id, { record, lease: undefined });
      this.#touched.add(id);
    }
    this.#notify();
  }

  #warn(fields: object, message: string): void {
    this.#init.client.runtime.log.warn({ service: this.#init.service, ...fields }, message);
  }
}

export function toListedInstance(
  id: string,
  { record, lease }: InstanceEntry,
  { override, isStale }: { override?: OverrideRecord | undefined; isStale: boolean },
): ListedInstance {
  const instance = toInstance(id, { ...record.values, ...override?.values }, isStale);
  return { record, lease, instance, whyNoCalls: whyNoCallsOf(record, override) };
}

function isUp({ values }: InstanceRecord): boolean {
  return (values.state ?? 'up') === 'up';
}

/** Returns the index that an id has, or would have, in a sorted list. */
function placeOf(list: readonly Instance[], id: string): number {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((list[middle] as Instance).id < id) low = middle + 1;
    else high = middle;
  }
  return low;
}

function invalidValue({ key, modRevision: revision }: KeyValue, cause: unknown): ConclaveError<'invalid-value'> {
  const message = describeError(cause);
  const details = { key, issues: [{ message }], revision };
  return new ConclaveError({
    code: 'invalid-value',
    message: `invalid value of ${key}: ${message}`,
    outcome: 'not-applied',
    cause,
    details,
  });
}
