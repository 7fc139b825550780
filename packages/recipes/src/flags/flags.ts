import { isDeepStrictEqual } from 'node:util';
import { ConclaveError, type Feed, type JsonValue, type Namespace } from '@conclave/sdk';
import { Gate, type LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertName, type RevisionLike } from '../core/arguments.ts';
import { writtenBeforeDrained } from '../core/closing.ts';
import type { Authorship } from '../core/journal/journal.ts';
import type { StoredKey } from '../core/key-store.ts';
import { aFunction, aRevision, assertValue, OptionTable, rule } from '../core/options.ts';
import { selectFrom } from '../core/snapshot.ts';
import type { Declaration, FlagDefaults, PlainFlag } from './definition/declaration.ts';
import type { FlagContext, FlagDefinition } from './definition/flag-definition.ts';
import { type FlagChange, readChanges } from './editing/flag-change.ts';
import {
  editRules,
  type FlagEditOptions,
  FlagEditor,
  type FlagEditorInit,
  type FlagImport,
  type FlagImportOptions,
  importRules,
} from './editing/flag-editor.ts';
import { type FlagFile, readFlagFile } from './editing/flag-file.ts';
import { exportOf, type FlagExport, type FlagInfo, flagsIn } from './editing/flag-info.ts';
import type { ShortFlag } from './editing/short-form.ts';
import { FlagReader } from './evaluation/flag-reader.ts';
import type { FlagDetails, FlagIssue, FlagSet } from './evaluation/flag-set.ts';

export interface FlagWriteOptions extends Authorship, FlagEditOptions {}

export interface FlagRollBackOptions extends FlagWriteOptions {
  /** Revision whose definition is restored. Default: the one before the last change of the definition. */
  readonly to?: RevisionLike | undefined;
}

/** State of the flags of a project. */
export interface FlagsState {
  /** True while the flags are up to date with the store. Otherwise they are the last known ones. */
  readonly isSynced: boolean;
  /** Invalid keys. A flag that cannot be evaluated is left out. */
  readonly issues: readonly FlagIssue[];
}

/** Context that would get another variant, or another value of its variant. */
export interface FlagPreview {
  readonly context: FlagContext;
  /** Current variant; undefined if callers get their default values. */
  readonly old: string | undefined;
  /** Variant after the change; undefined if callers would get their default values. */
  readonly variant: string | undefined;
  /** Current value and the one after the change. Set only if the variant stays, as when a plain value is replaced. */
  readonly values?: { readonly old: JsonValue; readonly next: JsonValue };
}

const writeTable = new OptionTable<FlagWriteOptions>('a change of a flag', editRules);
const rollBackTable = new OptionTable<FlagRollBackOptions>('rollBack', { ...editRules, to: aRevision });
const importTable = new OptionTable<Authorship & FlagImportOptions>('import', importRules);

interface FlagsInit extends FlagEditorInit {
  readonly declaration: Declaration;
  readonly current: LiveValue<FlagSet>;
  readonly state: LiveValue<FlagsState>;
  /** Returns whether the flags have come from the store or the cache. */
  isLoaded(): boolean;
  /** Checks `state` against the clock. */
  checkAge(): void;
  /** Resolves once a revision is in use, or cannot be read. */
  reach(revision: bigint): Promise<void>;
  close(): Promise<void>;
}

/**
 * Flags of a project, which can change while the program runs. Created by {@link flags}.
 *
 * @example
 * ```ts
 * await using shop = await flags(client, 'shop');
 * await shop.set('new-checkout', { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' }, { by: 'ada' });
 * console.log(shop.boolean('new-checkout', false)); // true
 * await shop.kill('new-checkout', { by: 'bob' });
 * console.log(shop.boolean('new-checkout', false)); // false
 * await shop.revive('new-checkout', { by: 'bob' });
 * for (const { action, by } of await shop.history('new-checkout')) console.log(action, by);
 *
 * const request = shop.snapshot(); // for one request
 * console.log(request.boolean('new-checkout', false), shop.string('color', 'blue'), shop.number('limit', 10));
 * console.log(shop.object('sizes', ['s', 'm']), shop.details('color', 'blue').reason);
 * shop.status().subscribe(({ issues }) => console.log(issues.length));
 * await shop.close();
 * ```
 */
