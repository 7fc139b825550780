import { isDeepStrictEqual } from 'node:util';
import {
  authorKeyOf,
  authorOf,
  type Changes,
  differenceOf,
  isAuthorKey,
  isSameWrite,
  type Layers,
  type Layout,
  lastWriteOf,
  type Stored,
  type StoredKey,
  withChanges,
} from '../storage/layout.ts';
import type { Part, StorePast } from '../storage/store-past.ts';
import type { Evidence } from '../storage/verdicts.ts';
import { areRelated, type Setting } from '../values/setting.ts';
import type { Accepted, Refused, RefusedSetting } from './schema-validator.ts';

export interface RecoveryInit<T> {
  readonly past: StorePast;
  readonly evidence: Evidence;
  readonly layout: Layout;
  /** Valid content that this process has used before, or has from its cache or from a lasting refusal. */
  readonly known: Stored | undefined;
  validate(stored: Stored): Promise<Accepted<T> | Refused>;
}

/** Valid part of an invalid content, with the issues of the rest. */
export interface Recovered<T> {
  readonly inUse: Stored;
  readonly accepted: Accepted<T>;
  readonly refused: readonly RefusedSetting[];
  /** Transactions, or parts of them, that were left out. */
  readonly ignored: readonly Part[];
}

/** Returns the changes that remove a suspect key from a content. */
type Undo = (suspect: StoredKey, stored: Stored, issues: readonly RefusedSetting[]) => Promise<Changes>;

/** Finds the settings for a process that has missed changes, while the store is invalid. See "Coming late" in the design. */
export class Recovery<T> {
  readonly #init: RecoveryInit<T>;

  constructor(init: RecoveryInit<T>) {
    this.#init = init;
  }

