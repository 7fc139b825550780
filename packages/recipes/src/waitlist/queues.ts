import {
  allKeys,
  ConclaveError,
  type Feed,
  get,
  isConclaveError,
  type KeyRange,
  type KeyValue,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  prefix,
  type RequestOptions,
} from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import type { ProcessInfo } from '../core/identity.ts';
import { journalRoot } from '../core/journal/journal.ts';
import { type Listing, liveListing, type Parts, type Problem, readableParts, watchParts } from '../core/listings/listing.ts';
import { type NameFilter, Selection } from '../core/listings/name-filter.ts';
import { presenceRootOf } from '../core/presence/presence.ts';
import { askerIn, ownershipIn, readerValue } from './holder.ts';
import { isReader, readerPart } from './kind.ts';
import { OwnerTimes, type TimedKey } from './owner-times.ts';
import { turnsIn } from './turn.ts';

/** Holder or waiter of a lock, or leader or candidate of an election. */
export interface Contender {
  readonly key: string;
  /** Fencing token, which also gives the order of the queue. */
  readonly token: string;
  /** Id of the lease in hex. */
  readonly lease: string;
  /**
   * Null for Go, `identity: false` and an owner that has got its lock. In an election, also for a role that may not write the records
   * of presence.
   */
  readonly process: ProcessInfo | null;
  /** Time at which the process asked for the lock, by its own clock. It may have got the lock later. */
  readonly askedAt: string | null;
  /** Value of a candidate, cut to 4,096 characters. Empty for a lock. */
  readonly value: string;
  /** Set for a read lock. */
  readonly isReader?: true;
  /** Set for the lock of an owner. */
  readonly owner?: string;
  /**
   * Set once an owner has got its lock: the time at which that ends unless it is extended, by the clock of the reader, to about a second.
   * Null if it was not read. A list reads at least 500 such times, first of the locks with waiters, and a feed 500 more every 2 s.
   */
  readonly expiresAt?: string | null;
}

export interface Queue {
  readonly name: string;
  /** Oldest first. */
  readonly contenders: readonly [Contender, ...Contender[]];
  /** Older key outside this queue that all contenders wait for. It lies below `<name>/`, or below `<waitsFor>/`. */
  readonly blockedBy: string | null;
  /** Set if the first contender has asked for several names, and still waits for this other one. */
  readonly waitsFor?: string;
}

/** `withReleases` adds the journal of forced releases. `times` selects the locks of owners whose end is read. */
type Query = NameFilter & { readonly withReleases?: boolean; readonly times?: 'all' | 'contended' };

/** Keys that elections keep beside their queues, and the missing permissions for them. `releases` has entries of the journal. */
export interface ElectionRecords {
  readonly kvs: ReadonlyMap<string, KeyValue>;
  readonly problems: readonly Problem[];
  readonly releases: ReadonlyMap<string, KeyValue>;
}

const recordsRoot = presenceRootOf('election');

/** Sessions and other records of Conclave can have the form of a contender's key. */
const recordName = /conclave\/(?:session$|[a-z-]+\/1\/)/;
const valueCharactersMax = 4_096;
/** Number of reads in one transaction. Servers allow 128 by default. */
const batchSize = 100;
export const callsMax = 64;
/** Number of leases up to which each is asked for its keys, however few keys the store has. */
const askedLeasesMax = 500;
/** Number of scanned keys that cost the store as much as one call for a lease. */
const keysPerCall = 20;
/** Age up to which a lease without keys may be about to get those of an owner. */
const freshSeconds = 2;
/** Interval at which a feed looks at blocked queues and at the time again. */
const refreshMs = 2_000;

/** Time after which a feed checks that its list of leases did not come from a member that was behind. */
const leaseLagMs = 5_000;

/** Returns the contenders that have their turn: the first, or all readers before the first writer. */
export function holdersIn({ name, contenders, blockedBy }: Queue): readonly Contender[] {
  const places = contenders
    .values()
    .map(({ key, token, isReader }) => ({ key, value: isReader ? readerValue('') : '', createRevision: BigInt(token) }));
  return blockedBy === null ? contenders.slice(0, turnsIn(name, places)) : [];
}

/** Returns whether the key of a contender says that it belongs to a lock. */
export function isOfLock({ process, isReader, owner }: Contender): boolean {
  return process !== null || isReader === true || owner !== undefined;
}