export class Flags<Declared = FlagDefaults> extends FlagReader<Declared> implements AsyncDisposable {
  readonly #init: FlagsInit;
  readonly #editor: FlagEditor;
  /** The changes of a process run one after another, so that they do not conflict. */
  readonly #writing = new Gate(1);

  /** @internal */
  constructor(init: FlagsInit) {
    super(
      () => init.current.value,
      () => init.client.runtime.wall(),
      init.declaration,
    );
    this.#init = init;
    this.#editor = new FlagEditor(init);
  }

  /** @internal */
  get client(): Namespace {
    return this.#init.client;
  }

  /** @internal */
  get project(): string {
    return this.#init.name;
  }

  /**
   * Whether the flags have come from the store or the cache. Only a lazy start resolves before that.
   *
   * @hidden
   */
  get isLoaded(): boolean {
    return this.#init.isLoaded();
  }

  /** @internal Evaluates flags of any type at one point in time. A value is undefined if callers get their default values. */
  evaluateAll(context: FlagContext, names: readonly string[]): readonly (readonly [string, FlagDetails<JsonValue | undefined>])[] {
    const set = this.#init.current.value;
    const at = this.#init.client.runtime.wall();
    const wall = (): number => at;
    return names.filter((name) => set.versions.has(name)).map((name) => [name, set.evaluate(name, context, wall)]);
  }

  /**
   * @internal Emits the flags as JSON for evaluators in other processes, by name: the current ones, then those after each change.
   */
  definitions(): Feed<ReadonlyMap<string, string>> {
    return this.#init.current.feed(this.#init.client, (set) => set.definitions(this.project));
  }

  /** Current state: whether the flags are up to date, and the invalid keys. */
  get state(): FlagsState {
    this.#init.checkAge();
    return this.#init.state.value;
  }

  /** Emits the current {@link FlagsState}, then each new one. */
  status(): Feed<FlagsState> {
    return this.#init.state.feed(this.#init.client, () => this.state);
  }

  /** Returns the current flags, for example for one request. Their values change neither with the flags nor with the time. */
  snapshot(): FlagReader<Declared> {
    return this.#snapshotOf(this.#init.current.value);
  }

