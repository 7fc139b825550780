import type { Feed, KeyValue, RequestOptions } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { reportPrefixes, type SettingIssue } from '../../config/reports/report.ts';
import { seenAt } from '../../config/storage/conflicts.ts';
import { byKey, Layout, locate, namesOf, pathIn, prefixBelow, prefixesAround, subjectOf } from '../../config/storage/layout.ts';
import { secretsAmong } from '../../config/storage/secrets.ts';
import { areRelated, type StoredLayer } from '../../config/values/setting.ts';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import {
  type ChangeList,
  followHistory,
  type HistoryOptions,
  type HistoryQuery,
  historyRules,
  readHistory,
} from '../../core/journal/history.ts';
import { authorshipIn, authorshipRules } from '../../core/journal/journal.ts';
import { assertKeptAsJson } from '../../core/json-text.ts';
import { type Listing, type ListQuery, type Problem, readListing, watchListing } from '../../core/listings/listing.ts';
import { NamedList, type NameFilter } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { aBoolean, anything, aRevision, type CallOptions, OptionTable, rule, shared } from '../../core/options.ts';
import type { SettingsCheck } from './change-check.ts';
import { previewChange } from './change-preview.ts';
import { assertAsSeen, planOf, settingChanges, writeChecked } from './editing.ts';
import { fileRules, planImport, type SettingsFileOptions, type SettingsImport } from './import-plan.ts';
import { lostProcesses } from './import-reach.ts';
import { awaitVerdict } from './import-verdict.ts';
import type { SettingsFile } from './imported-file.ts';
import { type ExportedSettings, LayerContent } from './layer-content.ts';
import { checkKeepingSecrets } from './lost-secrets.ts';
import { type EffectiveSettings, Overview, overviewPrefixes, type SettingExplanation } from './overview.ts';
import { assertAffected, awaitAnswers, futureRevision, progressOf, progressPrefixes, type SettingsProgress } from './progress.ts';
import {
  assertDefaultIsRead,
  type ConfiguredServices,
  type Directory,
  directoryOf,
  directoryQuery,
  isKnown,
  mistakeIn,
  type SettingsNames,
  type SettingsTarget,
  type TargetUse,
  toPlace,
} from './target.ts';
import { answersMs, assertInUse } from './waiting-change.ts';

export interface RevealOptions {
  /** Shows the secret values of the store. Default: false. */
  readonly reveal?: boolean | undefined;
}

export interface SettingCheckOptions extends CallOptions {
  /** Hides the values in the result, like those of a secret path. Default: false. */
  readonly secret?: boolean | undefined;
  /** Takes the value as the text that a person has typed, such as `500` or `yes`, whose meaning the schema decides. Default: false. */
  readonly isText?: boolean | undefined;
  /** Rejects with `conflict` if the value was changed after this revision, also through a parent or another layer. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

export interface SettingUnsetOptions extends ChangeOptions {
  /** Rejects with `conflict` if the value was changed after this revision, also through a parent or another layer. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
  /** Writes although the check fails or a name looks misspelt, for example for a version that does not run yet. Default: false. */
  readonly force?: boolean | undefined;
}

export interface SettingSetOptions extends SettingUnsetOptions, SettingCheckOptions {
  /** Marks the path as secret for good, so that the operations and the journal hide this value and later ones. Default: false. */
  readonly secret?: boolean | undefined;
}

export interface SettingChanged extends Changed {
  /** True if the schemas of all known services that the change affects have accepted it. */
  readonly isChecked: boolean;
  /** Reason why `isChecked` is false; otherwise null. */
  readonly whyUnchecked: string | null;
}

export interface SettingsExportOptions extends CallOptions {
  /** Default: `yaml`. */
  readonly format?: 'yaml' | 'json' | undefined;
}

export interface SettingsImportOptions extends SettingsFileOptions, ChangeOptions {
  /** Only describes the import, which needs no write permission. Manual changes and trials do not make it reject. Default: false. */
  readonly preview?: boolean | undefined;
}

