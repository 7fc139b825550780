import { isDeepStrictEqual } from 'node:util';
import { ConclaveError, isConclaveError, type JsonValue, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError, wrapWithOutcome } from '../../core/errors.ts';
import { valueChange } from '../../core/journal/edit-summary.ts';
import { type Change, type ChangeSource, readHistory, type Undo, undoWrites } from '../../core/journal/history.ts';
import { type Authorship, authorshipRules, journalRoot } from '../../core/journal/journal.ts';
import { adopt, type ManualChange, manualChanges } from '../../core/journal/manual-changes.ts';
import { assertKeptAsJson } from '../../core/json-text.ts';
import type { Snapshot, StoredKey, Writes } from '../../core/key-store.ts';
import { aBoolean, anything, aRevision, OptionTable, type Rules, rule } from '../../core/options.ts';
import type { FlagType, PlainFlag } from '../definition/declaration.ts';
import { fromStored, toStored } from '../definition/description.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import type { FlagCompiler } from '../evaluation/flag-compiler.ts';
import { type FlagLayout, flagsRoot, placeOf } from '../layout.ts';
import { reportsIn, type Use } from '../report.ts';
import { audienceOf } from './audience.ts';
import { audienceIn, summarizeFlagEdit } from './change-summary.ts';
import { type FlagStore, type PlannedChange, writeChange } from './flag-change.ts';
import { assertNoBareWords, type FlagContent, fromKilled, type ParsedFlagFile, slipReason, slipsIn } from './flag-file.ts';
import { type FlagRule, rulesOf, withRules } from './flag-rules.ts';
import { isRollout, keepingBucketsOf, withPercent } from './rollout.ts';
import { expanded, isPlain, upgraded } from './short-form.ts';
import { contentOf, tryParse } from './stored-content.ts';

