import {
  authorKeyOf,
  authorOf,
  type Changes,
  differenceOf,
  isAuthorKey,
  isSameWrite,
  type Layout,
  lastWriteOf,
  type Stored,
  type StoredKey,
  withChanges,
} from '../storage/layout.ts';
import { areRelated, type Setting } from '../values/setting.ts';
import type { Accepted, Refused, RefusedSetting } from './schema-validator.ts';

/** Number of settings from which a transaction that fills a layer counts as its first import. */
const importSettingsMin = 5;

/** History of the layers. */
export interface Past {
  /** Returns the contents before the latest transactions, newest first, as far as they can be read quickly. */
  walk(): AsyncIterable<Stored>;
  /** Resolves with undefined if the revision is compacted, or the store does not answer. */
  at(revision: bigint): Promise<Stored | undefined>;
}

/** Transaction that the schema of this process refuses. */
export interface RefusedChange {
  readonly revision: bigint;
  /** Content that includes the transaction. */
  readonly stored: Stored;
  readonly issues: readonly RefusedSetting[];
}

/** Resolves with whether the service accepted a transaction under an earlier schema, or with undefined if that is not known. */
export type WasAccepted = (change: RefusedChange) => Promise<boolean | undefined>;

export interface RecoverySources {
  readonly past: Past;
  readonly wasAccepted: WasAccepted;
}

export interface RecoveryInit<T> extends RecoverySources {
  readonly layout: Layout;
  /** Valid content that this process has used before, or has from its cache. */
  readonly known: Stored | undefined;
  validate(stored: Stored): Promise<Accepted<T> | Refused>;
}

/** Valid part of an invalid content, with the issues of the rest. */
export interface Recovered<T> {
  readonly inUse: Stored;
  readonly accepted: Accepted<T>;
  readonly refused: readonly RefusedSetting[];
}

/** Returns the changes that remove a suspect key from a content. */
type Undo = (suspect: StoredKey, change: RefusedChange) => Promise<Changes>;

/** Finds the settings for a process that has missed changes, while the store is invalid. See "Coming late" in the design. */
export class Recovery<T> {
  readonly #init: RecoveryInit<T>;
  /** Results of `#maySplit`, by revision. */
  readonly #splits = new Map<bigint, boolean>();

  constructor(init: RecoveryInit<T>) {
    this.#init = init;
  }

  /** Resolves with undefined if no valid settings can be found. */
  async run(stored: Stored): Promise<Recovered<T> | undefined> {
    const { past, validate, known } = this.#init;
    const contents = [stored];
    for await (const earlier of past.walk()) {
      contents.unshift(earlier);
      if ((await validate(earlier)).issues === undefined) break;
    }
    const byTransaction: Undo = (suspect, change) => this.#undoTransaction(suspect, change);
    const byKey: Undo = async (suspect, { revision }) => undoOf([suspect.key], (await past.at(revision - 1n)) ?? known, revision);
    // Old contents may lack a required setting, as the empty one before the first transaction does.
    for (const first of new Set([...contents.slice(0, 2), stored])) {
      const repaired = (await this.#repair(first, known, byTransaction)) ?? (await this.#repair(first, known, byKey));
      if (repaired !== undefined) return await this.#replay(repaired, contents.slice(contents.indexOf(first)));
    }
    return undefined;
  }

  /** Decides on each transaction as a running process does. */
  async #replay(start: Recovered<T>, contents: readonly Stored[]): Promise<Recovered<T>> {
    const { layout, validate } = this.#init;
    let state = start;
    for (const [at, after] of contents.slice(1).entries()) {
      const before = contents[at] as Stored;
      const changes = differenceOf(before, after);
      const open = state.refused.filter(({ setting }) => !changes.has(setting?.key ?? ''));
      const { inUse } = state;
      const stored = withChanges(inUse, changes);
      const result = await validate(stored);
      if (result.issues === undefined) {
        state = { inUse: stored, accepted: result, refused: open };
        continue;
      }
      const { issues } = result;
      const revision = lastWriteOf([...changes.values()].filter((one) => one !== undefined));
      const split = (await this.#maySplit({ revision, stored, issues }, [...changes.keys()], before))
        ? await this.#repair(stored, inUse, async ({ key }) => undoOf([key], inUse, revision))
        : undefined;
      state = { ...(split ?? state), refused: [...open, ...(split?.refused ?? blame(layout, issues, { before, after, changes }))] };
    }
    return state;
  }

  /**
   * Undoes the keys that the issues name, or else the latest write, until the content is valid.
   *
   * @param trusted - valid content, whose keys cannot be at fault
   */
  async #repair(content: Stored, trusted: Stored | undefined, undo: Undo): Promise<Recovered<T> | undefined> {
    const { layout, validate } = this.#init;
    /** Changes that were undone, by the revision of their transaction. */
    const undone = new Map<bigint, Changes[]>();
    let stored = content;
    let result = await validate(stored);
    while (result.issues !== undefined) {
      const { issues } = result;
      const suspects = suspectsIn(stored, issues, trusted);
      if (suspects.length === 0) return undefined;
      const undoing = new Map<string, StoredKey | undefined>();
      for (const suspect of suspects) {
        if (undoing.has(suspect.key)) continue;
        const { revision = 0n } = suspect;
        const changes = await undo(suspect, { revision, stored, issues });
        undone.set(revision, [...(undone.get(revision) ?? []), new Map([...changes.keys()].map((key) => [key, stored.get(key)]))]);
        for (const [key, old] of changes) undoing.set(key, old);
      }
      stored = withChanges(stored, undoing);
      result = await validate(stored);
    }
    // An issue without a path can have removed valid settings too. Tries each transaction again, oldest first, and then its parts.
    const retries = [...undone].sort(([one], [other]) => Number(one - other)).map(([, parts]) => parts);
    const refused: RefusedSetting[] = [];
    for (let parts = retries.shift(); parts !== undefined; parts = retries.shift()) {
      const changes = new Map(parts.flatMap((part) => [...part]));
      const restored = withChanges(stored, changes);
      const again: Accepted<T> | Refused = await validate(restored);
      const half = parts.length >> 1;
      if (again.issues === undefined) {
        stored = restored;
        result = again;
      } else if (half > 0) retries.unshift(parts.slice(0, half), parts.slice(half));
      else if ([...changes].some(([key, one]) => content.get(key) === one))
        refused.push(...blame(layout, again.issues, { before: stored, after: content, changes }));
    }
    return { inUse: stored, accepted: result, refused };
  }

