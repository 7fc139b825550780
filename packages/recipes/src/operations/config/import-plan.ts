import { ConclaveError, isConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { referringPaths } from '../../config/sources/expand.ts';
import {
  authorOf,
  byKey,
  isAuthorKey,
  type LayerAddress,
  locate,
  prefixBelow,
  type Stored,
  subjectOf,
  textOf,
} from '../../config/storage/layout.ts';
import { concerns, isTrialKey, parseTrial } from '../../config/storage/trial-record.ts';
import { areRelated, merged, valueAt } from '../../config/values/setting.ts';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { type Authorship, editBytesMax } from '../../core/journal/journal.ts';
import { adopt, keysFromFiles, type ManualChange, manualChanges } from '../../core/journal/manual-changes.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import type { Problem } from '../../core/listings/listing.ts';
import { aBoolean, aRevision, type Rules } from '../../core/options.ts';
import { checkImport } from './import-check.ts';
import { adviceWithoutReports, overridden } from './import-reach.ts';
import { outlastDeadReports, progressIn } from './import-verdict.ts';
import { type Difference, differencesOf, writesOf } from './import-writes.ts';
import { fileFault, isExplicit, isNullDocument, placesIn, readImportedFile, type SettingsFile } from './imported-file.ts';
import { LayerContent } from './layer-content.ts';
import type { SettingsProgress } from './progress.ts';
import { isPathName, type Leaf, leavesIn, Scalar, scalarsIn, storedText } from './spelling.ts';
import { trialRuns } from './trial-plan.ts';
import { listed, whyWaiting } from './waiting-change.ts';

/** Options of an import, with or without stages. */
export interface SettingsFileOptions {
  /**
   * Deletes the settings of the layer that the file lacks, apart from secrets. Rejects with `conflict` if one of them only looks
   * secret, and an import has written it. Default: false.
   */
  readonly prune?: boolean | undefined;
  /** Replaces or deletes values whose last change was no import. Default: false, so the import rejects with `conflict`. */
  readonly overwrite?: boolean | undefined;
  /** Accepts names that the reported schemas lack, for code that is deployed next. A strict schema still refuses them. Default: false. */
  readonly allowNew?: boolean | undefined;
  /**
   * Checks the whole file, and waits up to 30 s for the processes that report. Rejects with `not-accepted` unless all use the file,
   * and takes the change back if it makes them all refuse the store. If none reports, warns and prunes nothing. In a trial, the stages
   * replace the wait. Default: the import waits only while a process refuses the store, as `set` does.
   */
  readonly wait?: boolean | undefined;
  /** Goes ahead although the check fails or a name looks misspelt. Default: false. */
  readonly force?: boolean | undefined;
  /** Rejects with `conflict` if the layer was changed after this revision, such as that of a preview. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

/** Setting that an import creates, changes or deletes. */
export interface ImportedSetting {
  readonly path: string;
  readonly action: 'create' | 'change' | 'delete';
  /** Text of the value before the import; null if there is none, or if it is hidden. */
  readonly old: string | null;
  /** Text of the value after the import; null if there is none, or if it is hidden. */
  readonly value: string | null;
  readonly hidden: 'secret' | null;
  /** Last change of the setting, if that was no import. */
  readonly manual: ManualChange | null;
  /** Set if no reported schema has the path, and `allowNew` has accepted it. */
  readonly isNew?: true;
}

/** Effect of a file on a layer. */
export interface SettingsImport {
  /** Revision of the change; `0` if the layer has the values already. For a preview, the revision that the file was compared with. */
  readonly revision: string;
  /** Sorted by path. Empty if the layer has the values already. */
  readonly settings: readonly ImportedSetting[];
  /** Paths that the file lacks and `prune` keeps, because they are or look secret. `unset` removes one. Missing if there are none. */
  readonly keptSecrets?: readonly string[];
  /** In a preview, the paths among `keptSecrets` that only look secret and that an import has written. They stop the prune. */
  readonly undecidedSecrets?: readonly string[];
  /** With `wait`: the answers of the processes. For a preview, those to the current settings. */
  readonly progress?: SettingsProgress;
  /** Sentences to show to the person who imports, for example that no schema has checked the values. */
  readonly warnings: readonly string[];
  readonly problems: readonly Problem[];
}

/** Import that has been checked. */
export interface ImportPlan {
  readonly preview: SettingsImport;
  readonly layer: LayerContent;
  /** Settings of the file. */
  readonly leaves: readonly Leaf[];
  readonly writes: Writes;
  /** Returns `writes`. @throws ConclaveError `conflict` for a change of the layer, a trial, or a manual change that must stay */
  writesFor(now: { readonly stored: Stored }): Writes;
  /** Adopts the manual changes that the file agrees with. Never rejects. */
  adopt(options: Authorship & RequestOptions): Promise<void>;
}

interface ImportRequest {
  readonly file: SettingsFile;
  readonly options: SettingsFileOptions & RequestOptions & { readonly preview?: boolean | undefined };
}

export const fileRules: Rules<SettingsFileOptions> = {
  prune: aBoolean,
  overwrite: aBoolean,
  allowNew: aBoolean,
  wait: aBoolean,
  force: aBoolean,
  ifRevision: aRevision,
};

/** Each key has an author key, and a transaction has room for 4,096 operations. */
const keysMax = 2_000;
/** Matches the JSON of the texts that the command and the dashboard show in place of a secret. */
const maskedJson = /^"\(secret\)"$|:\*\*\*@/;

/** Compares a file with a layer, and checks the result. Writes nothing. */
export async function planImport(client: Namespace, place: LayerAddress, request: ImportRequest): Promise<ImportPlan> {
  const { wait, preview, prune, allowNew } = request.options;
  if (wait !== true) return await compare(client, place, request);
  // The report of a dead process must not vouch for a deletion.
  if (preview === true || prune !== true) {
    try {
      await outlastDeadReports(client, place, { ...request.options, trust: 'recent' });
      return await compare(client, place, request);
    } catch (error) {
      // The schema that objects may be that of a dead process.
      if (!isConclaveError(error, 'invalid-value')) throw error;
    }
  } else if (allowNew === true)
    throw invalidArgument(
      'an import that waits prunes only if the schema knows every name: import with the option allowNew, deploy, and then prune without it',
      { options: ['allowNew'] },
    );
  await outlastDeadReports(client, place, { ...request.options, trust: 'none' });
  return await compare(client, place, request);
}

async function compare(client: Namespace, place: LayerAddress, { file, options }: ImportRequest): Promise<ImportPlan> {
  const { overwrite = false, allowNew = false, force = false, wait = false } = options;
  const given = await readImportedFile(file);
  const layer = await LayerContent.read(client, place, options);
  const { stored, settings, problems } = layer;
  await assertAsAt(client, layer, options);
  const progress = wait ? progressIn(layer) : undefined;
  const isUnattended = progress?.total === 0;
  // A review previews the imports before and after a deploy in one run. Only the next release's schema can judge their deletions.
  const isReview = wait && allowNew;
  const prune = options.prune === true && (isReview || !isUnattended);

  const before = await layer.spell();
  const wanted = await layer.spell(given);
  const leaves = leavesIn(wanted);
  await assertStorable(file, leaves);
  const kept = leavesIn(before).filter((leaf) => !prune || layer.isSecret(leaf));
  const after = merged([...kept, { path: [], value: wanted }]);
  const differences = differencesOf(before, after);
  const written = differences.flatMap(({ now }) => now ?? []);
  if (differences.length > 0 && leaves.length === 0 && (await isNullDocument(file)))
    throw fileFault(
      file.name,
      `${file.name} has only null or comments, so pruning would delete ${listed(differences.map(({ path }) => textOf(path)))}: check the step that makes the file, or write {} to empty the layer`,
    );
  await assertKeepsSecrets(file, layer, { differences, force });
  const masks = written.filter(({ value }) => scalarsIn(value).some(({ json = '' }) => maskedJson.test(json)));
  await refuseAny(file, masks, 'has the mask of a secret as its value: remove the setting from the file, so that it keeps its value');
  const referring = new Set(force ? [] : referringPaths(given.value, () => undefined));
  await refuseAny(
    file,
    written.filter(({ path }) => referring.has(textOf(path))),
    'refers to a variable or a command, which an import does not expand: write the value, or let the service read the variable. To store the text, pass the option force',
  );
  const start = prefixBelow(place.layer, place.names);
  const writes = writesOf(differences, { start, settings, after });
  assertFits(file, writes, stored);

  const leftOut = leavesIn(after).filter(({ path }) => valueAt(wanted, path) === undefined);
  const keptSecrets = prune ? leftOut : [];
  const next = isReview ? merged([...leavesIn(before), { path: [], value: wanted }]) : after;
  const checked = isReview ? writesOf(differencesOf(before, next), { start, settings, after: next }) : writes;
  const isWhole = wait && !isUnattended;
  const check = await checkImport(client, layer, { file, wanted, writes: checked, keptSecrets, isWhole, force, allowNew });
  const undecided = await undecidedAmong(client, layer, keptSecrets, options);
  if (undecided.length > 0 && options.preview !== true)
    throw conflict(
      `nothing was written, because an import has written ${listed(undecided)}, which ${file.name} lacks and which looks secret: remove it with unset, or keep it with set --secret (the option secret)`,
    );
  // The next release's schema could read a null as the text "null", and it is deployed before any check against it.
  const newNulls = written.filter(({ path, value }) => !force && check.newPaths.has(textOf(path)) && storedText(value) === 'null');
  await refuseAny(file, newNulls, 'is new and has no value: give it one, or remove the line and make null its default in the code');
  const isUntyped = (path: string): boolean => !layer.hasSchema || check.newPaths.has(path);
  const warnings: string[] = [];
  const warn = (paths: readonly string[], text: string): void => void (paths.length > 0 && warnings.push(`${listed(paths)}: ${text}`));
  warn(
    written
      .filter(isNarrowed)
      .map(({ path }) => textOf(path))
      .filter(isUntyped),
    'the value has several readings, and no schema says which is meant: put a text in quotes, and write a number or a boolean as in JSON',
  );
  if (differences.some(({ now }) => now === undefined)) warnings.push(...layer.unknownSecrets);
  warnings.push(...check.warnings);
  warnings.push(...overridden(layer, { leaves: wait ? leaves : written, changed: written }));
  if (isUnattended)
    warnings.push(
      `no process that reads ${subjectOf(place)} reports, so none confirms the file${options.prune === true ? ', and nothing is pruned until one does' : ''}: ${await adviceWithoutReports(client, place, options)}`,
    );
  if (layer.refusals.length > 0 && options.preview === true) warnings.push(whyWaiting(layer.refusals));
  const trial = trialAgainst(writes, place, stored);
  if (trial !== undefined) warnings.push(trial.message);

  const changes = (await described(client, layer, differences, options)).map(
    (one): ImportedSetting => (check.newPaths.has(one.path) ? { ...one, isNew: true } : one),
  );
  const manual = changes.filter((one) => one.manual !== null).map(({ path }) => path);
  return {
    preview: {
      revision: `${layer.revision}`,
      settings: changes,
      ...(keptSecrets.length > 0 && { keptSecrets: keptSecrets.map(({ path }) => textOf(path)) }),
      ...(undecided.length > 0 && { undecidedSecrets: undecided }),
      ...(progress && { progress }),
      warnings,
      problems,
    },
    layer,
    leaves,
    writes,
    adopt(request) {
      const inFile = new Set(leaves.map(({ path }) => layer.keyAt(path)));
      // A key may hold an object. The file must agree with all of it, apart from the secrets that it leaves out.
      const others = [...differences, ...leftOut.filter((leaf) => !layer.isSecret(leaf))];
      const differing = new Set([...writes.keys(), ...others.map(({ path }) => layer.keyAt(path))]);
      // Manual deletions are adopted only with `prune`. Without it, a file says nothing about the settings that it omits.
      const includes = (key: string): boolean =>
        !differing.has(key) && (stored.has(key) ? inFile.has(key) : prune && key.startsWith(start) && !isAuthorKey(key));
      return adopt(client, { ...journalOf(layer), includes }, request);
    },
    writesFor(now) {
      const running = trialAgainst(writes, place, now.stored);
      if (running !== undefined) throw running;
      assertSameLayer(place, stored, now.stored);
      if (manual.length === 0 || overwrite) return writes;
      throw conflict(
        `nothing was written, because the last change of ${listed(manual)} was no import: copy the stored values into ${file.name}, or pass the option overwrite`,
      );
    },
  };
}

/** Returns the paths that a file has once set, and that are not declared secret. Each could be a password, or a list of administrators. */
async function undecidedAmong(
  client: Namespace,
  layer: LayerContent,
  kept: readonly Leaf[],
  options: RequestOptions,
): Promise<readonly string[]> {
  const start = prefixBelow(layer.place.layer, layer.place.names);
  const keys = new Set(kept.filter((leaf) => !layer.isDeclaredSecret(leaf)).map(({ path }) => start + textOf(path)));
  if (keys.size === 0) return [];
  const imported = await keysFromFiles(client, { ...journalOf(layer), includes: (key) => keys.has(key) }, options);
  return [...imported].map((key) => key.slice(start.length)).sort();
}

function isNarrowed({ value }: Leaf): boolean {
  // An unquoted word such as `no` can be read as both string and boolean only if it has its own key, not inside JSON.
  return !(value instanceof Scalar && value.word !== undefined) && scalarsIn(value).some((scalar) => scalar.isNarrowed);
}

async function assertStorable(file: SettingsFile, leaves: readonly Leaf[]): Promise<void> {
  const unnamed = leaves.filter(({ path }) => !path.every(isPathName));
  await refuseAny(file, unnamed, 'has a name that is empty or not valid Unicode: rename it');
  const foreign = leaves.filter(({ value }) => scalarsIn(value).some(({ json }) => json === undefined));
  await refuseAny(file, foreign, 'has a value that JSON cannot hold, such as .inf or one with a tag: write it as a text in quotes');
}

/** Refuses a value above a secret, and a null in its place. YAML reads a heading without entries as null. */
async function assertKeepsSecrets(
  file: SettingsFile,
  layer: LayerContent,
  { differences, force }: { readonly differences: readonly Difference[]; readonly force: boolean },
): Promise<void> {
  const secrets = differences.flatMap(({ old }) => (old !== undefined && layer.isSecret(old) ? [old] : []));
  for (const { path, now } of differences) {
    if (now === undefined) continue;
    const isNull = now.value instanceof Scalar && now.value.json === 'null';
    const lost = secrets.filter((one) => areRelated(one.path, path) && (isNull || one.path.length > path.length));
    if (lost.length === 0) continue;
    const canForce = !lost.some((one) => layer.isDeclaredSecret(one)) && (!isNull || (await isExplicit(file, path)));
    if (canForce && force) continue;
    const cure = `remove the line, or first unset the secret${canForce ? '. If it only looks secret, pass the option force' : ''}`;
    await refuseAny(
      file,
      [now],
      `has ${isNull ? 'no value' : 'a value that is no object'}, which would delete ${listed(lost.map((one) => textOf(one.path)))} (secret): ${cure}`,
    );
  }
}

async function refuseAny(file: SettingsFile, [first]: readonly Leaf[], fault: string): Promise<void> {
  if (first !== undefined)
    throw fileFault(file.name, `${(await placesIn(file))(first.path)}: ${textOf(first.path) || 'a setting'} ${fault}`, ['force']);
}

/** Refuses an import that is too large for one transaction, or for an entry of the journal with the values that an undo needs. */
function assertFits({ name }: SettingsFile, writes: Writes, stored: Stored): void {
  const edits = [...writes].map(([key, value]) => ({ key, old: stored.get(key)?.value, value }));
  const bytes = Buffer.byteLength(JSON.stringify(edits));
  if (writes.size <= keysMax && bytes <= editBytesMax) return;
  throw fileFault(
    name,
    `${name} changes ${writes.size} settings, with ${Math.ceil(bytes / 1_024)} KiB of keys and of old and new values. One import can change ${keysMax} settings and ${editBytesMax / 1_024} KiB: import the file in parts without pruning, and set or unset large values by themselves`,
  );
}

async function described(
  client: Namespace,
  layer: LayerContent,
  differences: readonly Difference[],
  options: RequestOptions,
): Promise<readonly ImportedSetting[]> {
  if (differences.length === 0) return [];
  const { place } = layer;
  // A missing setting may have been removed by hand.
  const keys = differences.map(({ path, old }) => (old && layer.keyAt(path)) ?? prefixBelow(place.layer, place.names) + textOf(path));
  const changed = new Set(keys);
  const manual = await manualChanges(client, { ...journalOf(layer), includes: (key) => changed.has(key) }, options);
  return differences.map(({ path, old, now: leaf }, at) => {
    const isSecret = [old, leaf].some((one) => one !== undefined && layer.isSecret(one));
    const shown = (one: Leaf | undefined): string | null => (one === undefined || isSecret ? null : storedText(one.value));
    return {
      path: textOf(path),
      action: old === undefined ? 'create' : leaf === undefined ? 'delete' : 'change',
      old: shown(old),
      value: shown(leaf),
      hidden: isSecret ? 'secret' : null,
      manual: manual.get(keys[at] as string) ?? null,
    };
  });
}

function journalOf({ place, revision, kvs }: LayerContent): { readonly scope: string; readonly now: Snapshot } {
  return { scope: `config/${subjectOf(place)}`, now: { revision, keys: new Map(kvs.map((kv) => [kv.key, kv])) } };
}

/** Returns the error for a trial of this layer, or for one of any service that the writes would end. */
function trialAgainst(writes: Writes, place: LayerAddress, stored: Stored): ConclaveError | undefined {
  for (const { key, value } of writes.size === 0 ? [] : stored.values()) {
    if (!isTrialKey(key)) continue;
    const trial = parseTrial(value);
    const isEnded = [...writes.keys()].some((one) => concerns(trial?.edits ?? [], one));
    if (place.layer === 'service' || isEnded) return trialRuns(locate(key)?.place.names ?? [], trial);
  }
  return undefined;
}

/** Obeys `ifRevision`. Reads the past, because a deletion by another client leaves no trace in the present. */
async function assertAsAt(client: Namespace, layer: LayerContent, options: SettingsFileOptions & RequestOptions): Promise<void> {
  if (options.ifRevision === undefined) return;
  const { place, stored } = layer;
  const revision = toRevision(options.ifRevision, 'ifRevision');
  const { deadlineMs, signal } = options;
  let then: Stored;
  try {
    const { keys } = await etcdStore(client).read([prefix(prefixBelow(place.layer, place.names))], { revision, deadlineMs, signal });
    then = byKey(keys.values());
  } catch (error) {
    if (!isConclaveError(error, 'compacted')) throw error;
    throw conflict(`the store no longer has revision ${revision}, so nothing was written: look at the preview again`);
  }
  assertSameLayer(place, then, stored);
}

function assertSameLayer(place: LayerAddress, then: Stored, now: Stored): void {
  const start = prefixBelow(place.layer, place.names);
  const isChanged = (key: string): boolean =>
    key.startsWith(start) && !isAuthorKey(key) && then.get(key)?.revision !== now.get(key)?.revision;
  const key = [...now.keys(), ...then.keys()].find(isChanged);
  if (key === undefined) return;
  const by = authorOf(now, { key, revision: now.get(key)?.revision });
  throw conflict(
    `${key.slice(start.length)} in ${subjectOf(place)} was changed${by === undefined ? '' : ` by ${by}`} since the preview, so nothing was written: look at the preview again`,
  );
}

function conflict(message: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}