  /** Resolves with undefined if no valid settings can be found. */
  async run(): Promise<Recovered<T> | undefined> {
    const { past, validate, known, evidence } = this.#init;
    const { refused, isAssuming } = evidence;
    const used = evidence.isDisputed ? undefined : evidence.used;
    const direct = !isAssuming && (await this.#repair(past.now.stored, { trusted: known, undo: this.#undo, isNamedOnly: true }));
    // Without the history, the old values come from the memory or the cache, which may be older than a lasting refusal.
    const isAsRecorded = direct && [...differenceOf(direct.inUse, used ?? direct.inUse).keys()].every(isAuthorKey);
    if (isAsRecorded && (await this.#explains(direct, refused))) return direct;
    const contents = [past.now];
    let hasFoundStart = false;
    for await (const earlier of past.walk()) {
      contents.unshift(earlier);
      const isValid = (await validate(earlier.stored)).issues === undefined;
      hasFoundStart = isValid || refused.every((revision) => revision > earlier.revision);
      if (isValid || (direct && hasFoundStart)) break;
    }
    const recorded = hasFoundStart || used === undefined ? undefined : await this.#fromRefusals(used);
    if (recorded !== undefined) return recorded;
    const byKey: Undo = async ({ key, revision = 0n }) => undoOf([key], (await past.at(revision - 1n)) ?? known, revision);
    // Old contents may lack a required setting, as the empty one before the first transaction does.
    for (const first of new Set([...contents.slice(0, 2), past.now])) {
      for (const undo of [this.#undo, byKey]) {
        const repaired = await this.#repair(first.stored, { trusted: known, undo });
        if (repaired !== undefined)
          return await this.#replay(await this.#withoutEarlier(repaired), contents.slice(contents.indexOf(first)));
      }
    }
    return undefined;
  }

  /**
   * Takes the content that the refusing processes have used. Resolves with undefined if their refusals may not hold for this process:
   * they may have another schema or other layers, or may have missed a correction.
   */
  async #fromRefusals(used: Stored): Promise<Recovered<T> | undefined> {
    const { past, layout, validate, known, evidence } = this.#init;
    const repaired = await this.#repair(used, { trusted: known, undo: this.#undo, isNamedOnly: true });
    if (repaired === undefined) return undefined;
    const { inUse } = repaired;
    const knownAt = lastWriteOf(known?.values() ?? []);
    const hasUsedDeletion = (key: string): boolean => known?.has(key) === false && (used.get(key)?.revision ?? Infinity) <= knownAt;
    const issuesOf = async (stored: Stored): Promise<Refused['issues']> => (await validate(stored)).issues ?? [];
    const otherIssues = await issuesOf(used);
    const refused = [...repaired.refused];
    for (const { revision, changes, isConfirmed } of evidence.open) {
      const issues = await issuesOf(withChanges(inUse, changes));
      // Counting the issues is not enough, because a schema may stop at the first one.
      const isInvalid = issues.length > 0 || (await issuesOf(withChanges(used, changes))).length > otherIssues.length;
      // A process that was cut off would have refused the invalid changes that nobody has seen.
      if (!isConfirmed && (!isInvalid || evidence.isAssuming)) return undefined;
      if (!isInvalid && [...changes.keys()].some(hasUsedDeletion)) return undefined;
      if (!evidence.wasRefused({ revision, changes, issues })) return undefined;
      refused.push(...blame(layout, issues, { before: inUse, after: past.now.stored, changes }));
    }
    return { ...repaired, refused };
  }

  /** Returns whether a result lacks exactly the refused transactions, if there are any. A deletion leaves no key that would show it. */
  async #explains({ inUse, ignored }: Recovered<T>, refused: readonly bigint[]): Promise<boolean> {
    if (refused.length === 0) return true;
    if (!isDeepStrictEqual(new Set(ignored.map(({ revision }) => revision)), new Set(refused))) return false;
    const transactions = await Promise.all(refused.map((revision) => this.#init.past.changesAt(revision)));
    return transactions.every((changes) => [...changes].every(([key, one]) => one !== undefined && !isSameWrite(one, inUse.get(key))));
  }

  /** Undoes the refused transactions before one that is still ignored. They look valid if their invalid values were overwritten. */
  async #withoutEarlier(state: Recovered<T>): Promise<Recovered<T>> {
    const { refused } = this.#init.evidence;
    const open = state.ignored.filter(({ revision }) => refused.includes(revision));
    let { inUse } = state;
    for (const at of refused.filter((one) => open.some(({ revision }) => one < revision)).reverse())
      inUse = withChanges(inUse, await this.#undo({ revision: at }, inUse, []));
    const accepted = await this.#init.validate(inUse);
    return accepted.issues === undefined ? { ...state, inUse, accepted } : state;
  }

  /** Applies each transaction: all of it if it is valid, nothing if it was refused, and otherwise its valid settings. */
  async #replay(start: Recovered<T>, contents: readonly Layers[]): Promise<Recovered<T>> {
    const { layout, validate, evidence } = this.#init;
    let state = start;
    for (const [at, { stored: after }] of contents.slice(1).entries()) {
      const { stored: before, revision: previous } = contents[at] as Layers;
      const revision = previous + 1n;
      const changes = differenceOf(before, after);
      const open = state.refused.filter(({ setting }) => !changes.has(setting?.key ?? ''));
      const { inUse } = state;
      const stored = withChanges(inUse, changes);
      const result = await validate(stored);
      if (result.issues === undefined) {
        state = { ...state, inUse: stored, accepted: result, refused: open };
        continue;
      }
      const split = evidence.wasRefused({ revision, changes, issues: result.issues })
        ? undefined
        : await this.#repair(stored, { trusted: inUse, undo: async ({ key }) => undoOf([key], inUse, revision) });
      const refused = [...open, ...(split?.refused ?? blame(layout, result.issues, { before, after, changes }))];
      const ignored = (split?.ignored ?? [{ changes }]).map((part) => ({ ...part, revision }));
      state = { ...(split ?? state), refused, ignored: [...state.ignored, ...ignored] };
    }
    return state;
  }

  /**
   * Undoes the keys that the issues name, or else the latest write, or else deletions, until the content is valid. The keys of the
   * valid content `trusted` cannot be at fault.
   */
  async #repair(content: Stored, how: { trusted: Stored | undefined; undo: Undo; isNamedOnly?: true }): Promise<Recovered<T> | undefined> {
    const { layout, validate } = this.#init;
    const { trusted, undo, isNamedOnly } = how;
    /** Changes that were undone, by the revision of their transaction. */
    const undone = new Map<bigint, Changes[]>();
    let stored = content;
    let result = await validate(stored);
    while (result.issues !== undefined) {
      const { issues } = result;
      const written = [...stored.values()].filter((one) => !isAuthorKey(one.key) && !isSameWrite(one, trusted?.get(one.key)));
      const named = written.filter(({ key }) => issues.some(({ setting }) => setting?.key === key));
      const last = lastWriteOf(written.length > 0 ? written : content.values());
      const latest = written.filter(({ revision = 0n }) => revision === last);
      const deleted = [...(trusted?.values() ?? [])].filter(({ key }) => !stored.has(key));
      const suspects = (isNamedOnly ? [named] : [named, latest, deleted]).find((keys) => keys.length > 0);
      if (suspects === undefined) return undefined;
      const undoing = new Map<string, StoredKey | undefined>();
      for (const suspect of suspects) {
        if (undoing.has(suspect.key)) continue;
        const revision = suspects === deleted ? last : (suspect.revision ?? 0n);
        // Deletions since the known content leave no revisions, so they count as one change.
        const together = trusted === this.#init.known ? deleted : [suspect];
        const changes = suspects === deleted ? new Map(together.map((one) => [one.key, one])) : await undo(suspect, stored, issues);
        undone.set(revision, [...(undone.get(revision) ?? []), new Map([...changes.keys()].map((key) => [key, stored.get(key)]))]);
        for (const [key, old] of changes) undoing.set(key, old);
      }
      stored = withChanges(stored, undoing);
      result = await validate(stored);
    }
    // An issue without a path can have removed valid settings too. Tries each transaction again, oldest first, and then its parts.
    const retries = [...undone].sort(([one], [other]) => Number(one - other));
    const refused: RefusedSetting[] = [];
    const ignored: Part[] = [];
    for (let retry = retries.shift(); retry !== undefined; retry = retries.shift()) {
      const [revision, parts] = retry;
      const changes = new Map(parts.flatMap((part) => [...part]));
      const restored = withChanges(stored, changes);
      const again: Accepted<T> | Refused = await validate(restored);
      const half = parts.length >> 1;
      if (again.issues === undefined) {
        stored = restored;
        result = again;
      } else if (half > 0) retries.unshift([revision, parts.slice(0, half)], [revision, parts.slice(half)]);
      else {
        ignored.push({ revision, changes });
        if ([...changes].some(([key, one]) => content.get(key) === one))
          refused.push(...blame(layout, again.issues, { before: stored, after: content, changes }));
      }
    }
    return { inUse: stored, accepted: result, refused, ignored };
  }

  /** Undoes the whole transaction of a key if it was refused and its old values are known. Otherwise undoes only the key. */
  readonly #undo = async ({ key, revision = 0n }: Partial<StoredKey>, stored: Stored, issues: Refused['issues']): Promise<Changes> => {
    const { past, known, evidence } = this.#init;
    const [before = known, changes] = await Promise.all([past.at(revision - 1n), past.changesAt(revision, known)]);
    const isWhole = before !== undefined && evidence.wasRefused({ revision, changes, issues });
    const others = isWhole ? [...changes.keys()].filter((other) => isSameWrite(changes.get(other), stored.get(other))) : [];
    return undoOf(key === undefined ? others : [key, ...others], before, revision);
  };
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

/** Gives each key its value from before a revision, or deletes it. */
function undoOf(keys: readonly string[], before: Stored | undefined, revision: bigint): Changes {
  return new Map(keys.map((key) => [key, (before?.get(key)?.revision ?? revision) < revision ? before?.get(key) : undefined]));
}
