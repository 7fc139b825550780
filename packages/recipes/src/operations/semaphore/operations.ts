import { ConclaveError, type Feed, type KeyValue, type Namespace, prefix } from '@conclave/sdk';
import { type RevisionLike, toName, toRevision } from '../../core/arguments.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import { valueChange } from '../../core/journal/edit-summary.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipRules } from '../../core/journal/journal.ts';
import { recordedChange, recordedUndo } from '../../core/journal/recorded-change.ts';
import type { Snapshot, Writes } from '../../core/key-store.ts';
import type { Listing, ListQuery, Problem } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter, type Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator } from '../../core/operator.ts';
import { aRevision, assertValue, type CallOptions, wholeNumber } from '../../core/options.ts';
import { keysOf, limitFor, limitIn, limitMax, limitsRoot, nameIn, placesRoot, waiterIn } from '../../semaphore/layout.ts';
import { askerIn } from '../../waitlist/holder.ts';
import { contenderOf } from '../../waitlist/queues.ts';
import { conflictOf, type HolderRemoved, type Removal, type RemoveOptions, removeHolder, removeRules } from '../../waitlist/removal.ts';

/** Holder or waiter of a semaphore. */
export interface SemaphoreCaller {
  /** Gives the order of arrival. */
  readonly token: string;
  /** Null for a client with `identity: false`. */
  readonly process: ProcessInfo | null;
  /** Time at which the process asked for a permit, by its own clock. */
  readonly askedAt: string | null;
  /** Limit in the code of this caller; null for a key that was written by hand. */
  readonly limit: number | null;
}

/** Semaphore that is in use, or whose limit was set. */
export interface SemaphoreInfo {
  readonly name: string;
  /** Limit that applies to the next caller: `setLimit`, or else the lowest of `askedLimits`. */
  readonly limit: number | null;
  /** Limit that an operator has set. */
  readonly setLimit: number | null;
  /** Revision at which that limit was set, for `ifRevision`. It is `0` without one. */
  readonly limitRevision: string;
  /** Limits in the code of the present callers, ascending. More than one means that they disagree. */
  readonly askedLimits: readonly number[];
  readonly holders: readonly SemaphoreCaller[];
  /** Next holder first. */
  readonly waiters: readonly SemaphoreCaller[];
}

export interface SemaphoreLimitOptions extends ChangeOptions {
  /** The `limitRevision` that you have seen. A later change of the limit stays, and causes a `conflict`. Default: any. */
  readonly ifRevision?: RevisionLike | undefined;
}

export interface SemaphoreList extends Listing {
  readonly semaphores: readonly SemaphoreInfo[];
}

/** Limits that operators have set, and forced releases, which cannot be undone. */
export const semaphoreChanges: ChangeSource = {
  kind: 'semaphore',
  scopes: ['semaphores/'],
  prefixes: [],
  locate(key) {
    const name = nameIn(key);
    return name === undefined ? undefined : { scope: keysOf(name).scope, subject: name, name };
  },
  summarize: ({ key, old, value }) => (key.startsWith(limitsRoot) ? valueChange(old, value) : undefined),
  canUndo: ({ subject, edits }) => edits.every(({ key }) => key === keysOf(subject).limit),
  undo: (client, undo) => recordedUndo(client, undo, { subject: `the semaphore "${undo.subject}"` }),
};

const semaphoreList = new NamedList('semaphores', 'a semaphore', semaphoreQuery);
const limitTable = new OperationTable<SemaphoreLimitOptions>('a change of a limit', { ...authorshipRules, ifRevision: aRevision });
const releaseTable = new OperationTable<RemoveOptions>('semaphores.release', removeRules);

/**
 * Semaphores of all processes.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * await ops.semaphores.setLimit('exports', 2, { reason: 'the database is slow' });
 * ops.semaphores.watch().subscribe(({ semaphores }) => console.log(semaphores.length)).unsubscribe();
 * for (const { name, holders } of (await ops.semaphores.list()).semaphores) {
 *   for (const { process, token } of holders) if (process?.host === 'web-3') await ops.semaphores.release(name, { token });
 * }
 * await ops.semaphores.resetLimit('exports');
 * ```
 */