/** Converts the queues to an answer. */
type Answer<T> = (queues: readonly Queue[], records: ElectionRecords) => T;

/** Returns the queues of all locks and elections, also those of Go and `etcdctl`, sorted by name. */
export async function readQueues<T>(client: Namespace, options: Query & RequestOptions, answer: Answer<T>): Promise<T & Listing> {
  const queues = new Queues(client, options, { deadlineMs: options.deadlineMs, signal: options.signal });
  try {
    const { revision, problems } = await queues.load();
    return { ...answer(await queues.current(), queues.records), revision: `${revision}`, isSynced: true, problems };
  } catch (error) {
    throw withCaller(error);
  }
}

/** Emits the result of {@link readQueues}, and again after each change. */
export function followQueues<T>(client: Namespace, filter: Query, answer: Answer<T>): Feed<T & Listing> {
  selectionOf(filter);
  return liveListing(client, refreshMs, async (source) => {
    const queues = new Queues(client, filter, { signal: source.signal });
    const parts = await queues.load();
    let { revision } = parts;
    watchParts(client, parts, source, (event) => {
      if (event.revision > revision) revision = event.revision;
      if (queues.take(event.key, event.type === 'put' ? event.kv : undefined)) source.changed();
    });
    client.runtime.timer(leaseLagMs, () => void queues.assertNoneMissed(parts.revision).catch(source.fail), { background: true });
    return async () => ({ revision: `${revision}`, ...answer(await queues.current(), queues.records), problems: parts.problems });
  });
}

/** Describes the key of a waiter. @param kind - noun in its value */
export function contenderOf(kv: KeyValue, kind = 'lock'): Contender {
  const { key, createRevision: token, lease, value } = kv;
  const { process = null, askedAt = null } = askerIn(value, kind) ?? {};
  const ownership = ownershipIn(value);
  return {
    key,
    token: `${token}`,
    lease: lease.toString(16),
    // The process that has asked first for an owner's lock does not hold it, and may be long gone.
    process: ownership?.isHeld === true ? null : process,
    askedAt,
    value: kind === 'lock' && process === null && ownership === undefined && !isReader(kv) ? value.slice(0, valueCharactersMax) : '',
    ...(isReader(kv) && { isReader: true }),
    ...(ownership && { owner: ownership.owner }),
    ...(ownership?.isHeld === true && { expiresAt: null }),
  };
}

function selectionOf({ name, prefix }: NameFilter): Selection {
  return new Selection({ name, prefix }, 'a lock or an election');
}

/** Returns the name of the queue if the key belongs to a waiter. Such a key ends with the id of its own lease, unless it is an owner's. */
export function nameOf({ key, lease, value }: KeyValue): string | undefined {
  const suffix = `/${lease.toString(16)}`;
  if (lease === 0n) return undefined;
  if (!key.endsWith(suffix)) return mayBeOwners(key) && ownershipIn(value) !== undefined ? key.slice(0, key.lastIndexOf('/')) : undefined;
  const readerSuffix = `/${readerPart}${suffix.slice(1)}`;
  const name = key.slice(0, -(isReader({ value }) && key.endsWith(readerSuffix) ? readerSuffix : suffix).length);
  return recordName.test(name) && askerIn(value) === undefined ? undefined : name;
}

/** Returns whether a key has the form of an owner's, which ends with a random id. Only its value tells whether it is one. */
function mayBeOwners(key: string): boolean {
  return /\/[1-9a-f][\da-f]{8,15}$/.test(key) && !recordName.test(key.slice(0, key.lastIndexOf('/')));
}

/** Returns undefined if the user lacks the permission for the call. */
export async function unlessDenied<T>(call: Promise<T>): Promise<T | undefined> {
  try {
    return await call;
  } catch (error) {
    if (isConclaveError(error, 'permission-denied')) return undefined;
    throw error;
  }
}

