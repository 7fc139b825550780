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
import { type RevisionLike, toName, toRevision } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import type { ProcessInfo } from '../core/identity.ts';
import { authorshipRules, journalRoot } from '../core/journal/journal.ts';
import { recordedChange } from '../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../core/key-store.ts';
import { type Listing, liveListing, type Parts, type Problem, readableParts, watchParts } from '../core/listings/listing.ts';
import { type NameFilter, Selection } from '../core/listings/name-filter.ts';
import type { Changed, ChangeOptions, Operator } from '../core/operator.ts';
import { aBoolean, anything, type CallOptions, type Rules } from '../core/options.ts';
import { presenceRootOf } from '../core/presence/presence.ts';
import { askerIn, isReader, ownershipIn, readerValue } from './holder.ts';
import { readerPart } from './kind.ts';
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

export interface RemoveOptions extends ChangeOptions {
  /** Token of the holder that you have seen. If there is another one by now, nothing is changed. */
  readonly token: RevisionLike;
  /** Changes nothing, and only returns what else would be freed. Default: false. */
  readonly preview?: boolean | undefined;
}

/** Result of removing a holder, with all else that the holder frees once it has noticed, as far as the user may read it. */
export interface HolderRemoved extends Changed {
  /** Set for the lock of an owner. Its `otherLocks` are freed in the same transaction. */
  readonly owner?: string;
  /** Other names of a lock on several. With a body, they stay taken until that has ended. */
  readonly otherLocks: readonly string[];
  /** First 10 other keys on the holder's lease. They are deleted with it, unless the application has supplied that lease. */
  readonly attachedKeys: readonly string[];
  readonly attachedKeyCount: number;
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

/** Rules for removing a holder. A missing token gets an error message of its own. */
export const removeRules: Rules<Omit<RemoveOptions, keyof CallOptions>> = { ...authorshipRules, token: anything, preview: aBoolean };

/** Sessions and other records of Conclave can have the form of a contender's key. */
const recordName = /conclave\/(?:session$|[a-z-]+\/1\/)/;
const valueCharactersMax = 4_096;
const attachedKeysMax = 10;
/** Number of reads in one transaction. Servers allow 128 by default. */
const batchSize = 100;
const callsMax = 64;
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

/** Deletes the key of the holder if it has the token. The lease of a process stays, because other keys may depend on it. */
export async function removeHolder(
  operator: Operator,
  given: string,
  action: 'release' | 'depose',
  options: RemoveOptions,
): Promise<HolderRemoved> {
  const name = toName(given, 'a lock or an election');
  if (options?.token === undefined) throw invalidArgument(`${action} needs the option token: pass that of the holder in the list`);
  const token = toRevision(options.token, 'token');
  const { client } = operator;
  const { deadlineMs, signal } = options;
  const { kvs } = await client.list(prefix(`${name}/`), { deadlineMs, signal, sort: { by: 'createRevision' }, maxCreateRevision: token });
  const changed = (now: string): ConclaveError =>
    new ConclaveError({ code: 'conflict', message: `${name} ${now}, so nothing was changed: list it again`, outcome: 'not-applied' });
  // A reader holds the lock if all older keys are readers too.
  const first = kvs[0] ?? (await client.list(prefix(`${name}/`), { deadlineMs, signal, sort: { by: 'createRevision' }, limit: 1 })).kvs[0];
  const oldest = kvs.length > 1 && kvs.every(isReader) ? kvs.at(-1) : first;
  if (oldest === undefined) throw changed('has no holder');
  if (nameOf(oldest) !== name) throw changed(`has no holder, and its queue waits for the key ${oldest.key}`);
  if (oldest.createRevision !== token) throw changed(`has the holder with the token ${oldest.createRevision}, not ${token}`);
  const owner = ownershipIn(oldest.value)?.owner;
  const isLock = owner !== undefined || askerIn(oldest.value) !== undefined || isReader(oldest);
  if (action === 'depose' && isLock) throw invalidArgument(`${name} is a lock: use locks.release`, { method: 'locks.release' });
  if (action === 'release' && !isLock && oldest.value !== '')
    throw invalidArgument(`${name} is an election: use leaders.depose`, { method: 'leaders.depose' });
  if (owner !== undefined) return { ...(await releaseOwner(operator, oldest, options)), owner };
  // A holder stays the oldest key for as long as its key exists.
  const plan = ({ keys }: Snapshot): Writes => {
    if ((keys.get(oldest.key) as KeyValue | undefined)?.createRevision !== token)
      throw changed(`no longer has the holder with the token ${token}`);
    return new Map([[oldest.key, undefined]]);
  };
  const { places, ...others } = await freedWith(client, oldest, { deadlineMs, signal });
  if (options.preview === true) return { revision: '0', ...others };
  // The other places are recorded as unchanged. Deleting them would admit their waiters while the holder's body still runs.
  const attempted = [
    { key: oldest.key, old: oldest.value, value: null, hidden: null },
    ...places.map((key) => ({ key, old: '', value: '', hidden: null })),
  ];
  const change = { subject: name, targets: [oldest.key], plan, scope: 'locks', action, ...(places.length > 0 && { attempted }) };
  return { ...(await recordedChange(operator, change, options)), ...others };
}

/** Deletes the keys of all names of an owner's lock in one transaction, because no process would free the others. Then ends its lease. */
async function releaseOwner(operator: Operator, holder: KeyValue, options: RemoveOptions): Promise<HolderRemoved> {
  const { client } = operator;
  const request = { deadlineMs: options.deadlineMs, signal: options.signal };
  const name = nameOf(holder) as string;
  const isPlace = (kv: KeyValue | undefined): kv is KeyValue => kv?.createRevision === holder.createRevision;
  const refusal = (code: 'conflict' | 'permission-denied', cause: string, remedy: string): ConclaveError =>
    new ConclaveError({ code, message: `${name} ${cause}, so nothing was changed: ${remedy}`, outcome: 'not-applied' });
  const read = async (): Promise<KeyValue[]> => {
    const keys = (await client.lease.timeToLive(holder.lease, { ...request, keys: true }))?.keys ?? [];
    return (await Promise.all(keys.toSorted().map((key) => client.get(key, request)))).filter((kv) => kv !== undefined);
  };
  const kvs = await unlessDenied(read());
  if (kvs === undefined)
    throw refusal('permission-denied', 'is locked together with names that the user may not read', 'grant readwrite for all of them');
  if (!kvs.some(({ key }) => key === holder.key)) throw refusal('conflict', 'was extended or has ended meanwhile', 'list it again');
  const others = kvs.filter((kv) => kv.key !== holder.key && isPlace(kv));
  const attached = kvs.filter(({ createRevision }) => createRevision !== holder.createRevision).map(({ key }) => key);
  const freed = {
    otherLocks: others.map((kv) => nameOf(kv) as string),
    attachedKeys: attached.slice(0, attachedKeysMax),
    attachedKeyCount: attached.length,
  };
  if (options.preview === true) return { revision: '0', ...freed };
  const targets = [holder, ...others].map(({ key }) => key);
  let last = holder;
  const plan = ({ keys }: Snapshot): Writes => {
    const now = keys.get(holder.key) as KeyValue | undefined;
    if (!isPlace(now)) throw refusal('conflict', `no longer has the holder with the token ${holder.createRevision}`, 'list it again');
    last = now;
    return new Map(targets.map((key) => [key, undefined]));
  };
  const change = { subject: name, targets, kept: [holder.key], plan, scope: 'locks', action: 'release' };
  const changed = await recordedChange(operator, change, options);
  // A call that still waits revokes its own lease. A lease without keys blocks nobody, so it may also be left to expire.
  if (ownershipIn(last.value)?.isHeld === true) await client.lease.revoke(last.lease, request).catch(() => undefined);
  return { ...changed, ...freed };
}

/** Finds what a holder frees when it loses a key. `places` has the keys of `otherLocks`. */
export async function freedWith(
  client: Namespace,
  holder: KeyValue,
  options: RequestOptions,
): Promise<Omit<HolderRemoved, 'revision'> & { readonly places: readonly string[] }> {
  const { lease, createRevision: token } = holder;
  const suffix = `/${lease.toString(16)}`;
  const keys = lease === 0n ? [] : await keysOfLease(client, lease, options);
  const others = keys.filter((key) => key !== holder.key).sort();
  const contenders: KeyValue[] = [];
  // A session can hold thousands of locks, of which a user may read only some.
  const candidates = others.filter((one) => one.endsWith(suffix));
  for (let at = 0; at < candidates.length; at += callsMax) {
    const kvs = await Promise.all(candidates.slice(at, at + callsMax).map((key) => unlessDenied(client.get(key, options))));
    for (const kv of kvs) if (kv !== undefined && nameOf(kv) !== undefined) contenders.push(kv);
  }
  // A lock writes the keys of all its names in one transaction.
  const places = contenders.filter(({ createRevision }) => createRevision === token);
  // A holder does not revoke a lease that it shares with a session or with other calls.
  const isShared = places.length < contenders.length || others.some((key) => key.endsWith(`conclave/session${suffix}`));
  const isRecord = (key: string): boolean => key.startsWith('conclave/') || places.some((place) => place.key === key);
  const attached = isShared ? [] : others.filter((key) => !isRecord(key));
  // etcd 3.4.23 tells any user the keys of all leases.
  const read = (key: string) => unlessDenied(client.list(key, { ...options, keysOnly: true }));
  const readable = await Promise.all(attached.slice(0, attachedKeysMax).map(read));
  return {
    places: places.map(({ key }) => key),
    otherLocks: places.map((kv) => nameOf(kv) as string),
    attachedKeys: readable.flatMap((found) => found?.kvs[0]?.key ?? []),
    attachedKeyCount: attached.length,
  };
}

/** Returns only the readable keys of contenders if the user may not read all keys of the lease. */
async function keysOfLease(client: Namespace, lease: bigint, options: RequestOptions): Promise<readonly string[]> {
  const keys = await unlessDenied(client.lease.timeToLive(lease, { ...options, keys: true }).then((info) => info?.keys ?? []));
  if (keys !== undefined) return keys;
  const { all } = await readQueues(client, options, (queues) => ({ all: queues.flatMap(({ contenders }) => contenders) }));
  return all.filter((one) => one.lease === lease.toString(16)).map(({ key }) => key);
}

function selectionOf({ name, prefix }: NameFilter): Selection {
  return new Selection({ name, prefix }, 'a lock or an election');
}

/** Returns the name of the queue if the key belongs to a waiter. Such a key ends with the id of its own lease, unless it is an owner's. */
function nameOf({ key, lease, value }: KeyValue): string | undefined {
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
async function unlessDenied<T>(call: Promise<T>): Promise<T | undefined> {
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
    const { createRevision: token, lease, value } = kv;
    const { process = null, askedAt = null } = askerIn(value) ?? {};
    const ownership = ownershipIn(value);
    const contender: Contender = {
      key,
      token: `${token}`,
      lease: lease.toString(16),
      // The process that has asked first for an owner's lock does not hold it, and may be long gone.
      process: ownership?.isHeld === true ? null : process,
      askedAt,
      value: process === null && ownership === undefined && !isReader(kv) ? value.slice(0, valueCharactersMax) : '',
      ...(isReader(kv) && { isReader: true }),
      ...(ownership && { owner: ownership.owner }),
      ...(ownership?.isHeld === true && { expiresAt: null }),
    };
    if (ownership?.isHeld === true) this.#timed.set(contender, { lease, modRevision: kv.modRevision });
    this.#entries.set(key, { name, token, contender });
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
