import { ConclaveError, isConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { type Authorship, editBytesMax } from '../../core/journal/journal.ts';
import { adopt, type ManualChange, manualChanges } from '../../core/journal/manual-changes.ts';
import { etcdStore, type Snapshot, type Writes } from '../../core/key-store.ts';
import type { Problem } from '../../core/operations/listing.ts';
import { aBoolean, aRevision, type Rules } from '../../core/options.ts';
import { referringPaths } from '../sources/expand.ts';
import { isNullDocument, placesIn, readImportedFile, type SettingsFile } from '../sources/imported-file.ts';
import {
  authorOf,
  byKey,
  isAuthorKey,
  type LayerAddress,
  locate,
  pathIn,
  prefixBelow,
  type Stored,
  subjectOf,
  textOf,
} from '../storage/layout.ts';
import { concerns, isTrialKey, parseTrial } from '../storage/trial-record.ts';
import { areRelated, merged, valueAt } from '../values/setting.ts';
import { isPathName, type Leaf, leavesIn, Scalar, scalarsIn, storedText } from '../values/spelling.ts';
import { checkChange } from './change-check.ts';
import { type Difference, differencesOf, writesOf } from './import-writes.ts';
import { LayerContent } from './layer-content.ts';
import { trialRuns } from './trial-plan.ts';

/** Options of an import, with or without stages. */
export interface SettingsFileOptions {
  /** Deletes the settings of the layer that the file lacks, apart from secrets. Default: false. */
  readonly prune?: boolean | undefined;
  /** Replaces or deletes values whose last change was no import. Default: false, so the import rejects with `conflict`. */
  readonly overwrite?: boolean | undefined;
  /** Accepts names that the reported schemas lack, for code that is deployed next. A strict schema still refuses them. Default: false. */
  readonly allowNew?: boolean | undefined;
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
  /** Sentences to show to the person who imports, for example that no schema has checked the values. */
  readonly warnings: readonly string[];
  readonly problems: readonly Problem[];
}

/** Import that has been checked. */
export interface ImportPlan {
  readonly preview: SettingsImport;
  readonly writes: Writes;
  /** Returns `writes`. @throws ConclaveError `conflict` for a change of the layer, a trial, or a manual change that must stay */
  writesFor(now: { readonly stored: Stored }): Writes;
  /** Adopts the manual changes that the file agrees with. Never rejects. */
  adopt(options: Authorship & RequestOptions): Promise<void>;
}

export const fileRules: Rules<SettingsFileOptions> = {
  prune: aBoolean,
  overwrite: aBoolean,
  allowNew: aBoolean,
  force: aBoolean,
  ifRevision: aRevision,
};

/** Each key has an author key, and a transaction has room for 4,096 operations. */
const keysMax = 2_000;
/** Number of settings that a message names. */
const namedMax = 10;
/** Matches the JSON of the texts that the command and the dashboard show in place of a secret. */
const maskedJson = /^"\(secret\)"$|:\*\*\*@/;

/** Compares a file with a layer, and checks the result. Writes nothing. */
export async function planImport(
  client: Namespace,
  place: LayerAddress,
  { file, options }: { readonly file: SettingsFile; readonly options: SettingsFileOptions & RequestOptions },
): Promise<ImportPlan> {
  const { prune = false, overwrite = false, allowNew = false, force = false } = options;
  const given = await readImportedFile(file);
  const layer = await LayerContent.read(client, place, options);
  const { stored, settings, problems } = layer;
  await assertAsAt(client, layer, options);

  const before = await layer.spell();
  const wanted = await layer.spell(given);
  await assertStorable(file, leavesIn(wanted));
  const kept = leavesIn(before).filter((leaf) => !prune || layer.isSecret(leaf));
  const after = merged([...kept, { path: [], value: wanted }]);
  const differences = differencesOf(before, after);
  const written = differences.flatMap(({ now }) => now ?? []);
  if (differences.length > 0 && leavesIn(wanted).length === 0 && (await isNullDocument(file)))
    throw invalidArgument(
      `${file.name} has only null or comments, so pruning would delete ${listed(differences.map(({ path }) => textOf(path)))}: check the step that makes the file, or write {} to empty the layer`,
    );
  await assertKeepsSecrets(file, layer, differences);
  const masks = written.filter(({ value }) => scalarsIn(value).some(({ json = '' }) => maskedJson.test(json)));
  await refuseAny(file, masks, 'has the mask of a secret as its value: remove the setting from the file, so that it keeps its value');
  const writes = writesOf(differences, { start: prefixBelow(place.layer, place.names), settings, after });
  assertFits(file, writes, stored);

  const check = await checked(client, layer, { file, writes, force, allowNew });
  // The next schema could read it as the text "null", and the deploy comes before any check against that schema.
  const newNulls = written.filter(({ path, value }) => !force && check.newPaths.has(textOf(path)) && storedText(value) === 'null');
  await refuseAny(file, newNulls, 'is new and has no value: give it one, or remove the line and make null its default in the code');
  const isUntyped = (path: string): boolean => !layer.hasSchema || check.newPaths.has(path);
  const warnings: string[] = [];
  const warn = (paths: readonly string[], text: string): void => void (paths.length > 0 && warnings.push(`${listed(paths)}: ${text}`));
  warn(
    referringPaths(given.value, () => undefined),
    `an import does not expand \${NAME}, and stores it as text: write the value, or let the service read the variable`,
  );
  warn(
    written
      .filter(isNarrowed)
      .map(({ path }) => textOf(path))
      .filter(isUntyped),
    'the value has several readings, and no schema says which is meant: put a text in quotes, and write a number or a boolean as in JSON',
  );
  if (differences.some(({ now }) => now === undefined)) warnings.push(...layer.unknownSecrets);
  warnings.push(...check.warnings);
  const trial = trialAgainst(writes, place, stored);
  if (trial !== undefined) warnings.push(trial.message);

  const changes = (await described(client, layer, differences, options)).map(
    (one): ImportedSetting => (check.newPaths.has(one.path) ? { ...one, isNew: true } : one),
  );
  const manual = changes.filter((one) => one.manual !== null).map(({ path }) => path);
  const leftOut = leavesIn(after).filter(({ path }) => valueAt(wanted, path) === undefined);
  const keptSecrets = prune ? leftOut.map(({ path }) => textOf(path)) : [];
  return {
    preview: { revision: `${layer.revision}`, settings: changes, ...(keptSecrets.length > 0 && { keptSecrets }), warnings, problems },
    writes,
    adopt(request) {
      const start = prefixBelow(place.layer, place.names);
      const inFile = new Set(leavesIn(wanted).map(({ path }) => layer.keyAt(path)));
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

/** Refuses a null in the place of a secret or above one. YAML reads a heading without entries as null. */
async function assertKeepsSecrets(file: SettingsFile, layer: LayerContent, differences: readonly Difference[]): Promise<void> {
  const secrets = differences.filter(({ old }) => old !== undefined && layer.isSecret(old));
  for (const { path, now } of differences) {
    if (!(now?.value instanceof Scalar) || now.value.json !== 'null') continue;
    const lost = secrets.filter((one) => areRelated(one.path, path)).map((one) => textOf(one.path));
    if (lost.length > 0)
      await refuseAny(file, [now], `has no value, which would delete ${listed(lost)} (secret): remove the line, or first unset the secret`);
  }
}

async function refuseAny(file: SettingsFile, [first]: readonly Leaf[], fault: string): Promise<void> {
  if (first !== undefined) throw invalidArgument(`${(await placesIn(file))(first.path)}: ${textOf(first.path) || 'a setting'} ${fault}`);
}

/** Refuses an import that is too large for one transaction, or for an entry of the journal with the values that an undo needs. */
function assertFits({ name }: SettingsFile, writes: Writes, stored: Stored): void {
  const edits = [...writes].map(([key, value]) => ({ key, old: stored.get(key)?.value, value }));
  const bytes = Buffer.byteLength(JSON.stringify(edits));
  if (writes.size <= keysMax && bytes <= editBytesMax) return;
  throw invalidArgument(
    `${name} changes ${writes.size} settings, with ${Math.ceil(bytes / 1_024)} KiB of keys and of old and new values. One import can change ${keysMax} settings and ${editBytesMax / 1_024} KiB: import the file in parts without pruning, and set or unset large values by themselves`,
  );
}

/** Checks the writes against the reported schemas. @throws ConclaveError `invalid-value` */
async function checked(
  { runtime }: Namespace,
  { place, stored, kvs, problems }: LayerContent,
  { file, writes, force, allowNew }: { readonly file: SettingsFile; readonly writes: Writes } & Record<'force' | 'allowNew', boolean>,
): Promise<{ readonly warnings: readonly string[]; readonly newPaths: ReadonlySet<string> }> {
  const warnings: string[] = [];
  const newPaths = new Set<string>();
  if (writes.size === 0) return { warnings, newPaths };
  const onNewPath = (path: string, meant: string | undefined): void => {
    newPaths.add(path);
    if (meant !== undefined) warnings.push(`${path} is not in the reported schema: did you mean ${JSON.stringify(meant)}?`);
  };
  const proposal = { runtime, place, stored, writes, reports: kvs, isExact: false, hasExactNulls: true, allowsNew: allowNew, onNewPath };
  const { isValid, issues, whyUnchecked, services } = await checkChange(proposal, problems);
  if (isValid && whyUnchecked !== null) warnings.push(`the values were not checked: ${whyUnchecked}`);
  if (isValid) return { warnings, newPaths };
  const placeOf = await placesIn(file);
  const sentences = issues.slice(0, namedMax).map(({ path, reason }) => `${placeOf(pathIn(path))}: ${path || 'all settings'}: ${reason}`);
  const faults = sentences.join('; ') + (issues.length > namedMax ? `; and ${issues.length - namedMax} more` : '');
  if (force) return { warnings: [...warnings, `the check has failed: ${faults}`], newPaths };
  const forNames = services.some(({ result }) => result === 'invalid')
    ? ''
    : 'pass the option allowNew if the next deploy adds the names, ';
  const message = `nothing was written: ${faults} (correct the file, ${forNames}or pass the option force)`;
  const details = {
    key: prefixBelow(place.layer, place.names),
    issues: issues.map(({ path, reason }) => ({ path: path === '' ? [] : pathIn(path), message: reason })),
  };
  throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details });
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

function listed(paths: readonly string[]): string {
  return paths.slice(0, namedMax).join(', ') + (paths.length > namedMax ? ` and ${paths.length - namedMax} more` : '');
}
