import { ConclaveError, type Feed, Gate, type JsonValue, KnownOptions, type Namespace, prefix, withCaller } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import { compareAndSwap } from '../core/compare-and-swap.ts';
import { invalidArgument } from '../core/errors.ts';
import { parseJson } from '../core/json-text.ts';
import type { KeyStore, Snapshot, StoredKey, Targets, Writes } from '../core/key-store.ts';
import type { LiveValue } from '../core/live-value.ts';
import type { Evaluator } from './evaluator.ts';
import { changesIn, type FlagChange, withChange } from './flag-change.ts';
import type { FlagContext, FlagDefinition } from './flag-definition.ts';
import { FlagReader } from './flag-reader.ts';
import type { FlagIssue, FlagSet } from './flag-set.ts';
import type { FlagKeyKind, FlagLayout } from './layout.ts';

export interface FlagWriteOptions {
  /** Author of the change, shown by `history`. Default: none. */
  readonly by?: string | undefined;
}

/** State of the flags of a project. */
export interface FlagsState {
  /** True while the flags are up to date with the store. Otherwise they are the last known ones. */
  readonly isSynced: boolean;
  /** Invalid keys. A flag that cannot be evaluated is left out. */
  readonly issues: readonly FlagIssue[];
}

/** Context that would get another variant. */
export interface FlagPreview {
  readonly context: FlagContext;
  /** Current variant; undefined if callers get their default values. */
  readonly old: string | undefined;
  /** Variant after the change; undefined if callers would get their default values. */
  readonly variant: string | undefined;
}

const writeOptions = new KnownOptions<FlagWriteOptions>('a change of a flag', { by: true });
const definitionFields = new KnownOptions<FlagDefinition>('a flag', {
  state: true,
  variants: true,
  defaultVariant: true,
  targeting: true,
  metadata: true,
});

interface FlagsInit {
  readonly client: Namespace;
  readonly project: string;
  readonly layout: FlagLayout;
  readonly evaluator: Evaluator;
  readonly store: KeyStore;
  readonly present: LiveValue<FlagSet>;
  readonly state: LiveValue<FlagsState>;
  /** Resolves once a revision is in use, or cannot be read. */
  reach(revision: bigint): Promise<void>;
  close(): Promise<void>;
}

/** Computes the keys to write from the current ones. */
type Plan = (keys: readonly StoredKey[]) => Writes;

