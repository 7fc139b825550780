import type { FlagDefinition, PlainFlag } from '@conclave/recipes';
import type { FlagFilter, FlagInfo, FlagList, HistoryOptions } from '@conclave/recipes/operations';
import { type Command, confirmOptions, dryRunOption, exitCodeOption, type Parameters, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure, failureOf, meantBy, notFound } from '../failure.ts';
import { isStandardOutput, writeWhole } from '../files.ts';
import { changeTable, outcome } from '../output/change.ts';
import { differenceLines, evaluations, flagDetails, isRemoved, killEffect, overview, summaryLine } from '../output/flags.ts';
import { details, type View } from '../output/layout.ts';
import { brief, count, jsonText, shellWord } from '../output/text.ts';
import { parseJson, parseRevision } from '../values.ts';
import { historyOf, historyOptions, latestOf, readChange, undoChange } from './changes.ts';
import { type FlagImportInput, importFlags } from './flag-import.ts';
import {
  type Attribute,
  contextOf,
  type Definition,
  definitionOf,
  definitionOptions,
  parseAttribute,
  parsePercent,
  parsePlainFlag,
} from './flag-input.ts';
import { checkDetails, type StageInput, Stages, stageOptions } from './stages.ts';
import { warnIfTurnedOn } from './turned-on.ts';

interface Named {
  readonly project: string;
  readonly flag: string;
}

const projectArgument: Parameters = { '<project>': 'Name of the project' };
const named = { arguments: { ...projectArgument, '<flag>': 'Name of the flag' }, complete: completeNames };

const list: Command<{ project?: string }> = {
  name: 'list',
  summary: 'List the flags of one project or of all',
  examples: [['Which flags does the shop have?', 'conclave flags list shop']],
  arguments: { '[project]': 'List only this project' },
  options: watchOption,
  complete: completeProjects,
  async run({ project }, cli) {
    const ops = await cli.operations();
    await cli.list({ read: () => readFlags({ project }, cli), watch: () => ops.flags.watch({ project }), view: overview });
  },
};

const show: Command<Named> = {
  name: 'show',
  summary: 'Show the state of a flag, who gets it, and its rule',
  examples: [['Show a flag', 'conclave flags show shop new-checkout']],
  ...named,
  options: watchOption,
  async run({ project, flag }, cli) {
    const ops = await cli.operations();
    await cli.list({
      read: () => readFlags({ project, flag }, cli),
      watch: () => ops.flags.watch({ project }),
      select: only(flag),
      view: (found) => (found.flags[0] === undefined ? 'There is no such flag.' : flagDetails(found.flags[0], found)),
    });
  },
};

const evaluate: Command<{ project: string; flag?: string; for?: string; with?: readonly Attribute[]; context?: unknown }> = {
  name: 'eval',
  summary: 'Show what a user gets',
  details: [
    'It names the attributes that a rule reads and that were not given. Pass them with --with.',
    'A value of --with is a number or a boolean if it looks like one. Put double quotes around it to make it a text.',
  ],
  examples: [
    ['Who gets this flag now?', 'conclave flags eval shop new-checkout --for ada --with country=de'],
    ['What does this user get, of all flags?', 'conclave flags eval shop --for ada'],
  ],
  arguments: { ...projectArgument, '[flag]': 'Evaluate only this flag' },
  options: {
    '--for <id>': 'Targeting key, such as the id of a user',
    '--with <attribute=value>': { help: 'Further attribute', parse: parseAttribute, isRepeatable: true },
    '--context <json>': { help: 'Attributes as a JSON object', parse: parseJson },
    ...watchOption,
  },
  complete: completeNames,
  async run({ project, flag, for: targetingKey, with: attributes = [], context: given = {} }, cli) {
    if (cli.options.user !== undefined && targetingKey === undefined)
      cli.terminal.warn('--user is the login for the store: --for names the user of the flag');
    const context = contextOf(given, targetingKey, attributes);
    const ops = await cli.operations();
    await cli.list({
      read: () => readFlags({ project, flag, context }, cli),
      watch: () => ops.flags.watch({ project, context }),
      select: only(flag),
      view: (found) => evaluations(found, context),
    });
  },
};

