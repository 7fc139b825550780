import { ConclaveError, type Feed, type Namespace } from '@conclave/sdk';
import { Gate, type LiveValue, withCaller } from '@conclave/sdk/internal';
import { type RevisionLike, toRevision } from '../core/arguments.ts';
import { writtenBeforeDrained } from '../core/closing.ts';
import { type Authorship, authorshipRules } from '../core/journal/journal.ts';
import { assertKeptAsJson, withDigits } from '../core/json-text.ts';
import type { KeyStore, Writes } from '../core/key-store.ts';
import { aFunction, anything, aRevision, assertValue, OptionTable } from '../core/options.ts';
import { selectFrom } from '../core/snapshot.ts';
import type { StoreFollower } from './sources/store-follower.ts';
import { authorshipOf } from './storage/authorship.ts';
import { type Seen, seenAt } from './storage/conflicts.ts';
import { type ConfigChange, changesBetween, type HistorySource, lastChanges } from './storage/history.ts';
import { isAuthorKey, type Layers, namesOf, withChanges } from './storage/layout.ts';
import { type Plan, replacing, toJson, writeSettings } from './storage/writing.ts';
import type { ActiveSettings, ConfigState } from './validation/active-settings.ts';
import { type Accepted, type Refused, refusal, type SchemaValidator, sentenceOf } from './validation/schema-validator.ts';
import { copyOf } from './values/copier.ts';
import {
  type ConfigOrigin,
  type PartialSettings,
  type SettingPath,
  type SettingValue,
  type StoredLayer,
  winningSetting,
} from './values/setting.ts';

/** Layer of a change, with the author and the reason that `why`, `history` and the journal show. */
export interface ConfigWriteOptions extends Authorship {
  /** Layer to write to. */
  readonly layer: StoredLayer;
}

export interface ConfigSetOptions extends ConfigWriteOptions {
  /** Rejects with `conflict` if the value was changed after this revision, also through a parent or another layer. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

const setTable = new OptionTable<ConfigSetOptions>('set', { layer: anything, ...authorshipRules, ifRevision: aRevision });
const rollBackTable = new OptionTable<ConfigWriteOptions>('rollBack', { layer: anything, ...authorshipRules });

interface Change extends Authorship {
  readonly seen?: Seen | undefined;
  readonly layer: StoredLayer;
  readonly action: string;
  readonly plan: Plan;
  /** False if the values may have been typed by a person. */
  readonly isExact: boolean;
}

interface ConfigInit<T> extends HistorySource {
  readonly store: KeyStore;
  /** Undefined with the option `fixed`. */
  readonly follower: StoreFollower<T> | undefined;
  readonly feeds: Pick<Namespace, 'feed'>;
  readonly runtime: Namespace['runtime'];
  readonly validator: SchemaValidator<T>;
  close(): Promise<void>;
  readonly active: ActiveSettings<T>;
  readonly accepted: LiveValue<Accepted<T>>;
}

/**
 * Settings of a service, which can change while it runs. Created by {@link config}.
 *
 * @typeParam T - output of the schema, which is the type of {@link Config.value}
 * @typeParam _Input - input of the schema, which {@link Config.write} takes. If you leave it out, `write` takes the types of `T`
 * @example
 * ```ts
 * const schema = z.object({ http: z.object({ timeoutMs: z.number() }) });
 * const settings = await config(client, 'cart', { schema, defaults: { http: { timeoutMs: 1_000 } } });
 * await settings.write('http.timeoutMs', 500, { layer: 'service', by: 'ada' });
 * console.log(settings.value.http.timeoutMs); // 500
 * console.log(settings.why('http.timeoutMs')?.by); // ada
 * await settings.close(); // or: await using settings = …
 * ```
 */
export class Config<T, _Input = unknown> implements AsyncDisposable {
  readonly #init: ConfigInit<T>;
  /** The writes of a process run one after another, so that they do not conflict. */
  readonly #writing = new Gate(1);

  /** @internal */
  constructor(init: ConfigInit<T>) {
    this.#init = init;
  }