export interface FlagEditOptions {
  /** Rejects with `conflict` if the flag was changed or killed after this revision, such as that in the list. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

export interface FlagImportOptions {
  /** Validates and compares the file, and writes nothing. Default: false. */
  readonly preview?: boolean | undefined;
  /** Also removes the flags and evaluators that the file does not have, unless one has only lost its indentation. Default: false. */
  readonly prune?: boolean | undefined;
  /**
   * Also replaces changes that no import has made or adopted. Without it, the import needs read permission for the journal, and rejects
   * with `conflict` at such a change. A preview only lists them. Default: false.
   */
  readonly overwrite?: boolean | undefined;
  /** Writes nothing if the journal refuses the entry, without which the next import takes this one for a change by hand. Default: false. */
  readonly protectManual?: boolean | undefined;
  /** Rejects with `conflict` if the project was changed after this revision, such as that of a preview. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

/** Flag or evaluator that an import changes. */
export interface FlagDifference {
  readonly kind: 'flag' | 'evaluator';
  readonly name: string;
  readonly action: 'add' | 'change' | 'remove' | 'kill';
  /** Null if there was none, or if it was not JSON. */
  readonly old: JsonValue;
  /** Null for a removal and a kill. */
  readonly value: JsonValue;
  /** Difference of a flag in a few words, such as `on 10% → on 50%`. Missing for an evaluator and a kill. */
  readonly summary?: string;
  /** Sentence that says who got which variant. Missing unless `old` is a valid flag. Its wording may change. */
  readonly oldAudience?: string;
  /** The same for `value`. */
  readonly audience?: string;
}

/**
 * Change that no import has made, and that an import would replace. `at`, `by` and `reason` are null if the journal does not have them.
 *
 * @example
 * ```ts
 * const shop = await flags(client, 'shop');
 * await shop.set('dark-mode', rollout(), { by: 'bob', reason: 'text is unreadable' });
 * const { manualChanges } = await shop.import({ flags: { 'dark-mode': true } }, { preview: true });
 * for (const { name, by } of manualChanges ?? []) console.log(name, by); // dark-mode bob
 * ```
 */
export interface ManualFlagChange extends ManualChange {
  readonly kind: 'flag' | 'evaluator';
  readonly name: string;
}

export interface FlagImport {
  /** Revision of the import, or `0` if nothing was written. For a preview, the revision that the file was compared with. */
  readonly revision: string;
  readonly differences: readonly FlagDifference[];
  /** Rollouts that equal the file, but have the rule of 0.8.0 or older, which the import replaces. Missing if there are none. */
  readonly upgrades?: readonly string[];
  /** Set by a preview, if there are any. Null if the import replaces something, and the user may not read the journal. */
  readonly manualChanges?: readonly ManualFlagChange[] | null;
}

export interface FlagRulesOptions extends FlagEditOptions {
  /** Validates the rules, and writes nothing. Default: false. */
  readonly preview?: boolean | undefined;
}

export interface FlagRulesChange {
  /** Revision of the change, or `0` if nothing was written. */
  readonly revision: string;
  /** Sentence that says who gets which variant under the new rules, while the flag is enabled. */
  readonly audience: string;
}

export interface FlagEditorInit extends FlagStore {
  readonly compiler: FlagCompiler;
}

/** Options of an import that only the operations pass. */
interface OperatorOptions {
  /** Prunes a flag whose name has slipped. */
  readonly force?: boolean | undefined;
  readonly fileName?: string | undefined;
}

type Options = Authorship & RequestOptions & FlagEditOptions & { readonly ifKilled?: boolean | undefined };

export const editRules: Rules<Authorship & FlagEditOptions> = { ...authorshipRules, ifRevision: aRevision };
export const importRules: Rules<Authorship & FlagImportOptions> = {
  ...editRules,
  preview: aBoolean,
  prune: aBoolean,
  overwrite: aBoolean,
  protectManual: aBoolean,
};

const aText = rule('a text', (value) => typeof value === 'string');
/** Rejects misspelt fields. The schema of flagd checks the values. */
const definitionTable = new OptionTable<FlagDefinition>('a flag', {
  state: anything,
  description: aText,
  variants: anything,
  defaultVariant: anything,
  targeting: anything,
  metadata: anything,
});
/** Number of faults that the message of an error names. */
const faultsMax = 10;
/** Size of a request that a store accepts by default. */
const usualBytesMax = 1.5 * 1_024 * 1_024;

/** Returns the keys of flags that people change: those of one project, or of all. */
export function flagSource(layout?: FlagLayout): ChangeSource {
  return {
    kind: 'flag',
    scopes: [layout === undefined ? 'flags/' : `${layout.scope}/`],
    prefixes: [layout?.home ?? flagsRoot],
    locate: (key) => {
      const place = placeOf(key);
      return place?.kind && { scope: place.scope, subject: place.project, name: place.name };
    },
    summarize: summarizeFlagEdit,
    canUndo: () => true,
  };
}

/** Validates and writes the changes of the flags of a project. Each resolves with its revision. */
export class FlagEditor {
  readonly #init: FlagEditorInit;

  constructor(init: FlagEditorInit) {
    this.#init = init;
  }

  /** Returns a function that writes the flag as it is now, even if the caller modifies it in between. */
  setter(name: string, flag: FlagDefinition | PlainFlag | undefined): (options: Options) => Promise<bigint> {
    const key = this.#init.layout.keyOf('flag', name);
    const textAfter = this.writerOf(name, flag);
    return (options) => {
      const plan = (now: Snapshot): Promise<Writes> =>
        this.#withDeclaredTypes(options, (typeOf) => new Map([[key, textAfter(now.keys.get(key)?.value, typeOf(name))]]));
      return this.#change({ action: flag === undefined ? 'remove' : 'set', only: ['flag', name], plan }, options);
    };
  }

  async remove(name: string, options: Options): Promise<bigint> {
    return await this.#change(
      { action: 'remove', only: ['flag', name], plan: (now) => new Map([[this.existing(now, name), undefined]]) },
      options,
    );
  }