const create: Command<Named & Definition & { description?: string }> = {
  name: 'create',
  summary: 'Create a flag, which is off for everyone unless options say otherwise',
  examples: [
    [
      'Create a flag for two people and a tenth of Germany',
      'conclave flags create shop dark-mode --users ada,bob --when country=de --percent 10',
    ],
  ],
  arguments: named.arguments,
  options: { '--description <text>': 'Purpose of the flag', ...definitionOptions, ...dryRunOption },
  complete: completeProjects,
  async run(input, cli) {
    const { project, flag, description } = input;
    const given = await definitionOf(input, cli);
    const definition = description ? { ...given, description } : given;
    const ops = await cli.operations();
    const { flags, revision } = await ops.flags.list({ project, ...cli.request });
    const listed = flags.find(({ name }) => name === flag);
    if (listed !== undefined && !isRemoved(listed))
      throw new Failure('conflict', `${project} has the flag "${flag}" already`, '"conclave flags set" replaces it.');
    if (listed !== undefined) warnIfKilled(listed, 'rule', cli);
    if (cli.options.dryRun === true) {
      const plan = `This creates ${flag} in ${project}: ${await definitionText(flag, definition, cli)}`;
      return void cli.isDryRun([plan, await differenceOf(input, definition, cli)], { definition });
    }
    const changed = await ops.flags.set(project, flag, definition, { ifRevision: revision, ...cli.change });
    cli.show(changed, `Created ${flag} in ${flags.length === 0 ? 'the new project ' : ''}${project} (revision ${changed.revision}).`);
  },
};

const set: Command<Named & Definition & { value?: PlainFlag }> = {
  name: 'set',
  summary: 'Give a flag one value for everyone, or replace its whole rule',
  details: [
    'A value works as in a file of flags: it creates a missing flag, and revives no killed one. The command refuses a value of another type, and asks before it drops targeting, or replaces a disabled or invalid flag.',
    `A value is a number or a boolean if it looks like one. Put double quotes around it to make it a text, as in '"1.10"'.`,
  ],
  examples: [
    ['Give a flag to all of two countries', 'conclave flags set shop new-checkout --when country=de,at'],
    ['Give everyone the same value', 'conclave flags set shop page-size 30'],
  ],
  arguments: {
    ...named.arguments,
    '[value]': { help: 'Boolean, number or text, in place of the options for a rule', parse: parsePlainFlag },
  },
  options: { ...definitionOptions, ...confirmOptions },
  complete: completeNames,
  async run(input, cli) {
    const { project, flag, value } = input;
    if (value !== undefined) return await setValue(input, value, cli);
    const definition = await definitionOf(input, cli);
    const found = await readFlags({ project, flag }, cli);
    const old = found.flags[0] as FlagInfo;
    const plan = [
      `This replaces ${flag} in ${project}.`,
      details([
        ['  Before', await definitionText(flag, old.definition, cli)],
        ['  After', await definitionText(flag, definition, cli)],
      ]),
      await differenceOf(input, old.description ? { description: old.description, ...definition } : definition, cli),
    ];
    warnIfKilled(old, 'rule', cli);
    await warnIfTurnedOn(project, { flags: [{ name: flag, value: definition }] }, cli);
    if (!(await cli.confirm('Replace it?', plan, { flag: old, definition }))) return;
    const changed = await (await cli.operations()).flags.set(project, flag, definition, {
      ifRevision: found.revision,
      ifKilled: old.state === 'killed',
      ...cli.change,
    });
    cli.show(changed, `Replaced ${flag} in ${project} (revision ${changed.revision}).`);
  },
};