/** Contenders in the queues below some prefixes. Keeps no other keys, because locks may lie between any amount of data. */
class Queues {
  readonly records = { kvs: new Map<string, KeyValue>(), problems: [] as readonly Problem[], releases: new Map<string, KeyValue>() };
  readonly #recordPrefixes: readonly string[];
  readonly #client: Namespace;
  readonly #name: string | undefined;
  readonly #prefixes: readonly string[];
  readonly #options: RequestOptions;
  readonly #entries = new Map<string, { readonly name: string; readonly token: bigint; readonly contender: Contender }>();
  /** Contenders before which there is no key, in any of their queues. None can appear, because a new key is always younger. */
  readonly #unblocked = new WeakSet<Contender>();
  /** Held keys of owners. */
  readonly #timed = new WeakMap<Contender, TimedKey>();
  readonly #times: OwnerTimes;
  readonly #timesOf: Query['times'];
  /** Leases whose keys were looked up. */
  #leases: ReadonlySet<bigint> | undefined;
  #hasSeenEmpty = false;

  constructor(client: Namespace, filter: Query, options: RequestOptions) {
    this.#client = client;
    const selection = selectionOf(filter);
    // The names of locks and elections are not escaped in their queues.
    this.#prefixes = selection.name === undefined ? selection.prefixes : [`${selection.name}/`];
    this.#recordPrefixes = [...selection.below(recordsRoot), ...(filter.withReleases === true ? [`${journalRoot}locks/`] : [])];
    this.#name = filter.name === undefined ? undefined : String(filter.name);
    this.#options = options;
    this.#times = new OwnerTimes(client.runtime);
    this.#timesOf = filter.times;
  }