  evaluatorSetter(name: string, rule: JsonValue | undefined): (options: Options) => Promise<bigint> {
    const writes = new Map([
      [this.#init.layout.keyOf('evaluator', name), rule === undefined ? undefined : toJson(`the evaluator ${name}`, rule)],
    ]);
    return (options) =>
      this.#change({ action: rule === undefined ? 'remove' : 'set', only: ['evaluator', name], plan: () => writes }, options);
  }

  async setPercent(name: string, percent: number, options: Options): Promise<bigint> {
    return await this.#change({ action: 'set', only: ['flag', name], plan: (now) => this.percentWrites(now, name, percent) }, options);
  }

  percentWrites(now: Snapshot, name: string, percent: number): Writes {
    const key = this.existing(now, name);
    return new Map([[key, toStored(withPercent(name, Object(parsed(now, key)), percent))]]);
  }

  /** Writes a definition as it was stored. Unlike `rollBack`, it needs no history. */
  async restore(name: string, text: string, options: Options): Promise<bigint> {
    const plan = (now: Snapshot): Writes => new Map([[this.existing(now, name), text]]);
    return await this.#change({ action: 'roll back', only: ['flag', name], plan }, options);
  }

  async setDescription(name: string, description: string, options: Options): Promise<bigint> {
    if (typeof description !== 'string') throw invalidArgument(`the description of ${name} must be a text: pass '' to remove it`);
    const plan = (now: Snapshot): Writes => this.#rewrite(now, name, (flag) => ({ ...flag, description: description || undefined }));
    return await this.#change({ action: 'set', only: ['flag', name], plan }, options);
  }

  async setRules(name: string, rules: readonly FlagRule[], options: Options & FlagRulesOptions): Promise<FlagRulesChange> {
    const { layout, store } = this.#init;
    let audience = '';
    const plan = (now: Snapshot): Writes =>
      this.#rewrite(now, name, (old) => {
        const flag = withRules(old, rules);
        audience = audienceOf(flag, rulesOf(flag));
        return flag;
      });
    if (options.preview !== true)
      return { revision: `${await this.#change({ action: 'set', only: ['flag', name], plan }, options)}`, audience };
    const now = await store.read([prefix(layout.home)], options);
    await this.#assertWritable(now, plan(now), options);
    return { revision: '0', audience };
  }

  async kill(name: string, options: Options): Promise<bigint> {
    const key = this.#init.layout.keyOf('kill', name);
    const plan = async (now: Snapshot): Promise<Writes> => {
      const isStored = now.keys.has(this.#init.layout.keyOf('flag', name));
      const uses = isStored ? [] : (await this.#declarations(options)).get(name);
      // With a misspelt name, the call would succeed without an effect.
      if (uses?.some(({ type }) => type === 'boolean') !== true) this.existing(now, name);
      return new Map([[key, options.by ?? '']]);
    };
    return await this.#change({ action: 'kill', only: ['flag', name], isSwitch: true, plan }, options);
  }

  /** @param isChecked - whether to reject a name that is neither a flag nor killed */
  async revive(name: string, options: Options, isChecked = false): Promise<bigint> {
    const key = this.#init.layout.keyOf('kill', name);
    const plan = (now: Snapshot): Writes => {
      if (isChecked && !now.keys.has(key)) this.existing(now, name);
      return new Map([[key, undefined]]);
    };
    return await this.#change({ action: 'revive', only: ['flag', name], isSwitch: true, plan }, options);
  }

  async rollBack(name: string, options: Options & { readonly to?: RevisionLike | undefined }): Promise<bigint> {
    const { layout } = this.#init;
    const key = layout.keyOf('flag', name);
    const to = options.to === undefined ? undefined : toRevision(options.to, 'to');
    const plan = async (now: Snapshot): Promise<Writes> => {
      // The record of changes has the revision of a removal.
      const last = now.keys.get(key) ?? now.keys.get(layout.changesKeyOf('flag', name));
      if (last === undefined && to === undefined) this.existing(now, name);
      let earlier = await this.#versionAt(key, to ?? (last?.modRevision ?? 1n) - 1n, now, options);
      // The present definition may have been written several times.
      while (to === undefined && earlier !== undefined && earlier.value === now.keys.get(key)?.value)
        earlier = await this.#versionAt(key, earlier.modRevision - 1n, now, options);
      if (earlier === undefined)
        throw invalidArgument(
          `the flag ${name} did not exist ${to === undefined ? 'before' : `at revision ${to}`}, so it has nothing to roll back to`,
        );
      return new Map([[key, earlier.value]]);
    };
    return await this.#change({ action: 'roll back', only: ['flag', name], plan }, options);
  }

  async import(file: ParsedFlagFile, options: Options & FlagImportOptions & OperatorOptions): Promise<FlagImport> {
    const { client, layout, store, isFixed } = this.#init;
    const { prune = false, overwrite = false, protectManual = false } = options;
    if (overwrite && protectManual) throw invalidArgument('pass the option overwrite or the option protectManual, not both');
    await assertNoBareWords(file, options.fileName);
    const compare = async (now: Snapshot) => {
      const content = await this.#withDeclaredTypes(options, (typeOf) =>
        file.contentOver((name) => ({ old: Object(parsed(now, layout.keyOf('flag', name))), declaredType: typeOf(name) })),
      );
      if (prune && options.force !== true) this.#assertNoSlips(now, file, content);
      const all = this.#differences(now, content, prune);
      const isUpgrade = ({ kind, action, old, value }: FlagDifference): boolean =>
        kind === 'flag' && action === 'change' && isDeepStrictEqual(upgraded(old), value);
      const upgrades = all.filter(isUpgrade).map(({ name }) => name);
      const differences = all.filter((one) => !isUpgrade(one));
      const writes: Writes = new Map(
        all.map(({ kind, name, action, value }) =>
          action === 'kill'
            ? [layout.keyOf('kill', name), options.by ?? '']
            : [layout.keyOf(kind, name), action === 'remove' ? undefined : kind === 'flag' ? toStored(value) : JSON.stringify(value)],
        ),
      );
      // An upgrade replaces nobody's change.
      const replacing = new Map(writes);
      for (const name of upgrades) replacing.delete(layout.keyOf('flag', name));
      return { now, content, writes, replacing, result: { differences, ...(upgrades.length > 0 && { upgrades }) } };
    };
    if (options.preview === true) {
      const { now, writes, replacing, result } = await compare(await store.read([prefix(layout.home)], options));
      await this.#assertWritable(now, writes, options);
      const manual = await this.#manualChanges(now, replacing, options).catch((error: unknown) => {
        if (!isConclaveError(error, 'permission-denied')) throw error;
        return result.differences.every(({ action }) => action === 'add') ? [] : null;
      });
      return { revision: `${now.revision}`, ...result, ...(manual?.length !== 0 && { manualChanges: manual }) };
    }

    let last!: Awaited<ReturnType<typeof compare>>;
    const plan = async (now: Snapshot): Promise<Writes> => {
      last = await compare(now);
      if (!overwrite) await this.#assertNoManualChanges(now, last.replacing, options);
      return last.writes;
    };
    const revision = await this.#change({ action: 'import', needsEntry: protectManual, plan }, options);
    const { now, content, writes, result } = last;
    const includes = (key: string): boolean => {
      const [kind, name = ''] = (key.startsWith(layout.home) && layout.parse(key)) || [];
      if (kind === undefined || writes.has(key)) return false;
      if (kind !== 'kill') return prune || content[kind].has(name);
      return content.flag.has(name) && now.keys.has(key) === fromKilled(content.flag.get(name) as JsonValue).isKilled;
    };
    if (!isFixed) await adopt(client, { scope: layout.scope, now, includes, isOptional: !protectManual }, options);
    return { revision: `${revision}`, ...result };
  }

  undo(undo: Undo): Promise<bigint> {
    const [kind, name = ''] = (undo.edits.length === 1 && this.#init.layout.parse(undo.edits[0]?.key ?? '')) || [];
    const only = kind && ([kind === 'kill' ? 'flag' : kind, name] as const);
    return this.#change(
      { action: 'undo', only, isSwitch: kind === 'kill', undoes: undo.revision, plan: (now) => undoWrites(now, undo) },
      undo,
    );
  }

  /** Returns a function that gives the text to store for a flag of a program, in place of the old text. */
  writerOf(
    name: string,
    flag: FlagDefinition | PlainFlag | undefined,
  ): (old: string | undefined, declaredType?: FlagType) => string | undefined {
    if (flag === undefined) return () => undefined;
    if (typeof flag === 'number' && !Number.isFinite(flag))
      throw invalidArgument(`the flag ${name} cannot be ${flag}, which JSON does not have: pass a finite number`);
    if (isPlain(flag)) return (oldText, declaredType) => toStored(expanded(name, flag, { old: Object(tryParse(oldText)), declaredType }));
    if (typeof flag !== 'object' || flag === null)
      throw invalidArgument(`the flag ${name} must be an object with state and variants, or a boolean, a number or a text`);
    definitionTable.check(flag);
    const text = toJson(`the flag ${name}`, flag);
    return (oldText) => {
      if (!isRollout(flag)) return toStored(JSON.parse(text));
      const old: FlagDefinition = Object(tryParse(oldText));
      // `rollout` has no description, and must not remove the one that a person has written.
      return toStored({ description: old.description, ...JSON.parse(keepingBucketsOf(old, text)) });
    };
  }

  /** Validates the written flags and evaluators, and the flags that depend on those. @throws ConclaveError `invalid-value` */
  assertValid({ keys }: Pick<Snapshot, 'keys'>, writes: Writes): void {
    const { compiler, layout } = this.#init;
    const texts = new Map([...keys].map(([key, { value }]) => [key, value]));
    const before = contentOf(layout, texts);
    const after = contentOf(layout, new Map([...texts, ...writes]));
    const faults: { readonly key: string; readonly what: string; readonly fault: string }[] = [];
    const check = (key: string, what: string, fault: string | undefined): void => void (fault && faults.push({ key, what, fault }));
    const faultOf = (name: string, { flag, evaluator: rules }: FlagContent): string | undefined =>
      flag.has(name) ? compiler.faultOf(name, flag.get(name) as FlagDefinition, rules) : 'the value is not JSON, or is nested too deeply';
    let ruleKey: string | undefined;
    for (const [key, text] of writes) {
      const [kind, name = ''] = layout.parse(key) ?? [];
      if (kind === 'evaluator') ruleKey = key;
      if (text === undefined) continue;
      if (kind === 'flag') check(key, `the flag ${name} would be invalid`, faultOf(name, after));
      if (kind === 'evaluator')
        check(
          key,
          `the evaluator ${name} is invalid`,
          after.evaluator.has(name) ? compiler.faultOfRule(name, after.evaluator) : 'the value is not JSON, or is nested too deeply',
        );
    }
    for (const name of ruleKey === undefined || faults.length > 0 ? [] : after.flag.keys()) {
      const key = layout.keyOf('flag', name);
      // A flag that is already invalid must not block the change.
      if (!writes.has(key) && texts.get(key)?.includes('$ref') && faultOf(name, before) === undefined)
        check(ruleKey ?? key, `the flag ${name} would be invalid`, faultOf(name, after));
    }
    const [first] = faults;
    if (first === undefined) return;
    const named = faults.slice(0, faultsMax).map(({ what, fault }) => `${what}: ${fault}`);
    const more = faults.length > faultsMax ? `; and ${faults.length - faultsMax} more` : '';
    const reason = named.join('; ') + more;
    const issues = faults.map(({ what, fault }) => ({ message: faults.length === 1 ? fault : `${what}: ${fault}` }));
    const details = { key: first.key, issues, reason };
    throw new ConclaveError({ code: 'invalid-value', message: `nothing was written: ${reason}`, outcome: 'not-applied', details });
  }

  /** Runs a step that expands plain values. Reads the reports only if the step refuses a value without them. */
  async #withDeclaredTypes<T>(options: RequestOptions, step: (typeOf: (name: string) => FlagType | undefined) => T): Promise<T> {
    try {
      return step(() => undefined);
    } catch (error) {
      if (!isConclaveError(error, 'invalid-value')) throw error;
    }
    const declared = await this.#declarations(options);
    return step((name) => {
      const [first, ...others] = declared.get(name) ?? [];
      return others.every(({ type }) => type === first?.type) ? first?.type : undefined;
    });
  }

  /** Returns what applications have declared, by flag. A user who may not read the reports gets nothing. */
  async #declarations({ deadlineMs, signal }: RequestOptions): Promise<ReadonlyMap<string, readonly Use[]>> {
    const { client, layout, name, isFixed } = this.#init;
    try {
      const kvs = isFixed ? [] : (await client.list(prefix(layout.reports), { deadlineMs, signal })).kvs;
      return reportsIn(kvs, []).get(name) ?? new Map();
    } catch (error) {
      if (isConclaveError(error, 'permission-denied')) return new Map();
      throw error;
    }
  }

  /** @throws ConclaveError `request-too-large`, `invalid-value` */
  async #assertWritable(now: Snapshot, writes: Writes, options: RequestOptions): Promise<void> {
    await assertFits(this.#init, writes, options);
    this.assertValid(now, writes);
  }

  /** Writes a change, unless it is invalid or `ifRevision` forbids it. */
  #change(change: PlannedChange, options: Options): Promise<bigint> {
    const since = options.ifRevision === undefined ? undefined : toRevision(options.ifRevision, 'ifRevision', 0n);
    const plan = async (now: Snapshot): Promise<Writes> => {
      if (since !== undefined) this.#assertUnchanged(now, change.only, since);
      const name = change.only?.[1];
      if (options.ifKilled === true && name !== undefined && !now.keys.has(this.#init.layout.keyOf('kill', name))) {
        const message = `${name} was revived, so nothing was written: read it again`;
        throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
      }
      const writes = await change.plan(now);
      if (change.isSwitch !== true) await this.#assertWritable(now, writes, options);
      return writes;
    };
    return writeChange(this.#init, { ...change, plan }, options);
  }

  /** @throws ConclaveError `conflict` if the flag or evaluator, or without one the project, was changed after a revision */
  #assertUnchanged({ keys }: Snapshot, only: PlannedChange['only'], since: bigint): void {
    const { name: project, layout } = this.#init;
    // The record of changes has the revision of a removal.
    const watched = only && [
      keys.has(layout.keyOf(...only)) ? layout.keyOf(...only) : layout.changesKeyOf(...only),
      only[0] === 'flag' && layout.keyOf('kill', only[1]),
    ];
    const later = [...keys.values()].find(({ key, modRevision }) => modRevision > since && watched?.includes(key) !== false);
    if (later === undefined) return;
    const message = `${only?.[1] ?? project} was changed at revision ${later.modRevision}, after ${since}, so nothing was written: read it again`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', details: { revision: later.modRevision } });
  }

  /** Plans to change a part of a flag. Its other fields stay, also those that `set` does not know. */
  #rewrite(now: Snapshot, name: string, change: (flag: FlagDefinition) => FlagDefinition): Writes {
    const key = this.existing(now, name);
    const old: FlagDefinition = Object(parsed(now, key));
    if (typeof old.variants !== 'object' || old.variants === null)
      throw invalidArgument(`the flag ${name} is invalid, so nothing was written: set its whole definition`);
    const text = toStored(change(old));
    return new Map(text === toStored(old) ? [] : [[key, text]]);
  }

  /** Returns the key of a flag. @throws ConclaveError `invalid-argument` if it does not exist */
  existing({ keys }: Snapshot, name: string): string {
    const { layout, name: project } = this.#init;
    const key = layout.keyOf('flag', name);
    if (keys.has(key)) return key;
    const names = [...keys.keys()].flatMap((other) => (other.startsWith(`${layout.home}flag/`) ? (layout.parse(other)?.[1] ?? []) : []));
    const meant = nearest(name, names);
    throw unknownNameError(`${project} has no flag ${JSON.stringify(name)}${meant === undefined ? '' : `: did you mean "${meant}"?`}`, {
      suggestion: meant,
    });
  }

  /** Returns the value that a key had, from the history of the store, or from the journal if that is compacted. */
  async #versionAt(key: string, revision: bigint, now: Snapshot, options: RequestOptions): Promise<StoredKey | undefined> {
    const { client, layout, store } = this.#init;
    try {
      return (await store.read([key], { ...options, revision })).keys.get(key);
    } catch (cause) {
      if (!isConclaveError(cause, 'compacted')) throw cause;
      const query = {
        sources: [flagSource(layout)],
        limit: 10_000,
        keep: ({ edits }: Change) => edits.some((edit) => edit.key === key),
      };
      const edits = (await readHistory(client, query, options)).changes.flatMap(({ revision: at, edits: all }) =>
        all.filter((edit) => edit.key === key).map((edit) => ({ ...edit, at: BigInt(at) })),
      );
      const earlier = edits.find(({ at }) => at <= revision);
      const later = edits.findLast(({ at }) => at > revision);
      const next = later === undefined ? (now.keys.get(key)?.value ?? null) : later.old;
      if (later?.at === revision + 1n && later.hidden === null)
        return later.old === null ? undefined : { key, value: later.old, modRevision: revision };
      // An earlier entry is reliable only if no other client can have changed the key since.
      if (earlier?.hidden === null && (earlier.at === revision || earlier.value === next))
        return earlier.value === null ? undefined : { key, value: earlier.value, modRevision: earlier.at };
      const message = `neither the history of the store nor the journal has ${key} at revision ${revision}: take a definition from its history, and set it`;
      throw new ConclaveError({ code: 'compacted', message, outcome: 'not-applied', cause, details: cause.details });
    }
  }

  #assertNoSlips({ keys }: Snapshot, file: ParsedFlagFile, content: FlagContent): void {
    const { home } = this.#init.layout;
    const start = `${home}flag/`;
    const stored = new Map([...keys].flatMap(([key, { value }]) => (key.startsWith(start) ? [[key.slice(start.length), value]] : [])));
    const names = slipsIn(file, stored).filter((name) => !content.flag.has(name));
    if (names.length === 0) return;
    const message = `nothing was written: ${names.slice(0, faultsMax).join(', ')}: ${slipReason}. To delete the flag, remove it by hand`;
    throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details: { key: home, issues: [{ message }] } });
  }

  async #assertNoManualChanges(now: Snapshot, writes: Writes, options: RequestOptions): Promise<void> {
    const { layout } = this.#init;
    const changes = await this.#manualChanges(now, writes, options).catch((cause: unknown) => {
      if (!isConclaveError(cause, 'permission-denied')) throw cause;
      // A flag without a record of changes was not removed by hand.
      const isNew = (key: string): boolean => {
        const [kind, name = ''] = layout.parse(key) ?? [];
        return !now.keys.has(key) && !now.keys.has(layout.changesKeyOf(kind === 'evaluator' ? kind : 'flag', name));
      };
      if ([...writes.keys()].every(isNew)) return [];
      const message = `nothing was written, because the import cannot look for changes by hand: grant the user read and write permission for ${journalRoot}${layout.scope}/, or pass the option overwrite to replace them`;
      throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied', cause });
    });
    if (changes.length === 0) return;
    const names = changes.slice(0, faultsMax).map(({ name }) => name);
    const more = changes.length > faultsMax ? ` and ${changes.length - faultsMax} more` : '';
    const message = `nothing was written, because the last change of ${names.join(', ')}${more} was no import: make the file agree with the stored flags, or pass the option overwrite to replace them`;
    throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
  }

  async #manualChanges(now: Snapshot, writes: Writes, options: RequestOptions): Promise<ManualFlagChange[]> {
    const { client, layout, isFixed } = this.#init;
    if (isFixed || writes.size === 0) return [];
    const changes = await manualChanges(client, { scope: layout.scope, now, includes: (key) => writes.has(key), isSame }, options);
    return [...writes.keys()].flatMap((key) => {
      const [kind, name = ''] = layout.parse(key) ?? [];
      const change = changes.get(key);
      return change === undefined ? [] : [{ kind: kind === 'evaluator' ? kind : 'flag', name, ...change }];
    });
  }

  #differences(now: Snapshot, content: FlagContent, isPruned: boolean): FlagDifference[] {
    const { layout } = this.#init;
    const differences: FlagDifference[] = [];
    for (const kind of ['evaluator', 'flag'] as const) {
      for (const [name, given] of content[kind]) {
        const key = layout.keyOf(kind, name);
        const old = parsed(now, key) ?? null;
        const json = JSON.parse(toJson(`the ${kind} ${name}`, given));
        const { flag, isKilled } = kind === 'flag' ? fromKilled(fromStored(JSON.parse(toStored(json)))) : { flag: json, isKilled: false };
        const value = kind === 'flag' ? upgraded(flag) : flag;
        if (!now.keys.has(key) || !isDeepStrictEqual(old, value))
          differences.push({ kind, name, action: now.keys.has(key) ? 'change' : 'add', old, value });
        if (isKilled && !now.keys.has(layout.keyOf('kill', name))) differences.push({ kind, name, action: 'kill', old: null, value: null });
      }
    }
    for (const key of isPruned ? now.keys.keys() : []) {
      const [kind, name = ''] = (key.startsWith(layout.home) && layout.parse(key)) || [];
      if (kind !== undefined && kind !== 'kill' && name !== '' && !content[kind].has(name))
        differences.push({ kind, name, action: 'remove', old: parsed(now, key) ?? null, value: null });
    }
    const killed = new Set(differences.flatMap(({ name, action }) => (action === 'kill' ? name : [])));
    return differences.map(withSummary).map((difference) => {
      const wasKilled = difference.kind === 'flag' && now.keys.has(layout.keyOf('kill', difference.name));
      return withAudiences(difference, wasKilled, wasKilled || killed.has(difference.name));
    });
  }
}