const rollout: Command<Named & StageInput & { percent?: number }> = {
  name: 'rollout',
  summary: 'Change the percentage of a flag, at once or in stages',
  details: [
    'Raising it keeps those who had the flag. The users and conditions of the flag stay.',
    'With --stages, a failed check restores the flag, and any other change of the flag ends the command. If the command is interrupted, the flag stays. Stages below its percentage are skipped, so the same line goes on from there.',
    checkDetails('the names in CONCLAVE_PROJECT and CONCLAVE_FLAG'),
  ],
  examples: [
    ['Give a flag to a quarter', 'conclave flags rollout shop new-checkout 25'],
    [
      'Raise it while few requests fail',
      'conclave flags rollout shop new-checkout --stages 1%,10%,50%,100% --soak 10m --check ./error-rate.sh',
    ],
  ],
  arguments: { ...named.arguments, '[percent]': { help: 'From 0 to 100, with up to two decimals', parse: parsePercent } },
  options: {
    ...stageOptions('Rising percentages to go through in place of one, such as 1%,10%,50%,100%'),
    ...reasonOption,
    ...dryRunOption,
  },
  complete: completeNames,
  async run(input, cli) {
    const { project, flag, percent } = input;
    if (percent !== undefined && input.stages !== undefined) throw new Failure('usage', 'pass a percentage or --stages, not both');
    const stages = await Stages.of(input, cli);
    if (stages !== undefined) return await rollOutInStages(input, stages, cli);
    if (percent === undefined) throw new Failure('usage', 'the percentage is missing: pass one such as 25, or --stages 1%,10%,100%');
    const old = await readFlag(input, cli);
    const step = `${flag} in ${project}${old.percent === null ? '' : ` from ${old.percent}%`} to ${percent}%`;
    warnIfKilled(old, 'percentage', cli);
    if (cli.isDryRun([`This changes ${step}.`, await audienceLine(old, cli)], { flag: old, percent })) return;
    const changed = await (await cli.operations()).flags.setPercent(project, flag, percent, { ifRevision: old.revision, ...cli.change });
    cli.show(changed, `Changed ${step} (revision ${changed.revision}).`);
  },
};

const describe: Command<Named & { text: string }> = {
  name: 'describe',
  summary: 'Change the description of a flag',
  examples: [['Say what a flag is for', "conclave flags describe shop new-checkout 'Checkout on one page'"]],
  arguments: { ...named.arguments, '<text>': 'Purpose of the flag. An empty text removes the description' },
  options: { ...reasonOption, ...dryRunOption },
  complete: completeNames,
  async run(input, cli) {
    const { project, flag, text } = input;
    const old = await readFlag(input, cli);
    const plan = (shown: { flag: FlagInfo; description: string }): View => [
      `This changes the description of ${flag} in ${project}.`,
      details([
        ['  Before', shown.flag.description],
        ['  After', shown.description || null],
      ]),
    ];
    if (cli.isDryRun(plan, { flag: old, description: text })) return;
    const changed = await (await cli.operations()).flags.setDescription(project, flag, text, { ifRevision: old.revision, ...cli.change });
    cli.show(changed, outcome(changed, `Changed the description of ${flag} in ${project}`, `${flag} has this description already`));
  },
};

const kill: Command<Named> = {
  name: 'kill',
  summary: 'Turn a flag off for everyone, at once',
  details: [
    'A boolean flag is then false, whatever its default. Callers of other types get the default in their code.',
    'The rule stays, and "conclave flags revive" brings it back.',
  ],
  examples: [['Kill this flag', "conclave flags kill shop new-checkout --reason 'payments fail'"]],
  ...named,
  options: { ...reasonOption, ...dryRunOption },
  async run(input, cli) {
    const { project, flag } = input;
    const old = (await readFlags({ project, flag, skipsReports: true }, cli)).flags[0] as FlagInfo;
    const isKilled = old.state === 'killed';
    const effect = `Until it is revived, ${killEffect(old)}.`;
    const plan = isKilled
      ? `${flag} is killed already. ${effect}`
      : [`This kills ${flag} in ${project}. ${effect}`, await audienceLine(old, cli)];
    if (!cli.isDryRun(plan)) {
      const changed = isKilled ? { revision: '0' } : await (await cli.operations()).flags.kill(project, flag, cli.change);
      cli.show(changed, [outcome(changed, `Killed ${flag} in ${project}`, `${flag} is killed already`), effect]);
    }
  },
};