  /**
   * Emits the current result of `pick`, then each new one when flags change. Skips equal results. While `pick` reads a flag whose rule
   * depends on the time, it is also called each second.
   *
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * shop.select((now) => now.number('page-size', 20)).subscribe((size) => console.log(size)); // 20
   * ```
   */
  select<Part>(pick: (flags: FlagReader<Declared>) => Part): Feed<Part> {
    assertValue('the argument of select', pick, aFunction);
    const { client, current } = this.#init;
    /** Subscriptions whose timer runs. */
    const timed = new Set<() => void>();
    return selectFrom(current, client, (set, again) => {
      let hasReadClock = false;
      const part = pick(this.#snapshotOf(set, () => (hasReadClock = true)));
      if (!hasReadClock || timed.has(again)) return part;
      timed.add(again);
      const onSecond = (): void => {
        timed.delete(again);
        again();
      };
      client.runtime.timer(1_000 - (client.runtime.wall() % 1_000), onSecond, { background: true });
      return part;
    });
  }

  /**
   * Returns all flags, sorted by name. With a context, each has its value for that context.
   *
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * for (const { name, state, evaluation } of shop.list({ targetingKey: 'ada' })) console.log(name, state, evaluation?.value);
   * ```
   */
  list(context?: FlagContext): readonly FlagInfo[] {
    const { client, name: project, layout, current } = this.#init;
    return flagsIn({ project, layout, set: current.value }, context, () => client.runtime.wall());
  }

  /**
   * Validates a flag and writes it. `undefined` removes it. Resolves with the revision, once the flag is in use. A killed flag
   * stays killed. A boolean, number or text is the value for everyone, as in a file: it replaces the variants, rules and metadata,
   * and keeps the description. It can change the type of the flag only to the one that all reporting applications declare.
   *
   * @throws ConclaveError `invalid-value` for a flag that is invalid, names an unknown variant, or refers to a missing evaluator, and for
   * a plain value of another type; `conflict`, `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * await shop.set('page-size', 30, { by: 'ada' });
   * console.log(shop.number('page-size', 20)); // 30
   * ```
   */
  set<Name extends string>(name: Name, flag: FlagDefinition | PlainFlag<Declared, Name>, options?: FlagWriteOptions): Promise<bigint>;
  // A separate overload, so that a plain value that may be undefined does not compile: it would remove the flag.
  set<Name extends string>(name: Name, flag: FlagDefinition | undefined, options?: FlagWriteOptions): Promise<bigint>;
  async set(name: string, flag: FlagDefinition | PlainFlag | undefined, options?: FlagWriteOptions): Promise<bigint> {
    return await this.#writeQueued(writeTable, options, this.#editor.setter(name, flag));
  }

  /**
   * Changes the percentage of a flag, from 0 to 100 in steps of 0.01. Users keep the flag when you raise it. A flag with two
   * variants and no rule gets a percentage. Resolves with the revision.
   *
   * @throws ConclaveError `invalid-argument` if the flag does not exist, or has a rule without exactly one percentage; `conflict`, …
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * await shop.set('new-checkout', rollout({ percent: 10 }));
   * await shop.setPercent('new-checkout', 50, { by: 'ada', reason: 'no errors for a day' });
   * await shop.rollBack('new-checkout', { by: 'bob' });
   * console.log(shop.list()[0]?.percent); // 10
   * ```
   */
  async setPercent(name: string, percent: number, options?: FlagWriteOptions): Promise<bigint> {
    return await this.#writeQueued(writeTable, options, (given) => this.#editor.setPercent(name, percent, given));
  }

  /**
   * Restores the previous definition of a flag, or the one that it had at a revision. A kill switch stays as it is. Resolves with the
   * new revision.
   *
   * @throws ConclaveError `invalid-argument` if the flag did not exist then, `invalid-value`, `compacted` if neither the store nor
   * the journal has that definition, `conflict`, …
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * const good = await shop.set('new-checkout', rollout({ users: ['ada'] }));
   * await shop.set('new-checkout', rollout({ percent: 100 }));
   * await shop.rollBack('new-checkout', { to: good });
   * ```
   */
  async rollBack(name: string, options?: FlagRollBackOptions): Promise<bigint> {
    return await this.#writeQueued(rollBackTable, options, (given) => this.#editor.rollBack(name, given));
  }

  /**
   * Returns the flags that this process knows as the content of a file of flagd.
   *
   * @throws ConclaveError `unavailable` if they are not loaded yet
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * console.log(JSON.stringify(shop.export().file, undefined, 2));
   * ```
   */
  export(): FlagExport {
    const { name: project, layout, current } = this.#init;
    if (!this.isLoaded)
      throw new ConclaveError({
        code: 'unavailable',
        message: `the flags of ${project} are not loaded yet: wait for state.isSynced`,
        outcome: 'not-applied',
      });
    return exportOf({ project, layout, set: current.value });
  }

  /**
   * Writes the flags and evaluators of a file of flagd in one transaction, or previews that. Revives no flag, and replaces a change
   * by hand only with `overwrite`.
   *
   * @param file - parsed content, or JSON or YAML as text or bytes
   * @throws ConclaveError `invalid-argument` if the file cannot be read, `invalid-value` with all invalid flags, `conflict`,
   * `request-too-large`, …
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * const file = { flags: { 'new-checkout': rollout({ percent: 10 }) } };
   * const { revision, differences } = await shop.import(file, { preview: true });
   * for (const { action, name } of differences) console.log(action, name); // add new-checkout
   * await shop.import(file, { ifRevision: revision, by: 'ada' });
   * ```
   */
  async import(
    file: FlagFile<FlagDefinition | ShortFlag> | string | Uint8Array,
    options?: Authorship & FlagImportOptions,
  ): Promise<FlagImport> {
    let result: FlagImport = { revision: '0', differences: [] };
    await this.#writeQueued(importTable, options, async (given) => {
      result = await this.#editor.import(await readFlagFile(file), given);
      return BigInt(result.revision);
    });
    return result;
  }

  /**
   * Writes a rule that flags refer to as `{ "$ref": name }`, after validating it with the flags that use it. `undefined` removes
   * it. Resolves with the revision.
   *
   * @throws ConclaveError `invalid-value` if the rule is invalid or would make a flag invalid; `conflict`, `unavailable`,
   * `deadline-exceeded`, …
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * await shop.setEvaluator('staff', { ends_with: [{ var: 'email' }, '@example.com'] }, { by: 'ada' });
   * ```
   */
  async setEvaluator(name: string, rule: JsonValue | undefined, options?: FlagWriteOptions): Promise<bigint> {
    return await this.#writeQueued(writeTable, options, this.#editor.evaluatorSetter(name, rule));
  }

  /**
   * Turns a flag off until {@link Flags.revive} is called, even if it is set or removed. A boolean is then `false`, whatever its default.
   * Callers of other types get their default values. Resolves with the revision.
   *
   * @throws ConclaveError `invalid-argument` if the flag does not exist and no application has reported it as a boolean, `conflict`,
   * `unavailable`, `deadline-exceeded`, …
   */
  async kill(name: string, options?: FlagWriteOptions): Promise<bigint> {
    return await this.#writeNow(writeTable, options, (given) => this.#editor.kill(name, given));
  }

  /** Reverts {@link Flags.kill}. Resolves with the revision. */
  async revive(name: string, options?: FlagWriteOptions): Promise<bigint> {
    return await this.#writeNow(writeTable, options, (given) => this.#editor.revive(name, given));
  }

  /**
   * Returns the contexts that would get another variant or value if the flag were written. Writes nothing.
   *
   * @throws ConclaveError `invalid-value`, like {@link Flags.set}
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * const flag = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' } as const;
   * for (const { context, old, variant } of shop.preview('new-checkout', flag, [{ targetingKey: 'ada' }]))
   *   console.log(context.targetingKey, old, variant); // ada undefined on
   * ```
   */
  preview(name: string, flag: FlagDefinition | PlainFlag | undefined, contexts: readonly FlagContext[]): readonly FlagPreview[] {
    assertValue('the contexts of preview', contexts, rule("a list such as [{ targetingKey: 'ada' }]", Array.isArray));
    const { client, compiler, layout, current } = this.#init;
    const key = layout.keyOf('flag', name);
    const before = current.value;
    const others = before.keys.filter((one) => one.key !== key);
    const value = this.#editor.writerOf(name, flag)(before.keys.find((one) => one.key === key)?.value);
    const changed: StoredKey[] = value === undefined ? [] : [{ key, value, modRevision: 0n }];
    this.#editor.assertValid({ keys: new Map(others.map((one) => [one.key, one])) }, new Map([[key, value]]));
    const after = compiler.read([...others, ...changed]);
    const at = client.runtime.wall();
    return contexts.flatMap((context): FlagPreview[] => {
      const old = before.variantOf(name, context, () => at);
      const variant = after.variantOf(name, context, () => at);
      if (old !== variant) return [{ context, old, variant }];
      if (variant === undefined) return [];
      const values = { old: before.valueOfVariant(name, variant), next: after.valueOfVariant(name, variant) };
      return isDeepStrictEqual(values.old, values.next) ? [] : [{ context, old, variant, values }];
    });
  }

  /**
   * Returns up to 20 of the latest changes of a flag, newest first. Includes only changes made with this class.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  async history(name: string): Promise<readonly FlagChange[]> {
    assertName(name, 'flag');
    try {
      return await readChanges(this.#init, name);
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Stops following the store, and completes all subscriptions. The flags remain readable. */
  close(): Promise<void> {
    return this.#init.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @param onClock - called when a rule reads the time */
  #snapshotOf(set: FlagSet, onClock?: () => void): FlagReader<Declared> {
    const at = this.#init.client.runtime.wall();
    const wall = (): number => {
      onClock?.();
      return at;
    };
    return new FlagReader(() => set, wall, this.#init.declaration);
  }

  #writeQueued<Options extends Authorship>(
    table: OptionTable<Options>,
    options: Options | undefined,
    write: (options: Options) => Promise<bigint>,
  ): Promise<bigint> {
    return this.#counted(this.#writing.pass(() => this.#write(table, options, write)));
  }

  #writeNow<Options extends Authorship>(
    table: OptionTable<Options>,
    options: Options | undefined,
    write: (options: Options) => Promise<bigint>,
  ): Promise<bigint> {
    return this.#counted(this.#write(table, options, write));
  }

  /** A change reads first, so the client would count it too late. */
  #counted(change: Promise<bigint>): Promise<bigint> {
    return writtenBeforeDrained(this.#init.client, `a change of the flags of ${this.project}`, change);
  }

  /** Writes, and waits until the change is in use. */
  async #write<Options extends Authorship>(
    table: OptionTable<Options>,
    options: Options | undefined,
    write: (options: Options) => Promise<bigint>,
  ): Promise<bigint> {
    const revision = await write(table.check(options));
    await this.#init.reach(revision);
    return revision;
  }
}
