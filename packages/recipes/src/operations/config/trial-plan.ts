import { ConclaveError, del, isConclaveError, type KeyValue, key, type Namespace, type RequestOptions } from '@conclave/sdk';
import { randomId } from '@conclave/sdk/internal';
import { reportPrefixes } from '../../config/reports/report.ts';
import { seenAt } from '../../config/storage/conflicts.ts';
import {
  isAuthorKey,
  type LayerAddress,
  type Layers,
  locate,
  namesOf,
  prefixBelow,
  prefixesAround,
  textOf,
} from '../../config/storage/layout.ts';
import { Secrets, secretRoot } from '../../config/storage/secrets.ts';
import { concerns, settingKeyOf, type TrialEdit, type TrialRecord, trialIn, trialKeyOf } from '../../config/storage/trial-record.ts';
import { toJson } from '../../config/storage/writing.ts';
import { areRelated, isPlain } from '../../config/values/setting.ts';
import type { RevisionLike } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { describeProcess, type ProcessInfo, processOf } from '../../core/identity.ts';
import { assertKeptAsJson } from '../../core/json-text.ts';
import type { Writes } from '../../core/key-store.ts';
import { type Listing, readListing } from '../../core/listings/listing.ts';
import { defaultSoakMs, type Stage, type StageOptions, toStages } from '../core/stages.ts';
import { checkChange } from './change-check.ts';
import { assertAsSeen, planOf, refusalOf } from './editing.ts';
import { checkKeepingSecrets } from './lost-secrets.ts';
import { layersIn, TrialFleet, type TrialProcess } from './trial-info.ts';

export interface TrialOptions extends StageOptions {
  /** Takes the values as the text that a person has typed, such as `500` or `yes`, whose meaning the schema decides. Default: false. */
  readonly isText?: boolean | undefined;
  /** Rejects with `conflict` if one of the values was changed after this revision, as for `config.set`. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
  /** Begins although the reported schema refuses a value, or a path looks misspelt. Default: false. */
  readonly force?: boolean | undefined;
  /** Marks the paths as secret for good, whatever the outcome is. Default: false. */
  readonly secret?: boolean | undefined;
}

/** Course that a trial would take with the processes that run now. */
export interface TrialPlan extends Listing {
  /** Each stage with its number of processes. */
  readonly stages: readonly { readonly stage: string; readonly processes: number }[];
  /** Processes that report, oldest first. Those that are `waiting` can take part. */
  readonly processes: readonly TrialProcess[];
  /** Registered instances of the service without a report in this environment. If they use the settings, they get the value at the end. */
  readonly unreported: readonly ProcessInfo[];
}

/** Trial that has been checked, and has no participants yet. */
export interface PreparedTrial extends Omit<TrialPlan, 'stages' | 'unreported'> {
  readonly place: LayerAddress;
  readonly stages: readonly Stage[];
  readonly record: TrialRecord;
  readonly fleet: TrialFleet;
  /** Paths that are marked as secret for the service. */
  readonly secretPaths: readonly (readonly string[])[];
}

/** Change to try: values by their paths, or the writes of an import, which `writesFor` checks against the current content. */
type TrialChange = { readonly settings: Readonly<Record<string, unknown>> } | { readonly writes: Writes; writesFor(now: Layers): Writes };

const settingsMax = 50;
/** Largest size of the values together. Every process of the service receives them with each stage. */
const textBytesMax = 128 * 1_024;

/** @throws ConclaveError `invalid-argument` unless the place is the layer of a service */
export function assertServiceLayer({ layer }: LayerAddress): void {
  if (layer !== 'service')
    throw invalidArgument(`a trial concerns the layer of one service, not the layer ${layer}: name a service, and no instance`);
}

/** Checks everything that can be known before a trial. Writes nothing. */
export async function prepareTrial(
  client: Namespace,
  place: LayerAddress,
  { options, ...change }: TrialChange & { readonly options: TrialOptions },
): Promise<PreparedTrial> {
  const { runtime } = client;
  const { names } = place;
  const { isText = false, ifRevision, force = false, soakMs = defaultSoakMs } = options;
  assertServiceLayer(place);
  const stages = toStages(options.stages);
  const isImport = 'writes' in change;
  const entries = isImport ? importedEntries(change.writes) : entriesOf(change.settings);
  const plans = isImport ? [change.writesFor] : entries.map(([path, value]) => planOf(place, { path, value, isText, force }));
  const seen = isImport ? undefined : seenAt(ifRevision, entries);
  const texts = entries.map(([path, value]) => (value === undefined ? undefined : isText ? (value as string) : toJson(value, path)));
  if (Buffer.byteLength(texts.join('')) > textBytesMax)
    throw invalidArgument(`the values of a trial can have ${textBytesMax / 1_024} KiB together: set larger ones without stages`);

  const needed = [...prefixesAround(place), ...reportPrefixes(place)];
  const query = { subject: 'the settings', prefixes: [...needed, secretRoot], build: (kvs: readonly KeyValue[]) => ({ kvs }) };
  const { kvs, revision, problems: all } = await readListing(client, query, options);
  const problems = all.filter((problem) => problem.key !== secretRoot);
  await assertPermitted(client, place, { denied: problems.map((problem) => problem.key), options });
  const stored = layersIn(kvs);
  if (stored.has(trialKeyOf(names))) throw trialRuns(names, trialIn(stored, names));
  // A later change supersedes the trial, whose record has this revision.
  await assertAsSeen(client, { seen, place, stored }, options);

  const secrets = new Secrets(kvs);
  const edits = entries.map(([path], at): TrialEdit => {
    const edit = { path, text: texts[at], isSecret: false };
    return {
      ...edit,
      isSecret: edit.text !== undefined && (options.secret === true || secrets.inKey(settingKeyOf(names, edit), edit.text)),
    };
  });
  const writes = new Map(plans.flatMap((plan) => [...plan({ revision: 0n, stored }, kvs)]));
  const proposal = { runtime, place, stored, writes, reports: kvs, isExact: !isText, allowsNew: isImport };
  const check = await (isImport ? checkChange(proposal, problems) : checkKeepingSecrets(client, proposal, { problems, options }));
  if (!check.isValid && !force) throw refusalOf(check, [...writes.keys()].at(-1) ?? '');
  const fleet = new TrialFleet(names, edits, kvs);
  const processes = fleet.processes();
  if (fleet.candidates().length === 0) throw invalidArgument(whyNobody(names, processes));
  assertNoLostPercent(stages, fleet.candidates().length);

  const at = new Date(runtime.wall()).toISOString();
  const record: TrialRecord = {
    id: randomId(runtime, { parts: 1 }),
    edits,
    since: BigInt(revision),
    base: [...stored.keys()].filter((one) => !isAuthorKey(one) && locate(one)?.place.layer !== 'instance' && concerns(edits, one)),
    secret: options.secret === true ? edits.map(({ path }) => path) : [],
    isForced: force,
    ...(isImport && { isImport }),
    stages: stages.map(({ text }) => text),
    soakMs,
    by: options.by ?? null,
    reason: options.reason ?? null,
    at,
    process: processOf(client) ?? null,
    stage: 1,
    stageAt: at,
    round: 0,
    participants: [],
  };
  const secretPaths = secrets.declaredFor(names).map(({ path }) => path);
  return { place, stages, record, fleet, secretPaths, processes, revision, isSynced: true, problems };
}