const revive: Command<Named> = {
  name: 'revive',
  summary: 'End the kill of a flag, so that its rule applies again',
  examples: [['Revive this flag', 'conclave flags revive shop new-checkout']],
  ...named,
  options: { ...reasonOption, ...dryRunOption },
  async run(input, cli) {
    const { project, flag } = input;
    const old = await readFlag(input, cli);
    const isKilled = old.state === 'killed';
    const effects = await warnIfTurnedOn(project, { revive: flag }, cli);
    if (cli.isDryRun(isKilled ? [`This revives ${flag} in ${project}.`, await audienceLine(old, cli)] : `${flag} is not killed.`)) return;
    const changed = isKilled ? await (await cli.operations()).flags.revive(project, flag, cli.change) : { revision: '0' };
    cli.show(changed, [outcome(changed, `Revived ${flag} in ${project}`, `${flag} is not killed`), effects]);
  },
};

const remove: Command<Named> = {
  name: 'remove',
  summary: 'Delete a flag',
  examples: [['Delete a flag that no code reads any more', 'conclave flags remove shop old-banner']],
  ...named,
  options: { ...reasonOption, ...confirmOptions },
  async run(input, cli) {
    const { project, flag } = input;
    const old = await readFlag(input, cli);
    const plan = [
      `This deletes ${flag} from ${project}. ${old.state === 'killed' ? 'It stays killed' : 'Its callers get their default values'}.`,
      await audienceLine(old, cli),
    ];
    await warnIfTurnedOn(project, { flags: [{ name: flag, value: null }] }, cli);
    if (!(await cli.confirm('Delete it?', plan, { flag: old }))) return;
    const changed = await (await cli.operations()).flags.remove(project, flag, {
      ifRevision: old.revision,
      ifKilled: old.state === 'killed',
      ...cli.change,
    });
    cli.show(changed, `Removed ${flag} from ${project} (revision ${changed.revision}).`);
  },
};

const history: Command<{ project: string; flag?: string } & HistoryOptions> = {
  name: 'history',
  summary: 'List the changes of a project or a flag',
  examples: [['Who has changed this flag?', 'conclave flags history shop new-checkout']],
  arguments: { ...projectArgument, '[flag]': 'List only this flag' },
  options: historyOptions,
  complete: completeNames,
  async run(input, cli) {
    const { flags } = await cli.operations();
    const filter = { ...historyOf(input), name: input.flag };
    await cli.list({
      async read() {
        const found = await flags.history(input.project, { ...filter, ...cli.request });
        // A removed flag has a history, so only a name without one can be a mistake.
        if (found.changes.length === 0) await readFlags(input, cli);
        return found;
      },
      watch: () => flags.watchHistory(input.project, filter),
      view: changeTable,
    });
  },
};

const undo: Command<{ project: string; flag?: string; revision?: string }> = {
  name: 'undo',
  summary: 'Undo the latest change of a project or a flag, or an earlier one',
  details: ['An undo is a change too, so a second undo without a revision brings the change back.'],
  examples: [['Undo the latest change of a flag', 'conclave flags undo shop new-checkout']],
  arguments: { ...projectArgument, '[flag]': 'Take the latest change of this flag' },
  options: { '--revision <revision>': { help: 'Revision from the history', parse: parseRevision }, ...reasonOption, ...confirmOptions },
  complete: completeNames,
  async run(input, cli) {
    const { project, flag, revision } = input;
    const { flags } = await cli.operations();
    const change =
      revision === undefined
        ? latestOf(await flags.history(project, { name: flag, limit: 1, ...cli.request }))
        : await readChange(revision, cli);
    if (change === undefined) {
      if (/^\d+$/.test(flag ?? '')) throw new Failure('usage', `${project} has no flag "${flag}": did you mean --revision ${flag}?`);
      await readFlags(input, cli);
      throw new Failure('not-found', `${flag ?? project} has no change to undo`);
    }
    if (change.kind !== 'flag' || change.subject !== project || !change.edits.some(({ name }) => name === (flag ?? name)))
      throw new Failure('usage', `revision ${revision} has not changed ${flag ?? project}`, `"conclave changes ${revision}" shows it.`);
    await undoChange(change, cli);
  },
};