  async #undoTransaction(suspect: StoredKey, change: RefusedChange): Promise<Changes> {
    const { past, known } = this.#init;
    const { revision, stored } = change;
    const [before = known, after = stored] = await Promise.all([past.at(revision - 1n), past.at(revision)]);
    // Without the old values, only a key that an issue names is singled out.
    const isNamed = change.issues.some(({ setting }) => setting?.key === suspect.key);
    if (before === undefined && isNamed) return undoOf([suspect.key], before, revision);
    const deleted = [...(before?.values() ?? [])].filter(({ key, revision: writtenAt = 0n }) => {
      // The author key of a deleted setting has the revision of the deletion. Without one, any transaction may have deleted it.
      const authoredAt = after.get(authorKeyOf(key))?.revision ?? 0n;
      return !after.has(key) && !stored.has(key) && (authoredAt <= writtenAt || authoredAt === revision);
    });
    const keys = [...writtenBy(change), ...deleted.map(({ key }) => key)];
    return undoOf((await this.#maySplit(change, keys, before ?? olderPart(change))) ? [suspect.key] : keys, before, revision);
  }

  /** Returns whether the service has probably used a transaction, so that its valid settings must stay. */
  async #maySplit(change: RefusedChange, keys: readonly string[], before: Stored): Promise<boolean> {
    const { layout, wasAccepted } = this.#init;
    const decided = this.#splits.get(change.revision);
    if (decided !== undefined) return decided;
    const changed = new Set(keys.filter((key) => !isAuthorKey(key)));
    if (changed.size < 2 || change.revision === 0n) return false;
    const layers = new Set(layout.settingsOf(change.stored).flatMap(({ key = '', layer }) => (changed.has(key) ? [layer] : [])));
    const earlier = layout.settingsOf(before).filter(({ layer }) => layers.has(layer));
    const isFirstImport = changed.size >= Math.max(importSettingsMin, earlier.length + 1) && ![...changed].some((key) => before.has(key));
    const maySplit = (await wasAccepted(change)) ?? isFirstImport;
    this.#splits.set(change.revision, maySplit);
    return maySplit;
  }
}

/** Attributes issues to the changed settings. The schema may have named another setting that conflicts with them. */
export function blame(
  layout: Layout,
  issues: readonly RefusedSetting[],
  { before, after, changes }: { readonly before: Stored; readonly after: Stored; readonly changes: Changes },
): readonly RefusedSetting[] {
  const written = layout.settingsOf(after).filter(({ key = '' }) => changes.get(key) !== undefined);
  const removed = layout.settingsOf(before).flatMap((setting): Setting[] => {
    const { key = '' } = setting;
    if (!changes.has(key) || changes.get(key) !== undefined) return [];
    const revision = changes.get(authorKeyOf(key))?.revision;
    return [{ ...setting, revision, by: authorOf(after, { key, revision }) }];
  });
  const all = [...written, ...removed];
  return issues.map((issue) => ({ ...issue, setting: all.find(({ path }) => areRelated(path, issue.path)) ?? all[0] ?? issue.setting }));
}

/** Returns the keys that the issues name. If they name none, returns the keys of the latest write. */
function suspectsIn(stored: Stored, issues: readonly RefusedSetting[], trusted: Stored | undefined): readonly StoredKey[] {
  const all = [...stored.values()].filter((one) => !isAuthorKey(one.key) && !isSameWrite(one, trusted?.get(one.key)));
  const named = all.filter(({ key }) => issues.some(({ setting }) => setting?.key === key));
  const last = lastWriteOf(all);
  return named.length > 0 ? named : all.filter(({ revision = 0n }) => revision === last);
}

function writtenBy({ stored, revision }: RefusedChange): readonly string[] {
  return [...stored.values()].filter((one) => one.revision === revision).map(({ key }) => key);
}

function olderPart({ stored, revision }: RefusedChange): Stored {
  return new Map([...stored].filter(([, one]) => (one.revision ?? 0n) < revision));
}

/** Gives each key its value from before a revision, or deletes it. */
function undoOf(keys: readonly string[], before: Stored | undefined, revision: bigint): Changes {
  return new Map(keys.map((key) => [key, (before?.get(key)?.revision ?? revision) < revision ? before?.get(key) : undefined]));
}