/**
 * Checks the size of a change before it is compiled, which takes seconds for megabytes. Only the store knows its limit. So it gets an
 * unusually large change in advance, under a condition that never holds.
 *
 * @throws ConclaveError `request-too-large`
 */
export async function assertFits(
  { layout, store }: Pick<FlagStore, 'layout' | 'store'>,
  writes: Writes,
  { deadlineMs, signal }: RequestOptions,
): Promise<void> {
  const request = new Map(writes);
  for (const [key, text] of writes) {
    const [kind, name = ''] = layout.parse(key) ?? [];
    // The record of changes has each value once more.
    if (kind === 'flag' || kind === 'evaluator') request.set(layout.changesKeyOf(kind, name), JSON.stringify(tryParse(text)));
  }
  if ([...request.values()].reduce((sum, text = '') => sum + Buffer.byteLength(text), 0) <= usualBytesMax) return;
  try {
    await store.write(request, { targets: [prefix(layout.home)], since: -1n, existing: [] }, { deadlineMs, signal });
  } catch (error) {
    if (isConclaveError(error, 'request-too-large')) {
      const message = `the change of ${[...writes.keys()].slice(0, 3).join(', ')} is too large for the store, which gets each value twice: split a long list over several evaluators, and write them one by one`;
      throw new ConclaveError({ code: error.code, message, outcome: 'not-applied', cause: error });
    }
    // A preview needs neither the permission nor the space to write.
    if (!isConclaveError(error, 'permission-denied') && !isConclaveError(error, 'no-space')) throw wrapWithOutcome(error, 'not-applied');
  }
}