const importFile: Command<FlagImportInput> = {
  name: 'import',
  summary: 'Write the flags of a file of flagd, in one transaction',
  details: [
    'It asks if a flag is changed, killed or removed, and stops if that would replace a change that no import has made. If one flag is invalid, nothing is written. "conclave flags undo" takes the whole import back.',
    'In place of a definition, a flag may have a boolean, a number or a text, or "rollout" with the options of that function. For a description, write { value, description }.',
    'With --wait, every flag must have a type that an application declares, or be in the list "undeclared" of the file. If nobody declares anything, it warns and prunes nothing.',
  ],
  examples: [['See what an import would change', 'conclave flags import shop flags.json --dry-run']],
  arguments: { ...projectArgument, '<file>': 'JSON or YAML, or - for the standard input' },
  options: {
    '--prune': 'Also remove the flags that the file lacks',
    '--wait': 'Check the file against the flags that applications declare',
    '--allow-new': 'With --wait, accept names that nobody declares, for code that is deployed next',
    '--overwrite': 'Also replace flags whose last change was no import',
    '--force': 'Write although the check of --wait fails, or a flag to prune seems to have lost its indentation',
    '--protect-manual': 'Write nothing if the journal cannot record the import. Implied by --wait',
    ...exitCodeOption,
    ...reasonOption,
    ...confirmOptions,
  },
  complete: completeProjects,
  run: importFlags,
};

const exportFile: Command<{ project: string; output?: string; short?: boolean }> = {
  name: 'export',
  summary: 'Print the flags of a project as a file of flagd',
  details: ['With --short, a file gets YAML if its name ends in .yaml or .yml. A killed flag always has its full definition.'],
  examples: [
    ['Save the flags', 'conclave flags export shop --output flags.json'],
    ['Put them into git', 'conclave flags export shop --short --output flags.yaml'],
  ],
  arguments: projectArgument,
  options: {
    '-o, --output <file>': 'Write this file, whole or not at all',
    '--short': 'Write a plain value or a rollout for each flag where that fits',
    ...confirmOptions,
  },
  complete: completeProjects,
  async run({ project, output, short }, cli) {
    const ops = await cli.operations();
    const shortForm = short === true ? await ops.flags.exportShort(project, cli.request) : undefined;
    const { file, problems, revision } = shortForm ?? (await ops.flags.export(project, cli.request));
    for (const { name, state, definition } of (await ops.flags.list({ project, ...cli.request })).flags)
      if (state === 'killed' && definition !== null)
        cli.terminal.warn(`${name} is killed, so the file disables it: an import of the file kills it again`);
    const flags = Object.keys(file.flags).length;
    if (output === undefined || isStandardOutput(output)) {
      if (cli.isDryRun(`This prints ${count(flags, 'flag')}.`, { flags })) return;
      cli.terminal.printJson(file);
      for (const { key, message } of await cli.forPeople(problems)) cli.terminal.warn(`${key}: ${message}`);
    } else if (await cli.mayWrite(output)) {
      await writeWhole(output, [shortForm !== undefined && /\.ya?ml$/i.test(output) ? shortForm.yaml : `${jsonText(file, 2)}\n`]);
      cli.show({ file: output, flags, revision, problems }, `Wrote ${count(flags, 'flag')} to ${output}.`);
    }
  },
};

const onHint = '"conclave flags set <project> <flag> true" gives a flag to everyone, and "conclave flags revive" ends a kill';
const offHint = '"conclave flags kill <project> <flag>" turns a flag off, and keeps its rule';

export const flags: Command<{ project?: string }> = {
  ...list,
  name: 'flags',
  summary: 'Show feature flags and who gets them; kill them and roll them out',
  examples: [
    ['Which flags are there?', 'conclave flags'],
    ['Kill this flag', 'conclave flags kill shop new-checkout'],
    ['Who gets it now?', 'conclave flags eval shop new-checkout --for ada'],
    ['Give it to a quarter', 'conclave flags rollout shop new-checkout 25'],
  ],
  changeKind: 'flag',
  verbHints: new Map([
    ['enable', onHint],
    ['on', onHint],
    ['disable', offHint],
    ['off', offHint],
  ]),
  verbs: [list, show, evaluate, kill, revive, rollout, create, set, describe, remove, history, undo, importFile, exportFile],
};