export interface ProgressOptions {
  /** Revision of a change that affects the target. The `issues` of the answer then concern only it. Default: the current content of the layers. */
  readonly revision?: RevisionLike | undefined;
}

export interface ProgressWaitOptions extends ProgressOptions {
  /** Maximum time to wait, in milliseconds. Default: 30,000. */
  readonly timeoutMs?: number | undefined;
  readonly signal?: AbortSignal | undefined;
}

export interface SecretKeys extends Listing {
  /** Keys whose value is secret or contains a secret. */
  readonly keys: readonly string[];
}

const revealRules = { reveal: aBoolean };
const unsetRules = { ...authorshipRules, ifRevision: aRevision, force: aBoolean };
const progressRules = { revision: anything };

const tables = {
  get: new OperationTable<RevealOptions & CallOptions>('config.get', revealRules),
  watchOne: new OptionTable<RevealOptions>('config.watchOne', revealRules),
  why: new OperationTable<RevealOptions & CallOptions>('config.why', revealRules),
  watchWhy: new OptionTable<RevealOptions>('config.watchWhy', revealRules),
  check: new OperationTable<SettingCheckOptions>('config.check', { isText: aBoolean, ifRevision: aRevision, secret: aBoolean }),
  set: new OperationTable<SettingSetOptions>('config.set', { ...unsetRules, isText: aBoolean, secret: aBoolean }),
  unset: new OperationTable<SettingUnsetOptions>('config.unset', unsetRules),
  export: new OperationTable<SettingsExportOptions>('config.export', {
    format: rule('yaml or json', (value) => value === 'yaml' || value === 'json'),
  }),
  import: new OperationTable<SettingsImportOptions>('config.import', { ...authorshipRules, ...fileRules, preview: aBoolean }),
  history: new OperationTable<HistoryOptions & CallOptions>('config.history', historyRules),
  watchHistory: new OptionTable<HistoryOptions>('config.watchHistory', historyRules),
  progress: new OperationTable<ProgressOptions & CallOptions>('config.progress', progressRules),
  watchProgress: new OptionTable<ProgressOptions>('config.watchProgress', progressRules),
  wait: new OptionTable<ProgressWaitOptions>('config.wait', { ...progressRules, timeoutMs: shared.timeoutMs, signal: shared.signal }),
};

const serviceList = new NamedList<Directory>('config', 'a service', (selection) => ({
  ...directoryQuery,
  async build(kvs, problems) {
    const directory = await directoryQuery.build(kvs, problems);
    return { ...directory, services: directory.services.filter(({ service }) => selection.has(service)) };
  },
}));

/** Time for which `wait` at least waits for its first answer. */
const firstAnswerMs = 2_000;

/**
 * Settings of all services, without their code. A check needs the reports that `config` writes by default, and so does the progress
 * of a change. Every method rejects with `invalid-argument` for an unknown name that resembles a known one.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * const cart = { service: 'cart', environment: 'prod' };
 * const { isValid } = await ops.config.check(cart, 'limit', 20);
 * const { revision } = await ops.config.set(cart, 'limit', 20, { reason: 'sale' });
 * const { accepted, total } = await ops.config.wait(cart, { revision, timeoutMs: 5_000 });
 * console.log(isValid, `${accepted} of ${total} processes`, (await ops.config.progress(cart)).refused);
 * console.log((await ops.config.why(cart, 'limit')).origins[0]?.reason); // sale
 * for (const { path, value } of (await ops.config.get(cart)).settings) console.log(path, value); // limit 20
 * for (const { at, by } of (await ops.config.history(cart)).changes) console.log(at, by);
 * await ops.config.unset(cart, 'limit', { ifRevision: revision });
 * console.log((await ops.config.list()).services, await ops.config.findSecrets([{ key: 'db/password', value: 'a' }]));
 * const { config: live } = ops;
 * for (const feed of [live.watch(), live.watchOne(cart), live.watchWhy(cart, 'limit'), live.watchHistory(cart), live.watchProgress(cart)])
 *   feed.close();
 * ```
 */