/** Change of one flag or evaluator. */
interface Change {
  readonly kind: Exclude<FlagKeyKind, 'kill'>;
  readonly name: string;
  readonly did: FlagChange['did'];
  readonly definition?: unknown;
  readonly by: string | undefined;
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
 * for (const { did, by } of await shop.history('new-checkout')) console.log(did, by);
 *
 * const request = shop.snapshot(); // for one request
 * console.log(request.boolean('new-checkout', false), shop.string('color', 'blue'), shop.number('limit', 10));
 * console.log(shop.object('sizes', ['s', 'm']), shop.details('color', 'blue').reason);
 * shop.status().subscribe(({ issues }) => console.log(issues.length));
 * await shop.close();
 * ```
 */
export class Flags extends FlagReader implements AsyncDisposable {
  readonly #init: FlagsInit;
  /** The changes of a process run one after another, so that they do not conflict. */
  readonly #writing = new Gate(1);

  /** @internal */
  constructor(init: FlagsInit) {
    super(
      () => init.present.value,
      () => init.client.runtime.wall(),
    );
    this.#init = init;
  }

  /** @internal */
  get client(): Namespace {
    return this.#init.client;
  }

  /** @internal */
  get project(): string {
    return this.#init.project;
  }

  /**
   * @internal Emits the flags as JSON for evaluators in other processes, by name: the current ones, then those after each change.
   */
  definitions(): Feed<ReadonlyMap<string, string>> {
    return this.#init.present.feed(this.#init.client, (set) => set.definitions(this.#init.project));
  }

  /** Current state: whether the flags are up to date, and the invalid keys. */
  get state(): FlagsState {
    return this.#init.state.value;
  }

  /** Emits the current {@link FlagsState}, then each new one. */
  status(): Feed<FlagsState> {
    return this.#init.state.feed(this.#init.client, (state) => state);
  }

  /** Returns the current flags, for example for one request. Their values change neither with the flags nor with the time. */
  snapshot(): FlagReader {
    return this.#snapshotOf(this.#init.present.value);
  }

  /**
   * Emits the current result of `pick`, then each new one when flags change. Skips equal results.
   *
   * @example
   * ```ts
   * const shop = await flags(client, 'shop');
   * shop.select((now) => now.number('page-size', 20)).subscribe((size) => console.log(size)); // 20
   * ```
   */
  select<Part>(pick: (flags: FlagReader) => Part): Feed<Part> {
    return this.#init.present.feed(this.#init.client, (set) => pick(this.#snapshotOf(set)));
  }

  /**
   * Validates a flag and writes it. `undefined` removes it. Resolves with the revision, once the flag is in use. A killed flag
   * stays killed.
   *
   * @throws ConclaveError `invalid-value` for a flag that is invalid, names an unknown variant, or refers to a missing evaluator;
   * `conflict`, `unavailable`, `deadline-exceeded`, …
   */
  async set(name: string, flag: FlagDefinition | undefined, options?: FlagWriteOptions): Promise<bigint> {
    const by = authorIn(options);
    const key = this.#init.layout.keyOf('flag', name);
    const text = flag === undefined ? undefined : this.#toText(name, flag);
    const did = flag === undefined ? 'remove' : 'set';
    return await this.#change({ kind: 'flag', name, did, definition: flag, by }, (keys) => {
      if (flag !== undefined) this.#assertValid(name, flag, key, this.#rulesIn(keys, 'evaluator'));
      return new Map([[key, text]]);
    });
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
    const by = authorIn(options);
    const { evaluator, layout } = this.#init;
    const key = layout.keyOf('evaluator', name);
    const did = rule === undefined ? 'remove' : 'set';
    return await this.#change({ kind: 'evaluator', name, did, definition: rule, by }, (keys) => {
      const before = this.#rulesIn(keys, 'evaluator');
      const after = new Map(before);
      if (rule === undefined) after.delete(name);
      else after.set(name, rule);
      const fault = rule === undefined ? undefined : evaluator.faultOfRule(name, after);
      if (fault !== undefined) throw invalidValue(key, `the evaluator ${name} is invalid: ${fault}`, fault);
      for (const [flagName, flag] of this.#rulesIn(keys, 'flag')) {
        // A flag that is already invalid must not block the change.
        if (!JSON.stringify(flag).includes('$ref') || evaluator.faultOf(flagName, flag as FlagDefinition, before) !== undefined) continue;
        this.#assertValid(flagName, flag as FlagDefinition, key, after);
      }
      return new Map([[key, rule === undefined ? undefined : JSON.stringify(rule)]]);
    });
  }

  /**
   * Disables a flag, regardless of its definition. Callers get their default values, which may be `true`, until {@link Flags.revive} is called.
   * Resolves with the revision.
   *
   * @throws ConclaveError `invalid-argument` if the flag does not exist, `conflict`, `unavailable`, `deadline-exceeded`, …
   */
  async kill(name: string, options?: FlagWriteOptions): Promise<bigint> {
    const by = authorIn(options);
    const { layout, project } = this.#init;
    const [key, flagKey] = [layout.keyOf('kill', name), layout.keyOf('flag', name)];
    return await this.#switch(name, 'kill', by, (keys) => {
      // With a misspelt name, the call would succeed without an effect.
      if (!keys.some((one) => one.key === flagKey)) throw invalidArgument(`${project} has no flag ${JSON.stringify(name)}`);
      return new Map([[key, by ?? '']]);
    });
  }

  /** Reverts {@link Flags.kill}. Resolves with the revision. */
  async revive(name: string, options?: FlagWriteOptions): Promise<bigint> {
    const by = authorIn(options);
    const key = this.#init.layout.keyOf('kill', name);
    return await this.#switch(name, 'revive', by, () => new Map([[key, undefined]]));
  }

  /**
   * Returns the contexts that would get another variant if the flag were written. Writes nothing.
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
  preview(name: string, flag: FlagDefinition | undefined, contexts: readonly FlagContext[]): readonly FlagPreview[] {
    const { client, evaluator, layout, present } = this.#init;
    const key = layout.keyOf('flag', name);
    const before = present.value;
    const others = before.keys.filter((one) => one.key !== key);
    const changed: StoredKey[] = flag === undefined ? [] : [{ key, value: this.#toText(name, flag), modRevision: 0n }];
    if (flag !== undefined) this.#assertValid(name, flag, key, this.#rulesIn(before.keys, 'evaluator'));
    const after = evaluator.read([...others, ...changed]);
    const at = client.runtime.wall();
    return contexts.flatMap((context) => {
      const [old, variant] = [before, after].map((set) => set.variantOf(name, context, () => at));
      return old === variant ? [] : [{ context, old, variant }];
    });
  }

  /**
   * Returns up to 20 of the latest changes of a flag, newest first. Includes only changes made with this class.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  async history(name: string): Promise<readonly FlagChange[]> {
    const { layout, store } = this.#init;
    layout.keyOf('flag', name);
    try {
      const key = layout.changesKeyOf('flag', name);
      return changesIn((await store.read([key])).keys.get(key)?.value);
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

  #snapshotOf(set: FlagSet): FlagReader {
    const at = this.#init.client.runtime.wall();
    return new FlagReader(
      () => set,
      () => at,
    );
  }

  #change(change: Change, plan: Plan): Promise<bigint> {
    return this.#writing.pass(() => this.#changeNow(change, plan, this.#init.layout.targets));
  }

  /** Writes the planned keys and a record of the change. */
  async #changeNow({ kind, name, did, definition, by }: Change, plan: Plan, guarded: Targets): Promise<bigint> {
    const { client, layout, store, reach } = this.#init;
    const changesKey = layout.changesKeyOf(kind, name);
    const withRecord = ({ keys }: Snapshot): Writes => {
      const record = withChange(keys.get(changesKey)?.value, {
        did,
        at: new Date(client.runtime.wall()).toISOString(),
        by,
        flag: definition,
      });
      return new Map([...plan([...keys.values()].filter(({ key }) => key.startsWith(layout.home))), [changesKey, record]]);
    };
    const revision = await compareAndSwap(store, {
      subject: 'the flags',
      targets: [prefix(layout.home), changesKey],
      guarded,
      plan: withRecord,
    });
    await reach(revision);
    return revision;
  }

  /** Writes or deletes a kill switch. Neither waits for other changes nor conflicts with changes of other flags. */
  async #switch(name: string, did: 'kill' | 'revive', by: string | undefined, plan: Plan): Promise<bigint> {
    return await this.#changeNow({ kind: 'flag', name, did, by }, plan, [this.#init.layout.changesKeyOf('flag', name)]);
  }

  /** Parses all flags or evaluators. Skips invalid JSON. */
  #rulesIn(keys: readonly StoredKey[], wanted: FlagKeyKind): ReadonlyMap<string, unknown> {
    const found = new Map<string, unknown>();
    for (const { key, value } of keys) {
      const [kind, name] = this.#init.layout.parse(key) ?? [];
      if (kind !== wanted || name === undefined) continue;
      try {
        found.set(name, parseJson(value));
      } catch {
        // Reported in `state.issues`.
      }
    }
    return found;
  }

  #toText(name: string, flag: FlagDefinition): string {
    if (typeof flag !== 'object' || flag === null) throw invalidArgument(`the flag ${name} must be an object with state and variants`);
    rejectUnknownOptions(definitionFields, flag);
    try {
      return JSON.stringify(flag);
    } catch (error) {
      throw invalidArgument(`the flag ${name} cannot be converted to JSON: ${(error as Error).message}`);
    }
  }

  #assertValid(name: string, flag: FlagDefinition, key: string, evaluators: ReadonlyMap<string, unknown>): void {
    const fault = this.#init.evaluator.faultOf(name, flag, evaluators);
    if (fault !== undefined) throw invalidValue(key, `the flag ${name} would be invalid: ${fault}`, fault);
  }
}

function authorIn(options: FlagWriteOptions | undefined): string | undefined {
  rejectUnknownOptions(writeOptions, options ?? {});
  const by = options?.by;
  if (by !== undefined && typeof by !== 'string') throw invalidArgument(`by must be text, not ${typeof by}`);
  return by;
}

function invalidValue(key: string, message: string, fault: string): ConclaveError<'invalid-value'> {
  const details = { key, issues: [{ message: fault }] };
  return new ConclaveError({ code: 'invalid-value', message: `nothing was written: ${message}`, outcome: 'not-applied', details });
}