async function setValue(input: Named & Definition, value: PlainFlag, cli: Context): Promise<void> {
  const { project, flag, file, percent, users, when, splitBy } = input;
  if ((file ?? percent ?? users ?? when ?? splitBy) !== undefined)
    throw new Failure('usage', 'a value is for everyone: pass it, or the options for a rule, not both');
  const { flags } = await cli.operations();
  const all = await flags.list({ project, ...cli.request });
  const listed = all.flags.find(({ name }) => name === flag);
  const old = listed !== undefined && isRemoved(listed) ? undefined : listed;
  if (old === undefined) assertPermitted(all);
  const preview = await flags.import(project, { flags: { [flag]: value } }, { preview: true, ...cli.request }).catch((error: unknown) => {
    if (old !== undefined && (error as { code?: string }).code === 'invalid-value') assertSameType(old, value);
    throw error;
  });
  const [difference] = preview.differences;
  const shown = brief(JSON.stringify((await cli.forPeople({ name: flag, definition: null, value })).value));
  const data = { flag: old ?? null, definition: difference?.value ?? old?.definition };
  if (listed !== undefined) warnIfKilled(listed, 'value', cli);
  if (difference === undefined) {
    const same = `${flag} in ${project} is ${shown} already.`;
    if (!cli.isDryRun(same, data)) cli.show({ revision: '0' }, same);
  } else {
    const hidden = await cli.forPeople(difference);
    const step = `${flag} in ${all.flags.length === 0 ? 'the new project ' : ''}${project} with ${shown} for everyone`;
    const risk = old && riskOfValue(old);
    const plan = [`This ${old ? 'replaces' : 'creates'} ${step}.`, risk, differenceLines([hidden])];
    if (risk === undefined ? cli.isDryRun(plan, data) : !(await cli.confirm('Replace it?', plan, data))) return;
    // The type and the rules were checked at this revision, so a later change or kill of the flag must stop the write.
    const changed = await flags.set(project, flag, value, {
      ifRevision: all.revision,
      ifKilled: listed?.state === 'killed',
      ...cli.change,
    });
    cli.show(changed, [`${old ? 'Replaced' : 'Created'} ${step} (revision ${changed.revision}).`, old && summaryLine(hidden)]);
  }
  if (listed === undefined) warnIfSimilar(flag, all, cli);
}

function warnIfSimilar(flag: string, { flags }: FlagList, cli: Context): void {
  const names = flags.map(({ name }) => name);
  const similar = meantBy(flag, names);
  if (similar !== undefined) cli.terminal.warn(`the flag ${flag} is new, and ${similar} exists: check the name`);
}

/** Words the refusal of another type for the command line. */
function assertSameType({ name, definition }: FlagInfo, value: PlainFlag): void {
  const [stored = value] = Object.values(definition?.variants ?? {});
  if (typeof stored === typeof value) return;
  const remedies: Readonly<Record<string, string>> = {
    boolean: 'pass true or false',
    number: 'pass a number',
    string: `put double quotes inside those of the shell, as in '"30"'`,
  };
  throw new Failure(
    'usage',
    `${name} has the type ${typeof stored}, and the value has the type ${typeof value}: ${remedies[typeof stored] ?? 'pass a definition with --file'}`,
    'To change the type, pass a whole definition with --file.',
  );
}

/** Returns the reason to ask before a plain value replaces a flag, if there is one. */
function riskOfValue({ definition }: FlagInfo): string | undefined {
  if (definition === null) return 'The flag is invalid, and any targeting in it is dropped.';
  if (JSON.stringify(definition.targeting ?? {}) !== '{}') return 'Its targeting is dropped, which also ends a rollout in stages.';
  return definition.state === 'DISABLED' ? 'The flag is disabled, and becomes enabled.' : undefined;
}