export class ConfigOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns a target in both of its forms: as names, and as the `subject` of its changes. Sends nothing.
   *
   * @throws ConclaveError `invalid-argument`
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * console.log(operations(client).config.namesOf({ service: 'cart', environment: 'prod' }).subject); // service/prod/cart
   * ```
   */
  namesOf(target: SettingsTarget): SettingsNames & { readonly layer: StoredLayer; readonly subject: string } {
    const place = toPlace(target);
    const [environment, service, instance] = place.names;
    return { layer: place.layer, environment, service, instance, subject: subjectOf(place) };
  }

  /** Returns the services and environments that have settings or reports. The filter selects services by their names. */
  list(filter: NameFilter & CallOptions = {}): Promise<ConfiguredServices> {
    return serviceList.list(this.#operator.client, filter);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(filter: NameFilter = {}): Feed<ConfiguredServices> {
    return serviceList.watch(this.#operator.client, filter);
  }

  /** Returns the settings that result from a layer and those below it, each with the layers that set it. */
  async get(target: SettingsTarget, options: RevealOptions & CallOptions = {}): Promise<EffectiveSettings> {
    const checked = tables.get.check(options);
    return await readListing(this.#operator.client, this.#settings(target, checked), checked);
  }

  /** Emits the result of `get`, and again after each change. */
  watchOne(target: SettingsTarget, options: RevealOptions = {}): Feed<EffectiveSettings> {
    return watchListing(this.#operator.client, this.#settings(target, tables.watchOne.check(options)));
  }

  /** Returns the value of a path with the layers that set it, and with the author, time and reason of each. */
  async why(target: SettingsTarget, path: string, options: RevealOptions & CallOptions = {}): Promise<SettingExplanation> {
    const checked = tables.why.check(options);
    return await readListing(this.#operator.client, this.#explanation(target, path, checked), checked);
  }

  /** Emits the result of `why`, and again after each change. */
  watchWhy(target: SettingsTarget, path: string, options: RevealOptions = {}): Feed<SettingExplanation> {
    const checked = tables.watchWhy.check(options);
    return watchListing(this.#operator.client, this.#explanation(target, path, checked));
  }

  /** Checks a change against the reported schemas, describes it, and writes nothing. The value `undefined` stands for `unset`. */
  async check(target: SettingsTarget, path: string, value: unknown, options: SettingCheckOptions = {}): Promise<SettingsCheck> {
    const checked = tables.check.check(options);
    const { client } = this.#operator;
    const { isText = false, ifRevision } = checked;
    const place = toPlace(target);
    const plan = planOf(place, { path, value, isText });
    const seen = seenAt(ifRevision, [[path, value]]);
    assertKeptAsJson(value, `the value for ${path}`);
    const build = async (kvs: readonly KeyValue[], problems: Problem[]) => {
      const stored = byKey(kvs.filter(({ key }) => locate(key) !== undefined));
      await assertAsSeen(client, { seen, place, stored }, checked);
      const writes = plan({ revision: 0n, stored }, kvs);
      const proposal = { runtime: client.runtime, place, stored, writes, reports: kvs, isExact: !isText, allowsNew: false };
      const check = await checkKeepingSecrets(client, proposal, { problems, options: checked });
      return { ...check, ...(await previewChange(client, proposal, checked)) };
    };
    return await readListing(client, this.#query(target, checked, [...prefixesAround(place), ...reportPrefixes(place)], build), checked);
  }

  /**
   * Writes a setting to a layer, unless `check` finds it invalid. Removes the settings within it from that layer, but a
   * secret only with `force`. While a process refuses the store, it waits up to 30 s for the answers of the processes.
   *
   * @throws ConclaveError `invalid-value`, `not-accepted` if the change is stored but waits for the correction of another setting,
   * `conflict`, `invalid-argument`, `permission-denied`, …
   */
  async set(target: SettingsTarget, path: string, value: unknown, options: SettingSetOptions = {}): Promise<SettingChanged> {
    const checked = tables.set.check(options);
    if (value === undefined) throw invalidArgument(`set needs a value for ${String(path)}: to remove the setting, call unset`);
    return await this.#edit(target, path, value, checked);
  }

  /** Removes a setting and those within it from a layer. @throws ConclaveError as `set` */
  async unset(target: SettingsTarget, path: string, options: SettingUnsetOptions = {}): Promise<SettingChanged> {
    const checked = tables.unset.check(options);
    return await this.#edit(target, path, undefined, checked);
  }

  /**
   * Returns the settings of one layer as the text of a file, without secrets. Importing it changes nothing.
   *
   * @throws ConclaveError `invalid-argument`, `permission-denied`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const ops = operations(client);
   * await ops.config.set('cart', 'limit', 20);
   * const { text, settings } = await ops.config.export('cart', { format: 'json' });
   * console.log(settings, JSON.parse(text).limit); // 1 20
   * ```
   */
  async export(target: SettingsTarget, options: SettingsExportOptions = {}): Promise<ExportedSettings> {
    const checked = tables.export.check(options);
    await this.#assertSpelling(target, checked);
    const layer = await LayerContent.read(this.#operator.client, toPlace(target), checked);
    return await layer.export(checked.format ?? 'yaml');
  }

  /**
   * Writes the settings of a file to one layer, unless a reported schema refuses them. It is one transaction and one entry of the
   * journal, which `changes.undo` takes back. It can change 2,000 settings, with 224 KiB of keys and of old and new values.
   * It adopts the manual changes that the file agrees with, so that a later import can replace them without `overwrite`.
   *
   * @throws ConclaveError `invalid-argument` for a faulty or too large file, `invalid-value`, `conflict` for a manual change, a trial
   * or a change after `ifRevision`, `permission-denied` also for the journal, `not-accepted` with `wait` or as for `set`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const ops = operations(client, { by: 'ci' });
   * const file = { name: 'cart.yaml', text: 'limit: 20' };
   * const preview = await ops.config.import('cart', file, { prune: true, preview: true });
   * for (const { action, path, value } of preview.settings) console.log(action, path, value); // create limit 20
   * await ops.config.import('cart', file, { prune: true, ifRevision: preview.revision, reason: 'commit 1f3a' });
   * ```
   */
  async import(target: SettingsTarget, file: SettingsFile, options: SettingsImportOptions = {}): Promise<SettingsImport> {
    const checked = tables.import.check(options);
    const { client, by } = this.#operator;
    const { force, wait, allowNew, signal } = checked;
    const place = toPlace(target);
    try {
      if (force !== true) await this.#assertSpelling(target, checked, wait === true || allowNew === true ? 'pipeline' : 'write');
      const { preview, layer, leaves, writes, writesFor, adopt } = await planImport(client, place, { file, options: checked });
      if (checked.preview === true) return preview;
      const authorship = authorshipIn(checked, by);
      const edit = { place, plan: writesFor, force, action: 'import', isExact: false, ...authorship };
      const change = writes.size === 0 ? undefined : await writeChecked(client, edit, checked);
      const revision = change?.revision ?? 0n;
      await adopt({ ...checked, ...authorship });
      if (wait !== true) await assertInUse(client, change ?? { place, revision, isDuringRefusal: layer.refusals.length > 0 }, checked);
      const result = { ...preview, revision: `${revision}` };
      if (wait !== true || layer.processes.length === 0) return result;
      const written = { layer, leaves, writes, revision, answered: () => this.wait(target, { revision, signal }) };
      const progress = await awaitVerdict(client, written, { ...checked, ...authorship });
      return { ...result, progress, warnings: [...result.warnings, ...(await lostProcesses(client, layer, progress))] };
    } catch (error) {
      throw withCaller(error);
    }
  }

  /** Returns the changes of a layer and of those below it, newest first. Those of a service include those of its instances. */
  async history(target: SettingsTarget, options: HistoryOptions & CallOptions = {}): Promise<ChangeList> {
    const checked = tables.history.check(options);
    const query = historyQuery(target, checked);
    await this.#assertSpelling(target, checked);
    return await readHistory(this.#operator.client, query, checked);
  }

  /** Emits the result of `history`, and again after each change. */
  watchHistory(target: SettingsTarget, options: HistoryOptions = {}): Feed<ChangeList> {
    const checked = tables.watchHistory.check(options);
    return followHistory(this.#operator.client, historyQuery(target, checked));
  }

  /** Returns which of the reporting processes that read a layer have accepted a change, refused it, or not seen it yet. */
  async progress(target: SettingsTarget, options: ProgressOptions & CallOptions = {}): Promise<SettingsProgress> {
    const checked = tables.progress.check(options);
    const progress = await readListing(this.#operator.client, this.#progress(target, checked), checked);
    const change = changeIn(checked) ?? 0n;
    if (progress.revision !== '0' && change > BigInt(progress.revision)) throw futureRevision(change);
    return progress;
  }

  /** Emits the result of `progress`, and again after each change. */
  watchProgress(target: SettingsTarget, options: ProgressOptions = {}): Feed<SettingsProgress> {
    const checked = tables.watchProgress.check(options);
    return watchListing(this.#operator.client, this.#progress(target, checked));
  }

  /**
   * Resolves with the progress once no process lags, or when the time is up. `isComplete` tells whether all have accepted.
   *
   * @throws ConclaveError `invalid-argument` for a revision that does not affect the target, `cancelled`, `future-revision`,
   * `deadline-exceeded` if the store gives no answer at all, …
   */
  async wait(target: SettingsTarget, options: ProgressWaitOptions = {}): Promise<SettingsProgress> {
    const { revision, timeoutMs = answersMs, signal } = tables.wait.check(options);
    const { client } = this.#operator;
    const due = client.runtime.monotonic() + timeoutMs;
    const first = await this.progress(target, { revision, signal, deadlineMs: Math.max(timeoutMs, firstAnswerMs) });
    const deadlineMs = due - client.runtime.monotonic();
    if (first.lagging === 0 || deadlineMs <= 0) return first;
    return (await awaitAnswers(client, this.#progress(target, { revision }), { deadlineMs, signal })) ?? first;
  }

  /**
   * Returns the keys whose values must not be shown: settings by the rules of `get`, also those of a namespace within this one, and
   * other keys by name and content. All settings count as secret if the user may not read which are.
   */
  async findSecrets(keys: Iterable<{ readonly key: string; readonly value: string }>, options: CallOptions = {}): Promise<SecretKeys> {
    const checked = readTable.check(options);
    const given = typeof keys?.[Symbol.iterator] === 'function' ? [...keys] : [undefined];
    const entries = given.map((one) => {
      if (typeof one?.key !== 'string' || typeof one.value !== 'string')
        throw invalidArgument('findSecrets needs a list of { key, value }, both as text');
      return { key: one.key, value: one.value };
    });
    return await secretsAmong(this.#operator.client, entries, checked);
  }

  async #edit(target: SettingsTarget, path: string, value: unknown, options: SettingSetOptions): Promise<SettingChanged> {
    const { client, by } = this.#operator;
    const { isText = false, ifRevision, force } = options;
    const place = toPlace(target);
    const plan = planOf(place, { path, value, isText, force });
    assertKeptAsJson(value, `the value for ${path}`);
    const secret = options.secret === true ? [namesOf(path)] : [];
    const edit = {
      place,
      plan,
      seen: seenAt(ifRevision, [[path, value]]),
      force,
      secret,
      action: value === undefined ? 'unset' : 'set',
      isExact: !isText,
      ...authorshipIn(options, by),
    };
    try {
      if (force !== true) await this.#assertSpelling(target, options, 'write');
      const written = await writeChecked(client, edit, options);
      await assertInUse(client, written, options);
      const { revision, whyUnchecked } = written;
      return { revision: `${revision}`, isChecked: whyUnchecked === null, whyUnchecked };
    } catch (error) {
      throw withCaller(error);
    }
  }

  #settings(target: SettingsTarget, options: RevealOptions & RequestOptions) {
    return this.#overview(target, options, (overview) => overview.settings());
  }

  #explanation(target: SettingsTarget, path: string, options: RevealOptions & RequestOptions) {
    const names = namesOf(path);
    return this.#overview(target, options, (overview, isFirst) => overview.explain(names, isFirst));
  }

  #overview<T>(
    target: SettingsTarget,
    options: RevealOptions & RequestOptions,
    answer: (overview: Overview, isFirst: boolean) => Promise<T>,
  ): ListQuery<T> {
    const init = { runtime: this.#operator.client.runtime, place: toPlace(target), reveal: options.reveal === true };
    return this.#query(target, options, overviewPrefixes(init.place), (kvs, problems, isFirst) =>
      answer(new Overview({ ...init, kvs, problems }), isFirst),
    );
  }

  #progress(target: SettingsTarget, options: ProgressOptions & RequestOptions): ListQuery<Omit<SettingsProgress, keyof Listing>> {
    const place = toPlace(target);
    const change = changeIn(options);
    return this.#query(target, options, progressPrefixes(place), async (kvs, problems, isFirst) => {
      const progress = progressOf(kvs, problems, place, change);
      if (change === undefined) return progress;
      const written = kvs.flatMap(({ key, modRevision }) => (modRevision === change ? (locate(key)?.rest ?? []) : [])).map(pathIn);
      if (isFirst && written.length === 0) await assertAffected(this.#operator.client, place, change, options);
      // A process also reports the other settings that it does not use, which would seem to be faults of this change.
      const isOwn = ({ path }: SettingIssue): boolean => written.some((one) => areRelated(one, pathIn(path)));
      const processes = progress.processes.map((one) => (one.state === 'refused' ? one : { ...one, issues: one.issues.filter(isOwn) }));
      return { ...progress, processes };
    });
  }

  /** Returns a survey that rejects a misspelt target before its first answer. */
  #query<T>(
    target: SettingsTarget,
    options: RequestOptions,
    prefixes: readonly string[],
    answer: (kvs: readonly KeyValue[], problems: Problem[], isFirst: boolean) => T | Promise<T>,
  ): ListQuery<T> {
    let isFirst = true;
    const build = async (kvs: readonly KeyValue[], problems: Problem[]): Promise<T> => {
      if (isFirst && !isKnown(directoryOf(kvs, []), toPlace(target))) await this.#assertSpelling(target, options);
      const result = await answer(kvs, problems, isFirst);
      isFirst = false;
      return result;
    };
    return { subject: 'the settings', prefixes, build };
  }

  /** Reads the names of all services only if the layer has no key. */
  async #assertSpelling(target: SettingsTarget, { deadlineMs, signal }: RequestOptions, use: TargetUse = 'read'): Promise<void> {
    const { client } = this.#operator;
    const place = toPlace(target);
    if (place.layer === 'shared') return;
    const own = {
      subject: 'the settings',
      prefixes: [prefixBelow(place.layer, place.names)],
      build: (kvs: readonly KeyValue[]) => ({ kvs }),
    };
    const hasKeys = (await readListing(client, own, { deadlineMs, signal })).kvs.length > 0;
    const directory = hasKeys ? undefined : await readListing(client, directoryQuery, { deadlineMs, signal });
    const mistake = directory === undefined || isKnown(directory, place) ? undefined : mistakeIn(directory, target, use);
    if (mistake === undefined) return use === 'read' ? undefined : await assertDefaultIsRead(client, target, { deadlineMs, signal });
    const { message, suggestion } = mistake;
    const advice = use !== 'read' ? `${suggestion === undefined ? '.' : ''} If the name is right, pass the option force` : '';
    const options = ['environment', 'force'];
    throw suggestion === undefined
      ? invalidArgument(message + advice, { options })
      : unknownNameError(message + advice, { suggestion, options });
  }
}

/** Returns the revision to ask about. It is undefined also for a change that wrote nothing, whose revision is 0. */
function changeIn({ revision = 0n }: ProgressOptions): bigint | undefined {
  return toRevision(revision, 'revision', 0n) || undefined;
}

function historyQuery(target: SettingsTarget, { since, before, limit, recordedOnly }: HistoryOptions): HistoryQuery {
  const place = toPlace(target);
  return {
    sources: [settingChanges(place.layer === 'service' ? prefixesAround(place) : new Layout(place.names).prefixes)],
    since,
    before,
    limit,
    recordedOnly,
  };
}