function isSame(one: string, other: string): boolean {
  const flag = tryParse(one);
  return flag !== undefined && isDeepStrictEqual(upgraded(flag), upgraded(tryParse(other)));
}

function parsed({ keys }: Snapshot, key: string): JsonValue | undefined {
  return tryParse(keys.get(key)?.value);
}

function toJson(what: string, value: unknown): string {
  let text: string | undefined;
  try {
    text = JSON.stringify(value);
    if (text === undefined) throw new TypeError(`it is ${value === undefined ? 'undefined' : `a ${typeof value}`}`);
  } catch (error) {
    throw invalidArgument(`${what} cannot be converted to JSON: ${(error as Error).message}`);
  }
  assertKeptAsJson(value, what);
  return text;
}

function withSummary(difference: FlagDifference): FlagDifference {
  const { kind, action, old, value } = difference;
  if ((kind !== 'flag' && action !== 'change') || (old ?? value) === null) return difference;
  const textOf = (json: JsonValue): string | null => (json === null ? null : JSON.stringify(json));
  const edit = { old: textOf(old), value: textOf(value) };
  return { ...difference, summary: kind === 'flag' ? summarizeFlagEdit(edit) : valueChange(edit.old, edit.value) };
}

function withAudiences(difference: FlagDifference, wasKilled: boolean, isKilled: boolean): FlagDifference {
  if (difference.kind !== 'flag') return difference;
  const oldAudience = audienceIn(difference.old, wasKilled);
  const audience = audienceIn(difference.value, isKilled);
  return { ...difference, ...(oldAudience !== undefined && { oldAudience }), ...(audience !== undefined && { audience }) };
}