export class SemaphoreOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the semaphores with their holders and waiters, sorted by name.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<SemaphoreList> {
    return await semaphoreList.list(this.#operator.client, options);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: NameFilter = {}): Feed<SemaphoreList> {
    return semaphoreList.watch(this.#operator.client, options);
  }

  /**
   * Replaces the limit of all callers, until `resetLimit`. A higher limit admits waiters at once. A lower one takes no permit back,
   * and 0 gives no new ones.
   *
   * @param limit - from 0 to 1,000
   * @throws ConclaveError `conflict`, `invalid-argument`, `permission-denied`, …
   */
  async setLimit(name: string, limit: number, options: SemaphoreLimitOptions = {}): Promise<Changed> {
    assertValue('limit', limit, wholeNumber(0, limitMax));
    return await this.#writeLimit(name, `${limit}`, options);
  }

  /**
   * Lets the limits in the code of the callers apply again.
   *
   * @throws ConclaveError `conflict`, `permission-denied`, …
   */
  async resetLimit(name: string, options: SemaphoreLimitOptions = {}): Promise<Changed> {
    return await this.#writeLimit(name, undefined, options);
  }

  /**
   * Takes a permit from its holder, whose signal aborts with `lock-lost`. Its work may go on.
   *
   * @throws ConclaveError `conflict` if no holder has the token, `permission-denied`, …
   */
  async release(name: string, options: RemoveOptions): Promise<HolderRemoved> {
    const checked = releaseTable.check(options);
    return await removeHolder(this.#operator, permitRemoval(this.#operator.client, toName(name, 'a semaphore')), checked);
  }

  #writeLimit(given: string, value: string | undefined, options: SemaphoreLimitOptions): Promise<Changed> {
    const name = toName(given, 'a semaphore');
    const { limit, scope } = keysOf(name);
    const { ifRevision, ...checked } = limitTable.check(options);
    const seen = ifRevision === undefined ? undefined : toRevision(ifRevision, 'ifRevision', 0n);
    const plan = ({ keys }: Snapshot): Writes => {
      const stored = keys.get(limit);
      if (stored?.value === value) return new Map();
      if (seen === undefined || (stored?.modRevision ?? 0n) === seen) return new Map([[limit, value]]);
      const message = `the limit of the semaphore "${name}" was ${stored ? 'set' : 'reset'} since, so nothing was written: list it again`;
      throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
    };
    const action = value === undefined ? 'reset' : 'set';
    return recordedChange(this.#operator, { action, targets: [limit], plan, subject: `the semaphore "${name}"`, scope }, checked);
  }
}

function permitRemoval(client: Namespace, name: string): Removal {
  const { queue, limit, scope } = keysOf(name);
  const places = prefix(`${queue}/`);
  return {
    names: [name],
    action: 'release',
    scope,
    async holderOf(token, request) {
      const [holder] = (await client.list(places, { ...request, minCreateRevision: token, maxCreateRevision: token })).kvs;
      if (holder === undefined || !waiterIn(holder).isHeld)
        throw conflictOf(`the semaphore ${name}`, `has no holder with the token ${token}`);
      return holder;
    },
    async foresee([holder], _, request) {
      const { kvs, revision } = await client.list(places, { ...request, sort: { by: 'createRevision' } });
      const stored = await client.get(limit, { ...request, revision });
      const waitingIn = (all: readonly KeyValue[]): KeyValue[] => {
        const waits = (kv: KeyValue, at: number): boolean =>
          !waiterIn(kv).isHeld && at >= limitFor(waiterIn(kv).limit ?? 1, all.slice(0, at), stored);
        const first = all.findIndex(waits);
        return first < 0 ? [] : all.slice(first);
      };
      const waiting = waitingIn(kvs.filter(({ key }) => key !== holder.key));
      const admitted = waitingIn(kvs).filter((kv) => !waiterIn(kv).isHeld && !waiting.includes(kv));
      return {
        holder: contenderOf(holder, 'semaphore'),
        next: admitted.map((kv) => ({ ...contenderOf(kv, 'semaphore'), name })),
        blocked: [],
      };
    },
  };
}

export function semaphoreQuery(selection: Selection): ListQuery<Pick<SemaphoreList, 'semaphores'>> {
  const only = selection.name;
  return {
    subject: 'the semaphores',
    prefixes: only === undefined ? selection.below(placesRoot, limitsRoot) : [`${keysOf(only).queue}/`, keysOf(only).limit],
    build(kvs, problems) {
      const byName = new Map<string, KeyValue[]>();
      for (const kv of kvs) {
        const name = nameIn(kv.key) ?? '';
        if (selection.has(name)) byName.getOrInsert(name, []).push(kv);
      }
      return {
        semaphores: [...byName].map(([name, own]) => infoOf(name, own, problems)).sort((one, other) => (one.name < other.name ? -1 : 1)),
      };
    },
  };
}

function infoOf(name: string, kvs: KeyValue[], problems: Problem[]): SemaphoreInfo {
  const holders: SemaphoreCaller[] = [];
  const waiters: SemaphoreCaller[] = [];
  let setLimit: number | null = null;
  for (const kv of kvs.sort((one, other) => Number(one.createRevision - other.createRevision))) {
    const { key, value, createRevision } = kv;
    if (key.startsWith(limitsRoot)) {
      if (key === keysOf(name).limit) setLimit = limitIn(kv) ?? null;
      if (limitIn(kv) === undefined)
        problems.push({ code: 'invalid-value', key, message: 'the value is no limit from 0 to 1000: correct or delete the key' });
      continue;
    }
    const { limit = null, isHeld } = waiterIn(kv);
    const { process = null, askedAt = null } = askerIn(value, 'semaphore') ?? {};
    (isHeld ? holders : waiters).push({ token: `${createRevision}`, process, askedAt, limit });
  }
  const askedLimits = [...new Set([...holders, ...waiters].flatMap(({ limit }) => limit ?? []))].sort((one, other) => one - other);
  const limitRevision = `${kvs.find(({ key }) => key === keysOf(name).limit)?.modRevision ?? 0}`;
  return { name, limit: setLimit ?? askedLimits[0] ?? null, setLimit, limitRevision, askedLimits, holders, waiters };
}