  /**
   * Current settings, always valid. Each read copies the plain objects, lists and Dates, and shares the instances of other classes.
   * A Set or Map is read-only with all that it contains, so make a large lookup table one of these in the schema.
   */
  get value(): T {
    return copyOf(this.#init.accepted.value.value, true);
  }

  /**
   * Whether the settings have come from the store or the cache. Only a lazy start resolves before that.
   *
   * @hidden
   */
  get isLoaded(): boolean {
    return this.#init.follower?.isLoaded ?? true;
  }

  /** Current state: whether the settings are up to date, and the settings that are not in use. */
  get state(): ConfigState {
    this.#init.follower?.checkAge();
    return this.#init.active.state.value;
  }

  /**
   * Emits the current {@link ConfigState}, then each new one.
   *
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * settings.status().subscribe(({ issues }) => {
   *   for (const { layer, path, reason } of issues) console.error(layer, path, reason);
   * });
   * ```
   */
  status(): Feed<ConfigState> {
    const { active, feeds } = this.#init;
    return active.state.feed(feeds, () => this.state);
  }

  /**
   * Emits the current value of a part of the settings, then each new value. Each is a copy, as {@link Config.value} is. Skips equal
   * values, also if a library has modified the previous one.
   *
   * Compares by content, including class instances, `URL`, `Temporal`, `Intl` and `net.BlockList`. It reads a private field only through
   * a getter or method that just returns it. If the part has a function or an unreadable instance that the schema creates, it emits
   * at every change of any setting. Select the plain value then, and create the instance in the subscriber.
   *
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * settings.select(({ limit }) => limit).subscribe((limit) => console.log(limit)); // 10
   * ```
   */
  select<Part>(pick: (value: T) => Part): Feed<Part> {
    const { accepted, feeds } = this.#init;
    assertValue('the argument of select', pick, aFunction);
    return selectFrom(accepted, feeds, ({ value }) => pick(copyOf(value, false)));
  }

  /**
   * Returns the origin of the value at a path: layer, key, revision, author, time and reason. For an object, this is the highest
   * layer that sets any part of it. A value under trial names the trial. Returns undefined if no layer sets the value. It is then a default of the schema, or does not
   * exist.
   */
  why(path: SettingPath<T>): ConfigOrigin | undefined {
    const setting = winningSetting(this.#init.accepted.value.settings, namesOf(path));
    if (setting === undefined) return undefined;
    const { layer, key, revision } = setting;
    const { active, layout } = this.#init;
    const trial = active.trialLayer?.trial;
    if (trial?.edits.some((edit) => layout.prefixOf('service') + edit.path === key)) {
      const made = { by: trial.by ?? undefined, at: trial.at ?? undefined, reason: trial.reason ?? undefined };
      return withDigits({ layer, key, revision, ...made, trial: trial.id });
    }
    return withDigits({ layer, key, revision, ...authorshipOf(active.inUse, setting) });
  }

  /**
   * Validates all settings with the new value, and writes it to a layer. `undefined` removes the setting from the layer. Resolves
   * with the revision, once {@link Config.value} contains the change. A higher layer may override it.
   *
   * The compiler checks the path and the value against the input of the schema.
   * It accepts paths into records, and those of all branches of a union. Write a dot within a name as `%2E`. Where you name the type
   * yourself, write `Config<z.output<typeof schema>, z.input<typeof schema>>`.
   *
   * If other processes change settings at the same time, it validates the combined result again, and rejects with `conflict` after 20
   * attempts. After the outcome `unknown`, read the setting, or repeat the call with the same `ifRevision`.
   *
   * @throws ConclaveError `invalid-value` if the schema refuses the settings or the value lacks a secret that is stored below its path,
   * `conflict` if the setting was changed after `ifRevision`, `not-accepted` if the change is stored but waits for the correction of
   * another setting, `invalid-argument`, `unavailable`, `deadline-exceeded`, …
   */
  write<Path extends string, Output, In>(
    // Takes the types from `this`. With those of the class, a `Config<T, Input>` would not be assignable to `Config<T>`.
    this: Config<Output, In>,
    path: [SettingValue<unknown extends In ? Output : In, Path>] extends [never]
      ? SettingPath<unknown extends In ? Output : In, [unknown]>
      : Path,
    value: PartialSettings<SettingValue<unknown extends In ? Output : In, Path>> | undefined,
    options: ConfigSetOptions,
  ): Promise<bigint> {
    return this.set(path as string, value, options);
  }

  /**
   * Works like {@link Config.write}, but compiles with any path and value. Use it if they are known only at run time. A path that the
   * schema does not have is written too, for a later version of the service, and reported in {@link Config.state}.
   *
   * @throws ConclaveError `invalid-value`, `conflict` and the other errors of `write`
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * for (const [path, value] of Object.entries({ limit: 20 })) await settings.set(path, value, { layer: 'service' });
   * console.log(settings.value.limit); // 20
   * ```
   */
  async set(path: SettingPath<T>, value: unknown, options: ConfigSetOptions): Promise<bigint> {
    const { layer, ifRevision, by, reason } = setTable.check(options);
    const key = this.#init.layout.keyOf(layer, namesOf(path));
    const plan = replacing(key, value === undefined ? undefined : toJson(value, path));
    const seen = seenAt(ifRevision, [[path, value]]);
    if (value !== undefined) assertKeptAsJson(value, `the value for ${path}`);
    return await this.#write({ plan, seen, isExact: true, layer, action: value === undefined ? 'unset' : 'set', by, reason });
  }

  /**
   * Returns the latest changes in the store, newest first. Before the latest compaction, it has only those of the journal, and
   * only if the user may read that.
   *
   * @param limit - maximum number of transactions. Default: 10
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * await settings.write('limit', 20, { layer: 'service', by: 'ada' });
   * for (const { path, old, value, by } of await settings.history(1)) console.log(path, old, value, by); // limit undefined 20 ada
   * ```
   */
  async history(limit: number = 10): Promise<readonly ConfigChange[]> {
    try {
      return await lastChanges(this.#init, limit);
    } catch (error) {
      throw withCaller(error);
    }
  }

  /**
   * Compares the settings in the store at two revisions.
   *
   * @param to - Default: the current revision
   * @throws ConclaveError `compacted` if the history of the store no longer reaches back to `from`, `future-revision`,
   * `unavailable`, …
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * const good = await settings.write('limit', 20, { layer: 'service' });
   * await settings.write('limit', 30, { layer: 'service' });
   * console.log((await settings.diff(good)).length); // 1
   * ```
   */
  async diff(from: RevisionLike, to?: RevisionLike): Promise<readonly ConfigChange[]> {
    const { read } = this.#init;
    try {
      const before = await read(toRevision(from, 'from'));
      return changesBetween(this.#init, before, await read(to === undefined ? undefined : toRevision(to, 'to')));
    } catch (error) {
      throw withCaller(error);
    }
  }

  /**
   * Restores a layer to its content at a revision, in one transaction, after validating the result. Resolves with the new
   * revision.
   *
   * @throws ConclaveError `invalid-value` if the schema refuses the result, `compacted`, `conflict`, `too-many-operations` for
   * more than 2,048 settings, …
   * @example
   * ```ts
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 } });
   * const good = await settings.write('limit', 20, { layer: 'service' });
   * await settings.write('limit', 30, { layer: 'service' });
   * await settings.rollBack(good, { layer: 'service', by: 'ada' });
   * console.log(settings.value.limit); // 20
   * ```
   */
  async rollBack(revision: RevisionLike, options: ConfigWriteOptions): Promise<bigint> {
    const { layer, by, reason } = rollBackTable.check(options);
    const { layout, read } = this.#init;
    const start = layout.prefixOf(layer);
    const at = toRevision(revision, 'revision');
    const plan = async ({ stored }: Layers): Promise<Writes> => {
      const then = (await read(at)).stored;
      const keys = [...new Set([...then.keys(), ...stored.keys()])].filter((key) => key.startsWith(start) && !isAuthorKey(key));
      return new Map(keys.flatMap((key) => (then.get(key)?.value === stored.get(key)?.value ? [] : [[key, then.get(key)?.value]])));
    };
    return await this.#write({ plan, isExact: false, layer, action: 'roll-back', by, reason });
  }

  /** Stops following the store, and completes all subscriptions. {@link Config.value} remains available. */
  close(): Promise<void> {
    return this.#init.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #write(change: Change): Promise<bigint> {
    const { client } = this.#init;
    const written = this.#writeChecked(change);
    // A change reads first, so the client would count it too late.
    return client === undefined ? written : writtenBeforeDrained(client, 'a change of the settings', written);
  }

  async #writeChecked({ plan, seen, isExact, layer, action, by, reason }: Change): Promise<bigint> {
    const { store, layout, follower, client, validator, runtime, active } = this.#init;
    const place = layout.placeOf(layer);
    /** Result if there is nothing to write. */
    let current = 0n;
    /** Issues of the store that the change leaves in place. */
    let remaining: Refused | undefined;
    const checkedPlan: Plan = async (now) => {
      current = now.revision;
      const writes = await plan(now);
      remaining = writes.size > 0 ? await this.#assertValid(now, writes, isExact) : undefined;
      return writes;
    };
    const edit = { store, client, runtime, place, action, by, reason, targets: layout.targets, seen, plan: checkedPlan };
    return await this.#writing.pass(async () => {
      const revision =
        (await writeSettings({ ...edit, own: { place: layout.placeOf('service'), paths: validator.declaredPaths } })) || current;
      // The write has succeeded, even if this process cannot see it yet.
      await follower?.settled(revision).catch(() => undefined);
      if (remaining === undefined || (active.usedRevision ?? 0n) >= revision) return revision;
      const message = `the change is stored, but waits until you correct or delete the invalid settings: ${sentenceOf(remaining.issues)}`;
      throw new ConclaveError({ code: 'not-accepted', message, outcome: 'applied', details: { revision: `${revision}` } });
    });
  }

  /**
   * Validates the writes together with the content of the store, or with the settings in use if the store is already invalid. Resolves
   * with the issues that the store then still has.
   */
  async #assertValid({ revision, stored }: Layers, writes: Writes, isExact: boolean): Promise<Refused | undefined> {
    const { active, follower } = this.#init;
    const changes = new Map(
      [...writes].map(([key, value]) => [key, value === undefined ? undefined : { key, value, revision: undefined, isExact }]),
    );
    const whole = await active.validate(withChanges(stored, changes));
    if (whole.issues === undefined) return undefined;
    if ((await active.validate(stored)).issues === undefined) throw refusal('nothing was written', whole);
    await follower?.settled(revision);
    const alone = await active.validate(withChanges(active.inUse, changes));
    if (alone.issues !== undefined) throw refusal('nothing was written', alone);
    return whole;
  }
}