  async load(): Promise<Parts> {
    const parts = await readableParts(this.#client, this.#prefixes, this.#options);
    const { targets, revision, problems } = parts;
    const isEverything = problems.length === 0 && this.#prefixes.includes('');
    const ids = isEverything ? await unlessDenied(this.#client.lease.list(this.#options)) : undefined;
    const ofLeases =
      ids === undefined || (await this.#isScanCheaper(ids.length)) ? undefined : await unlessDenied(this.#keysByLeases(ids, revision));
    const keys = ofLeases ?? (await this.#keysIn(targets, revision, ids));
    await this.#read(keys, revision);
    // The key of an owner that has escaped the search by moving must not be taken for data that blocks its queue.
    if (ofLeases !== undefined) {
      const blockers = (await this.#queues()).flatMap(({ blockedBy }) => blockedBy ?? []);
      await this.#read(
        blockers.filter((key) => mayBeOwners(key) && !this.#entries.has(key)),
        revision,
      );
    }
    return targets.length === 0 ? parts : await this.#loadRecords(parts);
  }

  async #read(keys: readonly string[], revision: bigint): Promise<void> {
    const found = await this.#inBatches<KeyValue | undefined>(keys.map((key) => get(key, { revision })));
    for (const kv of found) if (kv !== undefined) this.take(kv.key, kv);
  }

  /** Returns the parts together with those of the records. */
  async #loadRecords(parts: Parts): Promise<Parts> {
    const { targets, problems } = await readableParts(this.#client, this.#recordPrefixes, this.#options);
    this.records.problems = problems.filter(({ key }) => key.startsWith(recordsRoot));
    for (const target of targets)
      for await (const kv of this.#client.scan(target, { ...this.#options, revision: parts.revision })) this.take(kv.key, kv);
    return this.#prefixes.some((start) => recordsRoot.startsWith(start)) ? parts : { ...parts, targets: [...parts.targets, ...targets] };
  }

  /** Notes the new content of a key. Returns whether it is or was the key of a contender or a record. */
  take(key: string, kv: KeyValue | undefined): boolean {
    if (this.#recordPrefixes.some((start) => key.startsWith(start))) {
      const kvs = key.startsWith(recordsRoot) ? this.records.kvs : this.records.releases;
      if (kv === undefined) kvs.delete(key);
      else kvs.set(key, kv);
      return true;
    }
    const name = kv && nameOf(kv);
    if (kv === undefined || name === undefined || name !== (this.#name ?? name)) return this.#entries.delete(key);
    const contender = contenderOf(kv);
    if (contender.expiresAt === null) this.#timed.set(contender, { lease: kv.lease, modRevision: kv.modRevision });
    this.#entries.set(key, { name, token: kv.createRevision, contender });
    return true;
  }

  /** Returns the queues, with the ends of owners' locks. */
  async current(): Promise<Queue[]> {
    const queues = await this.#queues();
    const timedIn = ({ contenders }: Queue): TimedKey | undefined =>
      this.#timesOf === 'all' || (this.#timesOf === 'contended' && contenders.length > 1) ? this.#timed.get(contenders[0]) : undefined;
    const owned = queues.filter(timedIn).sort((one, other) => other.contenders.length - one.contenders.length);
    await this.#each(this.#times.due(owned.flatMap((queue) => timedIn(queue) ?? [])), async ({ lease, modRevision }) => {
      const info = await unlessDenied(this.#client.lease.timeToLive(lease, this.#options));
      if (info !== undefined) this.#times.note(lease, info.ttlSeconds, modRevision);
    });
    return queues.map((queue) => {
      const timed = timedIn(queue);
      if (timed === undefined) return queue;
      const [first, ...rest] = queue.contenders;
      return { ...queue, contenders: [{ ...first, expiresAt: this.#times.endOf(timed) }, ...rest] };
    });
  }

  async #queues(): Promise<Queue[]> {
    const byName = new Map<string, [Contender, ...Contender[]]>();
    for (const { name, contender } of [...this.#entries.values()].sort((one, other) => (one.token < other.token ? -1 : 1)))
      if (byName.get(name)?.push(contender) === undefined) byName.set(name, [contender]);
    const unsure = [...byName].filter(([, [first]]) => !this.#unblocked.has(first));
    const places = [...this.#entries.values(), ...(await this.#placesOutside(unsure.map(([, [first]]) => first)))];
    // A lock writes the keys of all its names in one transaction, so they have one token.
    const tokens = new Set(unsure.map(([, [first]]) => BigInt(first.token)));
    const asked = places.filter(({ token }) => tokens.has(token));
    const older = await this.#inBatches<ListResult>(
      asked.map(({ name, token }) =>
        list(prefix(`${name}/`), { maxCreateRevision: token - 1n, sort: { by: 'createRevision' }, limit: 1, keysOnly: true }),
      ),
    );
    const blocked = asked.flatMap(({ name, token }, at) => older[at]?.kvs.map(({ key }) => ({ name, token, key })) ?? []);
    const waits = Map.groupBy(blocked, ({ token }) => `${token}`);
    for (const [, [first]] of unsure) if (!waits.has(first.token)) this.#unblocked.add(first);
    return [...byName]
      .map(([name, contenders]): Queue => {
        const all = waits.get(contenders[0].token);
        const wait = all?.find((one) => one.name === name) ?? all?.[0];
        return { name, contenders, blockedBy: wait?.key ?? null, ...(wait && wait.name !== name && { waitsFor: wait.name }) };
      })
      .sort((one, other) => (one.name < other.name ? -1 : 1));
  }

  /** Finds the keys that a filter hides on the leases of contenders that may have asked for several names. */
  async #placesOutside(contenders: readonly Contender[]): Promise<{ readonly name: string; readonly token: bigint }[]> {
    if (this.#prefixes.includes('')) return [];
    const mayWait = contenders.filter(({ value, isReader, expiresAt }) => value === '' && !isReader && expiresAt === undefined);
    const keys: string[] = [];
    await this.#each([...new Set(mayWait.map(({ lease }) => lease))], async (lease) => {
      const info = await unlessDenied(this.#client.lease.timeToLive(BigInt(`0x${lease}`), { ...this.#options, keys: true }));
      for (const key of info?.keys ?? []) if (!this.#entries.has(key) && (key.endsWith(`/${lease}`) || mayBeOwners(key))) keys.push(key);
    });
    const kvs = (await unlessDenied(this.#inBatches<KeyValue | undefined>(keys.map((key) => get(key))))) ?? [];
    return kvs.flatMap((kv) => (kv && nameOf(kv) ? { name: nameOf(kv) as string, token: kv.createRevision } : []));
  }

  /** Rejects with `unavailable` if an earlier list of leases has missed a contender that existed at the revision. */
  async assertNoneMissed(revision: bigint): Promise<void> {
    if (this.#leases === undefined || this.#options.signal?.aborted === true) return;
    const keys = await unlessDenied(this.#client.lease.list(this.#options).then((ids) => this.#keysOf(ids, revision)));
    const found = await this.#inBatches<KeyValue | undefined>((keys ?? []).map((key) => get(key)));
    // The key of an owner may have moved to a new lease since. The feed has then seen that write.
    if (found.some((kv) => kv !== undefined && kv.modRevision <= revision && nameOf(kv) !== undefined && !this.#entries.has(kv.key)))
      throw new ConclaveError({
        code: 'unavailable',
        message: 'the leases were listed by a member that was behind',
        outcome: 'not-applied',
      });
  }

  /** Returns whether reading all keys costs less than a call for each lease. Every key that expires may have a lease of its own. */
  async #isScanCheaper(leaseCount: number): Promise<boolean> {
    if (leaseCount <= askedLeasesMax) return false;
    const { count } = await this.#client.list(allKeys(), { ...this.#options, countOnly: true });
    return count <= leaseCount * keysPerCall;
  }

  /** Looks again if a lease was empty or gone, because the keys of an owner may have moved from it to a new one meanwhile. */
  async #keysByLeases(ids: readonly bigint[], revision: bigint): Promise<string[]> {
    const first = await this.#keysOf(ids, revision);
    if (!this.#hasSeenEmpty) return first;
    return [...new Set([...first, ...(await this.#keysOf(await this.#client.lease.list(this.#options), revision))])];
  }

  /** Finds the contenders on the leases that were not looked up before, or were new and empty then, without reading other keys. */
  async #keysOf(ids: readonly bigint[], revision: bigint): Promise<string[]> {
    const keys: string[] = [];
    const done = new Set(ids);
    await this.#each(
      ids.filter((id) => this.#leases?.has(id) !== true),
      async (id) => {
        const info = await this.#client.lease.timeToLive(id, { ...this.#options, keys: true });
        this.#hasSeenEmpty ||= !info?.keys.length;
        if (info === undefined) return;
        if (info.keys.length === 0 && info.grantedTtlSeconds - info.ttlSeconds <= freshSeconds) done.delete(id);
        this.#times.note(id, info.ttlSeconds, revision);
        for (const key of info.keys) if (key.endsWith(`/${id.toString(16)}`) || mayBeOwners(key)) keys.push(key);
      },
    );
    this.#leases = done;
    return keys;
  }

  /** @param ids - all leases, if the user may list them */
  async #keysIn(targets: readonly KeyRange[], revision: bigint, ids: readonly bigint[] | undefined): Promise<string[]> {
    this.#leases = ids && new Set(ids);
    // etcd 3.7 may leave out the lease together with the value. The ids that servers and clients choose are long.
    const endsWithId = (key: string): boolean => {
      const [, digits] = /\/([\da-f]{1,16})$/.exec(key) ?? [];
      return digits !== undefined && (this.#leases?.has(BigInt(`0x${digits}`)) ?? digits.length > 8);
    };
    const keys: string[] = [];
    /** Keys that can be an owner's only if the store leaves out the leases. */
    const unsure: string[] = [];
    let showsLeases = false;
    for (const target of targets) {
      for await (const kv of this.#client.scan(target, { ...this.#options, revision, keysOnly: true })) {
        showsLeases ||= kv.lease !== 0n;
        if (kv.lease === 0n ? endsWithId(kv.key) : nameOf(kv) !== undefined || mayBeOwners(kv.key)) keys.push(kv.key);
        else if (!showsLeases && mayBeOwners(kv.key)) unsure.push(kv.key);
      }
    }
    return showsLeases ? keys : keys.concat(unsure);
  }

  async #inBatches<Result>(reads: readonly Operation[]): Promise<Result[]> {
    const results: Result[][] = [];
    const batches = Array.from({ length: Math.ceil(reads.length / batchSize) }, (_, at) => at);
    await this.#each(
      batches,
      async (at) => {
        const batch = reads.slice(at * batchSize, (at + 1) * batchSize);
        const { responses } = await this.#client
          .txn()
          .then(...batch)
          .commit(this.#options);
        results[at] = responses as unknown as Result[];
      },
      4,
    );
    return results.flat();
  }

  /** Makes a call for each item, a limited number at a time. Starts no more after an error. */
  async #each<Item>(items: readonly Item[], call: (item: Item) => Promise<void>, width = callsMax): Promise<void> {
    let next = 0;
    const work = async (): Promise<void> => {
      try {
        while (next < items.length) await call(items[next++] as Item);
      } catch (error) {
        next = items.length;
        throw error;
      }
    };
    await Promise.all(Array.from({ length: width }, work));
  }
}