/** Returns the error for a service that has a trial already. */
export function trialRuns(names: readonly string[], other: TrialRecord | undefined): ConclaveError {
  const who = [other?.by, other?.process && describeProcess(other.process)].filter(Boolean).join(', with ');
  const message =
    other === undefined
      ? `${names[1]} has the key of a trial that cannot be read: wait until it ends, or delete ${trialKeyOf(names)}`
      : `${names[1]} already has the trial ${other.id} of ${other.edits.map(({ path }) => path).join(', ')}${who && ` (run by ${who})`}: wait until it ends, or abort it`;
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}

function importedEntries(writes: Writes): readonly (readonly [path: string, text: string | undefined])[] {
  if (writes.size === 0) throw invalidArgument('the layer has the settings of the file already, so there is nothing to try');
  if (writes.size > settingsMax)
    throw invalidArgument(
      `the import changes ${writes.size} settings, and a trial can change ${settingsMax}: import the file without stages, or change fewer at once`,
    );
  return [...writes].map(([name, text]) => [locate(name)?.rest ?? name, text]);
}

/** Returns the settings with their paths as the keys spell them. */
function entriesOf(settings: Readonly<Record<string, unknown>>): readonly (readonly [path: string, value: unknown])[] {
  const entries = isPlain(settings) ? Object.entries(settings) : [];
  if (entries.length === 0 || entries.length > settingsMax)
    throw invalidArgument(`a trial needs an object with 1 to ${settingsMax} settings by their paths, such as { 'http.timeoutMs': 500 }`);
  for (const [at, [path, value]] of entries.entries()) {
    const [other] = entries.slice(0, at).find(([one]) => areRelated(namesOf(one), namesOf(path))) ?? [];
    if (other !== undefined) throw invalidArgument(`the paths ${other} and ${path} overlap: give their values in one setting`);
    assertKeptAsJson(value, `the value for ${path}`);
  }
  return entries.map(([path, value]) => [textOf(namesOf(path)), value]);
}

/** Rejects with all missing permissions at once, so that one request to the administrator is enough. */
async function assertPermitted(
  client: Namespace,
  { names }: LayerAddress,
  { denied, options: { deadlineMs, signal } }: { readonly denied: readonly string[]; readonly options: RequestOptions },
): Promise<void> {
  const missing = denied.length === 0 ? [] : [`read permission for ${denied.join(', ')}`];
  const trialKey = trialKeyOf(names);
  try {
    // The store checks the permission for a branch that does not run.
    await client.txn().if(key(trialKey).version.lessThan(0)).then(del(trialKey)).commit({ deadlineMs, signal });
  } catch (error) {
    if (!isConclaveError(error, 'permission-denied')) throw error;
    missing.push(`read and write permission for ${prefixBelow('service', names)}`);
  }
  if (missing.length === 0) return;
  const message = `the user may not run a trial of ${names[1]}: grant ${missing.join(', and ')}`;
  throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied' });
}

/** Rejects a number of processes that looks like a share without its sign, because it would give the value to all at once. */
function assertNoLostPercent(stages: readonly Stage[], candidates: number): void {
  const suspects = stages.some(({ isShare }) => isShare) ? stages.slice(0, 1) : stages;
  const large = suspects.find(({ isShare, amount }) => !isShare && amount > candidates);
  if (large !== undefined)
    throw invalidArgument(
      `the stage ${large.text} is a number of processes, and only ${candidates} can take part: write a share with a percent sign, such as 25% or 100%`,
    );
}

function whyNobody([environment, service]: readonly string[], processes: readonly TrialProcess[]): string {
  const directly = 'or make the change without stages';
  if (processes.length === 0)
    return `no process of ${service} reports in the environment ${environment}, so none can try the value: check the names, start the service with the option report: true of config(), ${directly}`;
  if (processes.some(({ state }) => state === 'unsupported'))
    return `the processes of ${service} whose value would change take part in no trials: pass report: true to config(), ${directly}`;
  return `the value would change in no process of ${service}, because they have it already or a higher layer overrides it: ask why it has its value, ${directly}`;
}
