import type { HistoryOptions, SettingChanged, SettingsNames, SettingsProgress } from '@conclave/recipes/operations';
import type { ConclaveError } from '@conclave/sdk';
import { type Command, confirmOptions, dryRunOption, exitCodeOption, type Parameters, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { exitCodes, Failure, inCommandWords, meantBy, missingValue } from '../failure.ts';
import { textOfFile } from '../files.ts';
import { changeLine, changeTable, isTrialEnd, outcome } from '../output/change.ts';
import { line, type View } from '../output/layout.ts';
import {
  deletedWithin,
  directoryTable,
  explanation,
  issuesText,
  previewLines,
  progressTable,
  settingsTable,
  settingValue,
} from '../output/settings.ts';
import { shellWord } from '../output/text.ts';
import { closedParticipants, trialNotice } from '../output/trials.ts';
import { parseRevision } from '../values.ts';
import { historyOf, historyOptions, latestOf, readChange, undoChange } from './changes.ts';
import { exportSettings, type ImportInput, importSettings } from './config-files.ts';
import { checkDetails, type StageInput, Stages, stageOptions } from './stages.ts';
import { previewOf, readTrial, runTrial, type TrialInput, trialOptions, warnOfFailedTrial } from './trials.ts';

interface Layer {
  readonly service: string;
  readonly env?: string;
  readonly instance?: string;
}

interface Edit extends Layer, TrialInput {
  readonly path: string;
  readonly wait?: boolean;
}

const serviceArgument: Parameters = { '<service>': 'Name of a service, or a layer such as shared, environment/prod or service/prod/cart' };
const pathArguments: Parameters = { ...serviceArgument, '<path>': 'Path of the setting, such as http.timeoutMs' };
const environmentOption: Parameters = {
  '-e, --env <name>': 'Environment. Default: the only one where the service has reported or has settings, else "default"',
};
const layerOptions: Parameters = { ...environmentOption, '--instance <name>': 'Use the layer of one instance' };
const readOptions: Parameters = { ...layerOptions, '--reveal': 'Show secret values', ...watchOption };
const waitOption: Parameters = { '--wait': 'Wait up to 30 s for the processes, and fail unless all accept' };
const editOptions: Parameters = {
  ...layerOptions,
  ...waitOption,
  '--force': 'Write although the check fails or a name looks mistyped',
  '--if-revision <revision>': {
    help: 'Write only if the value was not changed after this revision, in this layer or another',
    parse: parseRevision,
  },
  ...trialOptions,
  ...reasonOption,
  ...dryRunOption,
};
const trialDetails = [
  'With --stages, a few processes with report: true try the change, and it is written only after the last stage. If a stage fails, or the command ends, they roll back to the old value.',
  checkDetails('the names in CONCLAVE_SERVICE and CONCLAVE_ENVIRONMENT'),
];

const show: Command<Layer & { reveal?: boolean }> = {
  name: 'show',
  summary: 'Show the settings of a service, each with the layer that wins',
  details: ['If a change is refused or waits, it shows the value in use, and the invalid setting that holds up all changes.'],
  examples: [['Which settings does cart have in production?', 'conclave config show cart --env prod']],
  arguments: serviceArgument,
  options: readOptions,
  complete: completeNames,
  async run(input, cli) {
    const { config } = await cli.operations();
    const target = await targetOf(input, cli);
    const { reveal } = input;
    await cli.list({
      read: () => config.get(target, { reveal, ...cli.request }),
      watch: () => config.watchOne(target, { reveal }),
      view: (settings) => [
        `Settings of ${target.subject}:`,
        settingsTable(settings),
        settings.trial && ['', trialNotice(settings.trial)],
        instanceHint('show', config.namesOf(target), settings.instanceSettings, cli),
      ],
    });
  },
};

const why: Command<Layer & { path: string; reveal?: boolean }> = {
  name: 'why',
  summary: 'Explain a value: the layers that set it, with who, when and why',
  examples: [['Why is this setting 500?', 'conclave config why cart http.timeoutMs']],
  arguments: pathArguments,
  options: readOptions,
  complete: completeNames,
  async run(input, cli) {
    const { config } = await cli.operations();
    const target = await targetOf(input, cli);
    const { path, reveal } = input;
    const last = await cli.list({
      read: () => config.why(target, path, { reveal, ...cli.request }),
      watch: () => config.watchWhy(target, path, { reveal }),
      view: (setting) => [
        explanation(setting),
        setting.trial && ['', trialNotice(setting.trial)],
        instanceHint('why', { ...config.namesOf(target), path }, setting.exceptions, cli),
      ],
    });
    if (cli.options.watch === true || last?.origins.length !== 0 || last.kept.length > 0 || last.trial !== undefined) return;
    cli.exitCode = exitCodes[last.problems.some(({ code }) => code === 'permission-denied') ? 'denied' : 'not-found'].code;
    const paths = (await config.get(target, cli.request)).settings.map((setting) => setting.path);
    const lastName = (one: string): string => one.slice(one.lastIndexOf('.') + 1);
    const name = paths.map(lastName).find((one) => one === lastName(path)) ?? meantBy(lastName(path), paths.map(lastName));
    const meant = paths.filter((one) => lastName(one) === name).slice(0, 5);
    if (meant.length > 0) cli.terminal.say(`Did you mean ${meant.map((one) => `"${one}"`).join(' or ')}?`);
  },
};

const get: typeof why = {
  ...why,
  name: 'get',
  summary: 'Another name of "conclave config why"',
  examples: [['Which value does this setting have?', 'conclave config get cart http.timeoutMs']],
};

const set: Command<Edit & { value?: string; file?: string }> = {
  name: 'set',
  summary: 'Change a setting, after checking it against the schema of the service',
  details: [
    'The schema decides whether 500 is a number or a text. Lists and objects are JSON. If the service has reported no schema, the change is written with a warning.',
    'A value replaces everything below its path, but deletes a secret there only with --force.',
    'Without a value, it is read from the standard input, or from a hidden prompt.',
    'While a process refuses a setting, this waits for the processes. If the change waits too, it stays in the store, and the exit code is 12. With --json, the output then has revision, isStored and progress. The same holds for unset, undo and import.',
    ...trialDetails,
  ],
  examples: [
    ['Change a setting, and see whether the fleet takes it', "conclave config set cart http.timeoutMs 800 --wait --reason 'slow backend'"],
    ['Try it on a few processes first', 'conclave config set cart http.timeoutMs 50 --stages 1,25%,100% --soak 2m --check ./error-rate.sh'],
    ['Only check it', 'conclave config set cart http.timeoutMs 800 --dry-run'],
    ['Set a secret, which is then never shown', 'conclave config set cart db.login --secret --file login.txt'],
  ],
  arguments: { ...pathArguments, '[value]': 'New value' },
  options: {
    '--file <file>': 'Read the value from a file',
    '--secret': 'Hide this value and later ones of the path, for good',
    ...editOptions,
  },
  complete: completeNames,
  async run(input, cli) {
    const stages = await Stages.of(input, cli);
    const given = await cli.readValue(input.value, input.file);
    const value = typeof given === 'string' ? given : textOfFile(given, input.file ?? 'the input').replace(/\n$/, '');
    if (value === '' && input.value === undefined) throw missingValue();
    await (stages === undefined ? edit(input, value, cli) : editInStages(input, { value, stages }, cli));
  },
};

const unset: Command<Edit> = {
  name: 'unset',
  summary: 'Remove a setting from a layer, so that a lower one wins',
  details: ['--stages and its options work as for "conclave config set".'],
  examples: [['Go back to the default', 'conclave config unset cart http.timeoutMs']],
  arguments: pathArguments,
  options: editOptions,
  complete: completeNames,
  async run(input, cli) {
    const stages = await Stages.of(input, cli);
    await (stages === undefined ? edit(input, undefined, cli) : editInStages(input, { value: undefined, stages }, cli));
  },
};

const promote: Command<Layer> = {
  name: 'promote',
  summary: 'Skip the remaining stages of a trial, and write its values for all processes',
  examples: [['The trial looks good, and I cannot wait', 'conclave config promote cart']],
  arguments: serviceArgument,
  options: { ...environmentOption, ...reasonOption, ...confirmOptions },
  complete: completeServices,
  async run(input, cli) {
    const { subject } = await targetOf(input, cli);
    const trial = await readTrial(subject, cli);
    const { id } = trial;
    const plan: View[] = [`This writes its values to ${subject}, for all processes.`];
    for (const { path, value, isRemoved } of trial.settings.filter(({ hidden }) => hidden === null)) {
      const preview = await previewOf({ subject, setting: [path, isRemoved ? undefined : JSON.stringify(value)], secret: false }, cli);
      plan.push(preview && previewLines(path, preview));
    }
    if (!(await cli.confirm('Promote it?', (shown) => [trialNotice(shown.trial), plan], { trial }))) return;
    const changed = await (await cli.operations()).trials.promote({ subject }, { id, ...cli.change });
    cli.show({ ...changed, id, subject }, `Promoted the trial ${id} of ${subject} (revision ${changed.revision}).`);
  },
};

const abort: Command<Layer> = {
  name: 'abort',
  summary: 'End a trial, so that its processes roll back to the old values',
  examples: [['End the trial that a pipeline runs', "conclave config abort cart --reason 'orders are slow'"]],
  arguments: serviceArgument,
  options: { ...environmentOption, ...reasonOption, ...dryRunOption },
  complete: completeServices,
  async run(input, cli) {
    const { subject } = await targetOf(input, cli);
    const trial = await readTrial(subject, cli);
    const { id } = trial;
    if (cli.isDryRun((shown) => [trialNotice(shown.trial), 'This aborts it.'], { trial })) return;
    const changed = await (await cli.operations()).trials.abort({ subject }, { id, ...cli.change });
    cli.show({ ...changed, id, subject }, `Aborted the trial ${id} of ${subject} (revision ${changed.revision}).`);
  },
};

const progress: Command<Layer & { revision?: string; wait?: boolean }> = {
  name: 'progress',
  summary: 'Show how many processes have taken a change, and why others refuse it',
  details: [
    'A process is counted unless it has report: false. One that refuses a setting also counts as refusing each later change, which waits.',
  ],
  examples: [['Has the fleet taken my change?', 'conclave config progress cart']],
  arguments: { ...serviceArgument, '[revision]': { help: 'Revision of a change. Default: the current settings', parse: parseRevision } },
  options: { ...layerOptions, ...waitOption, ...watchOption },
  complete: completeServices,
  async run(input, cli) {
    const { config } = await cli.operations();
    const target = await targetOf(input, cli);
    const { revision } = input;
    const heading = await progressHeading(target, revision, cli);
    await cli.list({
      read: () => (input.wait === true ? waitFor(target, revision, cli) : config.progress(target, { revision, ...cli.request })),
      watch: () => config.watchProgress(target, { revision }),
      view: (fleet) => [heading, progressTable(fleet)],
    });
  },
};

const history: Command<Layer & HistoryOptions> = {
  name: 'history',
  summary: 'List the changes of the settings of a service',
  examples: [['Who has changed the settings of cart?', 'conclave config history cart --since 1d']],
  arguments: serviceArgument,
  options: { ...layerOptions, ...historyOptions },
  complete: completeServices,
  async run(input, cli) {
    const { config } = await cli.operations();
    const target = await targetOf(input, cli);
    const bounds = historyOf(input);
    await cli.list({
      read: () => config.history(target, { ...bounds, ...cli.request }),
      watch: () => config.watchHistory(target, bounds),
      view: changeTable,
    });
  },
};

const undo: Command<Layer & { revision?: string }> = {
  name: 'undo',
  summary: 'Undo the latest change of the settings of a service, or an earlier one',
  details: [
    'An undo is a change too, so a second undo without a revision brings the value back.',
    'A pipeline imports twice, and prunes the second time. An undo reverts only one import, so name the revision of the other one next.',
  ],
  examples: [['Undo my change', 'conclave config undo cart']],
  arguments: {
    ...serviceArgument,
    '[revision]': { help: 'Revision from the history. Default: the latest change of the layer', parse: parseRevision },
  },
  options: { ...layerOptions, ...reasonOption, ...confirmOptions },
  complete: completeServices,
  async run(input, cli) {
    const ops = await cli.operations();
    const target = await targetOf(input, cli);
    const { revision } = input;
    const { subject } = target;

    const change =
      revision === undefined
        ? latestOf(await ops.changes.list({ kind: 'setting', subject, limit: 1, ...cli.request }))
        : await readChange(revision, cli);
    if (change === undefined) throw new Failure('not-found', `${subject} has no change to undo`);
    if (change.kind !== 'setting' || change.subject !== subject)
      throw new Failure(
        'usage',
        `revision ${revision} has changed ${change.subject}, not ${subject}`,
        `"conclave changes ${revision}" shows it, and "conclave changes undo ${revision}" undoes it.`,
      );
    await undoChange(change, cli);
  },
};

const importFile: Command<Layer & ImportInput & StageInput> = {
  name: 'import',
  summary: 'Write the settings of a YAML or JSON file to a layer, as one change',
  details: [
    'It checks the file against the schema of the service, shows the old and new values, and asks. "conclave config undo" takes the whole import back.',
    'With --wait, it checks the unchanged settings too, and takes back a change that all processes refuse, unless one refused a setting before. If no process reports, it warns and prunes nothing.',
    '--stages and its options work as for "conclave config set", for up to 50 settings that change.',
  ],
  examples: [
    ['Does the store differ from the file?', 'conclave config import cart cart.yaml --prune --dry-run --exit-code'],
    ['Make it match, in stages', "conclave config import cart cart.yaml --prune --stages 1,100% --yes --reason 'commit 1f3a'"],
  ],
  arguments: { ...serviceArgument, '<file>': 'File as the option file reads it, or - for the standard input' },
  options: {
    ...layerOptions,
    '--prune': 'Delete the settings that the file lacks, apart from secrets',
    '--overwrite': 'Also replace values whose last change was no import',
    '--allow-new': 'Accept names that the running schema lacks, for code that is deployed next',
    ...waitOption,
    '--force': 'Write although the check fails or a name looks mistyped',
    ...stageOptions('Try it first on rising numbers or shares of the processes, such as 1,25%,100%'),
    ...reasonOption,
    ...confirmOptions,
    ...exitCodeOption,
  },
  complete: completeServices,
  async run(input, cli) {
    if (input.exitCode === true && cli.options.dryRun !== true) throw new Failure('usage', '--exit-code needs --dry-run');
    const stages = await Stages.of(input, cli);
    await importSettings({ ...(await targetOf(input, cli, true)), stages }, input, cli);
  },
};

const exportFile: Command<Layer & { output?: string }> = {
  name: 'export',
  summary: 'Print the settings of one layer as YAML or JSON, without secrets',
  details: ['It prints YAML, or JSON with --json. A file gets JSON if its name ends in .json.'],
  examples: [['Put the settings into git', 'conclave config export cart --output cart.yaml']],
  arguments: serviceArgument,
  options: { ...layerOptions, '-o, --output <file>': 'Write this file, whole or not at all', ...confirmOptions },
  complete: completeServices,
  async run(input, cli) {
    await exportSettings((await targetOf(input, cli)).subject, input.output, cli);
  },
};

export const config: Command<Partial<Layer> & { reveal?: boolean }> = {
  name: 'config',
  summary: 'Show settings and why they have their value; change them, and follow the change through the fleet',
  details: ['Later layers win: defaults, file, shared, environment, service, instance, secret-file, env.'],
  examples: [
    ['Which services have settings?', 'conclave config'],
    ['Why is this setting 500?', 'conclave config why cart http.timeoutMs'],
    ['Change it', 'conclave config set cart http.timeoutMs 800'],
    ['Has the fleet taken my change?', 'conclave config progress cart'],
    ['Undo it', 'conclave config undo cart'],
  ],
  arguments: { '[service]': 'Show the settings of this service, as "show" does' },
  options: readOptions,
  changeKind: 'setting',
  verbs: [show, why, get, set, unset, promote, abort, progress, history, undo, importFile, exportFile],
  async run(input, cli) {
    if (input.service !== undefined) return await show.run?.({ ...input, service: input.service }, cli);
    if (input.env !== undefined || input.instance !== undefined)
      throw new Failure('usage', '--env and --instance need the name of a service');
    const ops = await cli.operations();
    await cli.list({ read: () => ops.config.list(cli.request), watch: () => ops.config.watch(), view: directoryTable });
  },
};

/** Layer under the name that the list of changes gives it. */
interface Target {
  readonly subject: string;
}

/** Finds the layer. Only a change may name a service that the store does not know. */
async function targetOf({ service, env, instance }: Layer, cli: Context, isChange = false): Promise<Target> {
  if (/^(shared$|(environment|service|instance)\/)/.test(service) && env === undefined && instance === undefined)
    return { subject: service };
  if ([service, env, instance].includes('')) throw new Failure('usage', 'the name of a service, an environment or an instance is empty');
  const { config } = await cli.operations();
  const { services, problems } = await config.list(cli.request);
  const named = services.filter((one) => one.service === service || `${one.environment}/${one.service}` === service);
  // Settings alone do not show that anybody reads an environment.
  const reported = named.filter(({ hasSchema, processes }) => hasSchema || processes > 0);
  const likely = reported.length > 0 ? reported : named;
  const isRunning = named.some(({ processes }) => processes > 0);
  const byDefault =
    likely.length === 1
      ? likely[0]
      : likely.find(({ environment, processes }) => environment === 'default' && (processes > 0 || !isRunning));
  const found = env === undefined ? byDefault : named.find((one) => one.environment === env);
  if (found === undefined && env === undefined && named.length > 1)
    throw new Failure('usage', `"${service}" exists in ${named.map(({ environment }) => environment).join(', ')}: name one with --env`);
  const environment = found?.environment ?? env ?? 'default';
  const target = { subject: config.namesOf({ environment, service: found?.service ?? service, instance }).subject };
  if (found !== undefined || isChange || problems.some(({ code }) => code === 'permission-denied')) return target;
  // Rejects with a suggestion if the name resembles another.
  await config.get(target, cli.request);
  throw new Failure(
    'not-found',
    `the store has neither settings nor a report of "${service}" in the environment ${environment}`,
    `"conclave config" lists the services. "conclave config show ${shellWord(config.namesOf({ layer: 'environment', environment }).subject)}" shows the layers that all of them get.`,
  );
}

/** Returns the command that gives the same answer for the first of some instances. */
function instanceHint(
  verb: string,
  { layer, environment: env = '', service = '', path }: SettingsNames & { readonly path?: string },
  others: readonly { readonly instance: string | null }[],
  cli: Context,
): View {
  const instance = others.find((one) => one.instance !== null)?.instance;
  if (layer !== 'service' || !instance) return undefined;
  const words = [service, ...(path === undefined ? [] : [path]), ...(env === 'default' ? [] : ['--env', env]), '--instance', instance];
  return cli.withConnection(`To see one instance: conclave config ${verb} ${words.map(shellWord).join(' ')}`);
}

/** Returns the heading of a progress report, which names the change. A watch without a revision names none: later changes count too. */
async function progressHeading(target: Target, revision: string | undefined, cli: Context): Promise<View> {
  const current = `Progress of the current settings of ${target.subject}.`;
  if (cli.options.json === true || (revision === undefined && cli.options.watch === true)) return current;
  const before = revision === undefined ? undefined : BigInt(revision) + 1n;
  // Ignores a failure to read the history. The report works without it, and itself fails for an invalid target.
  const found = await (await cli.operations()).config.history(target, { before, limit: 20, ...cli.request }).catch(() => undefined);
  const change = await cli.forPeople(found?.changes.find((one) => !isTrialEnd(one)));
  if (revision === undefined) return [current, change && line('The latest is ', changeLine(change))];
  return line('Progress of ', change?.revision === revision ? changeLine(change) : `change ${revision}.`);
}

/** Sets a value, or removes the setting for undefined. */
async function edit(input: Edit, value: string | undefined, cli: Context): Promise<void> {
  const { config } = await cli.operations();
  const target = await targetOf(input, cli, true);
  const { path, force, ifRevision, secret } = input;
  const { subject } = target;
  if (cli.options.dryRun === true) return await showDryRun(input, { target, value }, cli);
  const preview = await previewOf({ subject, setting: [path, value], secret }, cli);
  const options = { force, ifRevision, ...cli.change };
  const deleted = preview && deletedWithin(path, preview);
  const writing =
    value === undefined ? config.unset(target, path, options) : config.set(target, path, value, { ...options, secret, isText: true });
  const changed = await writing.catch((error: ConclaveError) => {
    if (error.code === 'not-accepted' && deleted) cli.terminal.say(`It has deleted ${deleted}.`);
    throw error;
  });
  const done =
    value === undefined
      ? outcome(changed, `Removed ${path} from ${subject}`, `${subject} does not set ${path}`)
      : outcome(changed, `Set ${path} in ${subject}`, `${path} has this value already`);
  if (cli.options.json !== true) cli.terminal.print([done, Boolean(deleted) && `It has deleted ${deleted}.`]);
  if (preview !== undefined) warnOfFailedTrial(preview, cli);
  await tellEffect(changed, { target, path, isSet: value !== undefined }, cli);
  const fleet = input.wait === true ? await waitFor(target, changed.revision, cli) : undefined;
  cli.show({ ...changed, subject, progress: fleet }, (shown) => shown.progress && progressTable(shown.progress));
  if (fleet === undefined && changed.isChecked && cli.options.json !== true)
    cli.terminal.say(cli.withConnection(`To see who has taken it: conclave config progress ${shellWord(subject)} ${changed.revision}`));
  if (fleet?.isComplete === false && changed.revision !== '0')
    cli.terminal.say(cli.withConnection(`The change stays. To take it back: conclave changes undo ${changed.revision}`));
}

async function showDryRun(input: Edit, { target, value }: { target: Target; value: string | undefined }, cli: Context): Promise<void> {
  const { config } = await cli.operations();
  const { path, force, ifRevision, secret } = input;
  const check = await config.check(target, path, value, { isText: value !== undefined, ifRevision, secret, ...cli.request });
  if (!check.isValid && force !== true) throw new Failure('usage', `the change would be refused: ${issuesText(check.issues)}`);
  const verdict = !check.isValid
    ? `The check fails: ${issuesText(check.issues)}.`
    : check.isChecked
      ? 'The schema accepts it.'
      : `It cannot be checked: ${check.whyUnchecked}.`;
  const shown = await cli.forPeople(check);
  // `why` rejects a new path that looks like a typo. The preview then shows no current value.
  const now = await cli.forPeople(await config.why(target, path, cli.request).catch(() => undefined));
  // Looks for another source only for a scalar or an array. An object may be merged from several.
  const isWhole = now?.hidden === null && (typeof now.value !== 'object' || Array.isArray(now.value));
  const other = secret === true || !isWhole ? undefined : now?.origins.find(({ key }) => !check.edits.some((one) => one.key === key));
  warnOfFailedTrial(shown, cli);
  const plan = [
    value === undefined ? `This removes ${path} from ${target.subject}.` : `This sets ${path} in ${target.subject}.`,
    previewLines(path, shown),
    other &&
      line(
        other.layer === 'schema' ? "The schema's default is " : `The layer ${other.layer} has `,
        settingValue(other),
        other === now?.origins[0] && now.kept.length === 0 ? ', which applies now.' : '.',
      ),
    now?.trial && `It ends the trial ${now.trial.id}.`,
    verdict,
  ];
  cli.isDryRun(plan, check);
}

/** Makes the same change as a trial. */
async function editInStages(input: Edit, { value, stages }: { value: string | undefined; stages: Stages }, cli: Context): Promise<void> {
  // Only a service that the store knows can have a trial.
  const target = await targetOf(input, cli);
  const end = await runTrial({ ...target, setting: [input.path, value], stages }, input, cli);
  if (end === undefined) return;
  const { id, subject, revision } = end;
  if (cli.options.json !== true)
    cli.terminal.print(
      line(`The trial ${id} has completed, and its change is written to ${subject} (revision ${revision})`, closedParticipants(end), '.'),
    );
  const fleet = input.wait === true ? await waitFor(target, revision, cli) : undefined;
  cli.show({ ...end, progress: fleet }, (shown) => shown.progress && progressTable(shown.progress));
}

/** Says which value now applies, and warns if the change was not checked or a higher layer hides it. */
async function tellEffect(
  changed: SettingChanged,
  { target, path, isSet }: { target: Target; path: string; isSet: boolean },
  cli: Context,
): Promise<void> {
  if (changed.revision === '0') return;
  const { terminal } = cli;
  if (changed.whyUnchecked !== null)
    terminal.warn(`the change was not checked: ${inCommandWords(changed.whyUnchecked, { options: ['force'] })}`);
  // The change is made, so a failure to look again must not fail the command.
  const now = await (await cli.operations()).config.why(target, path, cli.request).catch(() => undefined);
  const [winner] = now?.origins ?? [];
  if (now === undefined || winner === undefined) return;
  if (cli.options.json !== true) terminal.print(line('The layers now give ', settingValue(now), `, from ${winner.layer}.`));
  const isHidden = isSet && (winner.revision !== changed.revision || now.exceptions.length > 0);
  if (isHidden)
    terminal.warn(
      cli.withConnection(
        `a higher layer wins in some or all processes: see conclave config why ${shellWord(target.subject)} ${shellWord(path)}`,
      ),
    );
}

async function waitFor(target: Target, revision: string | undefined, cli: Context): Promise<SettingsProgress> {
  const { config } = await cli.operations();
  const first = await config.progress(target, { revision, ...cli.request });
  if (first.lagging > 0) cli.terminal.say('Waiting for the processes.');
  const last = first.lagging > 0 || first.total === 0 ? await config.wait(target, { revision, ...cli.request }) : first;
  if (!last.isComplete) cli.exitCode = exitCodes.unfinished.code;
  return last;
}

async function completeServices(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).config.list(cli.request)).services.map(({ service }) => service);
}

async function completeNames(typed: readonly string[], cli: Context): Promise<string[]> {
  const [service, path] = typed;
  if (service === undefined || path !== undefined) return await completeServices(typed, cli);
  return (await (await cli.operations()).config.get(await targetOf({ service }, cli), cli.request)).settings.map((setting) => setting.path);
}