async function rollOutInStages({ project, flag }: Named, stages: Stages, cli: Context): Promise<void> {
  const old = await readFlag({ project, flag }, cli);
  const ops = await cli.operations();
  const options = stages.options({ CONCLAVE_PROJECT: project, CONCLAVE_FLAG: flag });
  const plan = await ops.flags.planRollout(project, flag, options);
  const listed = (isSkipped: boolean): string => plan.stages.flatMap((one) => (one.isSkipped === isSkipped ? one.stage : [])).join(', ');
  const course = [
    `This takes ${flag} in ${project} from ${plan.percent}% through ${listed(false)}.`,
    listed(true) !== '' && `It skips ${listed(true)}, which the flag is past already.`,
    await audienceLine(old, cli),
    stages.course,
  ];
  if (cli.isDryRun(course, plan)) return;
  cli.terminal.say(course);
  const run = await ops.flags.startRollout(project, flag, options);
  const end = await stages.follow(run, { reach: ({ percent }) => `${flag} is at ${percent}%` });
  cli.show(end, outcome(end, `Rolled out ${flag} in ${project} to ${end.percent}%`, `${flag} was at ${end.percent}% already`));
}

/** Returns the flags of all projects, of one, or exactly one flag. Rejects a name that does not exist. */
async function readFlags(
  {
    project,
    flag,
    context,
    skipsReports,
  }: Pick<FlagFilter, 'project' | 'context' | 'skipsReports'> & { readonly flag?: string | undefined },
  cli: Context,
): Promise<FlagList> {
  const all = await (await cli.operations()).flags.list({ project, context, skipsReports, ...cli.request });
  const found = only(flag)(all);
  if (found.flags.length > 0 || project === undefined) return found;
  // Applications may declare the flags of a project that has none yet.
  if (flag === undefined && found.mismatches !== undefined) return found;
  assertPermitted(all);
  if (flag !== undefined && all.flags.length > 0)
    throw notFound(
      `flag in ${project} named`,
      flag,
      all.flags.map(({ name }) => name),
    );
  throw notFound(
    'project',
    project,
    await completeProjects([], cli),
    ...all.problems.slice(0, 3).map(({ key, message }) => `${key}: ${message}`),
  );
}

function only(flag: string | undefined): (list: FlagList) => FlagList {
  const isWanted = ({ name }: { readonly name: string }): boolean => name === (flag ?? name);
  return ({ mismatches: every = [], ...all }) => {
    const mismatches = every.filter(isWanted);
    return { ...all, flags: all.flags.filter(isWanted), ...(mismatches.length > 0 && { mismatches }) };
  };
}

async function readFlag({ project, flag }: Named, cli: Context): Promise<FlagInfo> {
  return (await readFlags({ project, flag }, cli)).flags[0] as FlagInfo;
}

async function completeProjects(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : [...new Set((await (await cli.operations()).flags.list(cli.request)).flags.map(({ project }) => project))];
}

async function completeNames(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length === 1
    ? (await readFlags({ project: typed[0] }, cli)).flags.map(({ name }) => name)
    : await completeProjects(typed, cli);
}

async function definitionText(name: string, definition: unknown, cli: Context): Promise<string> {
  return JSON.stringify((await cli.forPeople({ name, definition })).definition);
}

async function audienceLine(flag: FlagInfo, cli: Context): Promise<View> {
  return `Now: ${(await cli.forPeople(flag)).audience}`;
}

/** Puts the effect of a definition into words, as the history will. */
async function differenceOf({ project, flag }: Named, definition: FlagDefinition, cli: Context): Promise<View> {
  // Refuses a short form here: the import below would accept it, but a definition must have variants.
  if (Object(definition).variants === undefined) return `It would be refused: the flag ${flag} must be an object with state and variants`;
  const { flags } = await cli.operations();
  try {
    const { differences } = await flags.import(project, { flags: { [flag]: definition } }, { preview: true, ...cli.request });
    return (await cli.forPeople(differences)).map(summaryLine);
  } catch (error) {
    const { kind, message } = failureOf(error);
    if (kind !== 'usage') throw error;
    return `It would be refused: ${await cli.forPeople(message)}`;
  }
}

function warnIfKilled(flag: FlagInfo, part: 'value' | 'rule' | 'percentage', cli: Context): void {
  const { project, name, state } = flag;
  if (state !== 'killed') return;
  const dashes = project.startsWith('-') || name.startsWith('-') ? '-- ' : '';
  const command = cli.withConnection(`conclave flags revive ${dashes}${shellWord(project)} ${shellWord(name)}`);
  cli.terminal.warn(`${name} is killed, so the ${part} has no effect until you run "${command}"`);
}
