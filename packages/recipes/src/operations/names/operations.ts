import { isConclaveError, type KeyRange, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { type Listing, type Problem, readableParts } from '../../core/listings/listing.ts';
import { OperationTable } from '../../core/operator.ts';
import { type CallOptions, rule, wholeNumber } from '../../core/options.ts';
import { presenceRoot } from '../../core/presence/presence.ts';
import { controllerUnder, later } from '../../core/time.ts';
import { readQueues } from '../../waitlist/queues.ts';
import type { AppOperations } from '../apps/operations.ts';
import { electionsIn } from '../election/operations.ts';
import { locksIn } from '../lock/operations.ts';
import { type NameInfo, type NameKind, type Place, places } from './places.ts';

export interface NameListOptions extends CallOptions {
  /** Default: all kinds. */
  readonly kinds?: readonly NameKind[] | undefined;
  /** Most names of each kind, from 1 to 10,000. Default: 10,000. */
  readonly limit?: number | undefined;
}

export interface NameList extends Listing {
  /** Sorted by kind and name. */
  readonly names: readonly NameInfo[];
  /** Kinds that may have more names, because of the limit, the size of the store, or a missing permission. */
  readonly incomplete: readonly NameKind[];
}

const appKinds: readonly NameKind[] = ['application', 'host', 'instance'];
const allKinds: readonly NameKind[] = [...(Object.keys(places) as NameKind[]), 'lock', 'election', ...appKinds];
const limitMax = 10_000;
/** Most requests for the keys below one root. */
const pagesMax = 200;
const pageKeysMax = 1_000;
/** Size of the first page, of a page after a large folder, and of a page with values. */
const pageKeysMin = 16;
/** Number of leases that are searched for locks even with a small limit. */
const leasesMin = 100;
/** Time for the kinds whose keys can be anywhere. */
const searchMs = 10_000;

const listTable = new OperationTable<NameListOptions>('names.list', {
  kinds: rule(`a list of ${allKinds.join(', ')}`, (value) => Array.isArray(value) && value.every((one) => allKinds.includes(one))),
  limit: wholeNumber(1, limitMax),
});

/**
 * Names of all recipes, for a search.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { names, incomplete } = await operations(client).names.list({ kinds: ['job', 'queue'] });
 * console.log(names.filter(({ name }) => name.includes('mail')), incomplete);
 * ```
 */
export class NameOperations {
  readonly #client: Namespace;
  readonly #apps: AppOperations;

  /** @internal */
  constructor(client: Namespace, apps: AppOperations) {
    this.#client = client;
    this.#apps = apps;
  }

  /**
   * Returns the names that the user may read. Its work is bounded: it skips the items of queues, and
   * looks for locks and elections only if the store has at most twice as many leases as `limit`, or 100, and for at most 10 s.
   * Applications, hosts and instances take as long as `apps.list`, and also at most 10 s.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  async list(options: NameListOptions = {}): Promise<NameList> {
    const { kinds = allKinds, limit = limitMax, deadlineMs, signal } = listTable.check(options);
    const reading = new Reading(this.#client, { kinds, limit }, { deadlineMs, signal });
    try {
      await Promise.all([
        ...kinds.map((kind) => reading.readPlaces(kind)),
        (kinds.includes('lock') || kinds.includes('election')) && reading.readWaitlists(),
        kinds.some((kind) => appKinds.includes(kind)) && reading.readApplications(this.#apps),
      ]);
      return reading.result();
    } catch (error) {
      throw withCaller(error);
    }
  }
}

/** State of one call of `list`. */
class Reading {
  readonly #client: Namespace;
  readonly #limit: number;
  readonly #request: RequestOptions;
  readonly #found: ReadonlyMap<NameKind, Map<string, NameInfo>>;
  readonly #incomplete = new Set<NameKind>();
  readonly #problems: Problem[] = [];
  #revision = 0n;

  constructor(client: Namespace, { kinds, limit }: { kinds: readonly NameKind[]; limit: number }, request: RequestOptions) {
    this.#client = client;
    this.#limit = limit;
    this.#request = request;
    this.#found = new Map(kinds.map((kind) => [kind, new Map()]));
  }

  async readPlaces(kind: NameKind): Promise<void> {
    for (const place of places[kind] ?? []) {
      try {
        await this.#readRange(kind, place, prefix(place.root));
      } catch (error) {
        if (!isConclaveError(error, 'permission-denied')) throw error;
        const parts = await readableParts(this.#client, [place.root], this.#request);
        // An older role lacks the records, which only add the names that have no process.
        if (!place.root.startsWith(presenceRoot)) this.#note([kind], parts);
        for (const target of parts.targets) await this.#readRange(kind, place, target);
      }
    }
  }

  async readWaitlists(): Promise<void> {
    const client = this.#client;
    const kinds = ['lock', 'election'] as const;
    const leases = await client.lease.list(this.#request).catch((error: unknown) => {
      if (!isConclaveError(error, 'permission-denied')) throw error;
    });
    const isLimited = leases === undefined || (await readableParts(client, [''], this.#request)).problems.length > 0;
    // Without the permission for all keys, locks are found by reading every key that the user may read.
    if (isLimited ? this.#limit < leasesMin : leases.length > Math.max(leasesMin, 2 * this.#limit)) return this.#giveUp(kinds);
    await this.#withinTime(kinds, async (request) => {
      const { locks, elections, ...listing } = await readQueues(client, request, (all, { kvs }) => ({
        ...locksIn(all, kvs, 0),
        elections: electionsIn(all, kvs),
      }));
      this.#note(kinds, listing);
      for (const { name, holder, waiters } of locks) {
        const aliases = [holder, ...waiters].flatMap((one) => one?.owner ?? []);
        this.#add({ kind: 'lock', name, ...(aliases.length > 0 && { aliases }) });
      }
      for (const { name } of elections) this.#add({ kind: 'election', name });
    });
  }

  async readApplications(operations: AppOperations): Promise<void> {
    await this.#withinTime(appKinds, async (request) => {
      const { names, hidden, ...listing } = await operations.names(request);
      this.#note([], listing);
      if (hidden.length > 0) this.#giveUp(appKinds);
      for (const name of names) this.#add(name);
    });
  }

  result(): NameList {
    const kinds = [...this.#found.keys()].sort();
    const byName = (one: NameInfo, other: NameInfo): number => Number(one.name > other.name) - Number(one.name < other.name);
    return {
      names: kinds.flatMap((kind) => [...(this.#found.get(kind)?.values() ?? [])].sort(byName)),
      incomplete: kinds.filter((kind) => this.#incomplete.has(kind)),
      revision: `${this.#revision}`,
      isSynced: true,
      problems: this.#problems.toSorted((one, other) => (one.key < other.key ? -1 : 1)),
    };
  }

  async #readRange(kind: NameKind, { root, form, namesIn }: Place, target: KeyRange): Promise<void> {
    let { start } = target;
    let limit = pageKeysMin;
    for (let page = 0; page < pagesMax; page++) {
      const { kvs, more, revision } = await this.#client.list(
        { ...target, start },
        { ...this.#request, limit, keysOnly: form !== 'values' },
      );
      this.#note([], { revision, problems: [] });
      const names = kvs.flatMap((kv) => namesIn(kv));
      if (!names.every((name) => this.#add({ kind, ...name }))) return;
      const last = kvs.at(-1)?.keyBytes;
      if (!more || last === undefined) return;
      const slash = form === 'folders' ? Buffer.from(last).indexOf('/', root.length) : -1;
      // The digit 0 follows the slash, so that key is the first after the folder.
      start = slash < 0 ? Buffer.concat([last, Buffer.alloc(1)]) : Buffer.concat([last.subarray(0, slash), Buffer.from('0')]);
      if (target.end !== undefined && Buffer.compare(start, target.end) >= 0) return;
      const isOneFolder = slash >= 0 && names[0]?.name === names.at(-1)?.name;
      limit = isOneFolder || form === 'values' ? pageKeysMin : Math.min(pageKeysMax, 4 * limit);
    }
    this.#giveUp([kind]);
  }

  async #withinTime(kinds: readonly NameKind[], read: (request: RequestOptions) => Promise<void>): Promise<void> {
    const within = controllerUnder(this.#request.signal);
    const cancel = later(this.#client.runtime, searchMs, within.abort);
    try {
      await read({ deadlineMs: this.#request.deadlineMs, signal: within.signal });
    } catch (error) {
      if (!within.signal.aborted || this.#request.signal?.aborted === true) throw error;
      this.#giveUp(kinds);
    } finally {
      cancel();
      within.release();
    }
  }

  /** Returns false if the kind has reached the limit. */
  #add(name: NameInfo): boolean {
    const found = this.#found.get(name.kind);
    const id = JSON.stringify(name);
    const fits = found === undefined || found.size < this.#limit || found.has(id);
    if (fits) found?.set(id, name);
    else this.#giveUp([name.kind]);
    return fits;
  }

  #note(kinds: readonly NameKind[], { revision, problems }: { revision: bigint | string; problems: readonly Problem[] }): void {
    if (BigInt(revision) > this.#revision) this.#revision = BigInt(revision);
    const denied = problems.filter(({ code }) => code === 'permission-denied');
    this.#problems.push(...denied);
    if (denied.length > 0) this.#giveUp(kinds);
  }

  #giveUp(kinds: readonly NameKind[]): void {
    for (const kind of kinds) this.#incomplete.add(kind);
  }
}
