/** Import of a file of flags, for the verb of `flags`. */

import type { CheckedFlagImport, FlagImport, FlagInfo } from '@conclave/recipes/operations';
import type { Context } from '../context.ts';
import { exitCodes, Failure, meantBy } from '../failure.ts';
import { declaredDefault, differenceLines, killEffect, manualChangeWarning, summaryLine } from '../output/flags.ts';
import { count } from '../output/text.ts';
import { adoptEqualValues } from './changes.ts';
import { warnIfTurnedOn } from './turned-on.ts';

export interface FlagImportInput {
  readonly project: string;
  readonly file: string;
  readonly prune?: boolean;
  readonly wait?: boolean;
  readonly allowNew?: boolean;
  readonly overwrite?: boolean;
  readonly force?: boolean;
  readonly protectManual?: boolean;
  readonly exitCode?: boolean;
}

export async function importFlags(input: FlagImportInput, cli: Context): Promise<void> {
  const { project, file, prune, wait, allowNew, overwrite, force, protectManual, exitCode } = input;
  const isDryRun = cli.options.dryRun === true;
  if (exitCode === true && !isDryRun) throw new Failure('usage', '--exit-code needs --dry-run');
  if (wait && prune && allowNew && !isDryRun)
    throw new Failure('usage', '--wait prunes only if every name is declared: import with --allow-new, deploy, and then prune without it');
  const content = await cli.readBytes(file);
  const { flags } = await cli.operations();
  // The warnings quote no value, and one about the flag `password` would be masked as a whole.
  const hidden = async ({ warnings, ...rest }: CheckedFlagImport) => ({ ...(await cli.forPeople(rest)), ...(warnings && { warnings }) });
  const checks = { wait, allowNew, overwrite, force, protectManual, fileName: file === '-' ? 'the input' : file };
  const planned = await flags.import(project, content, { ...checks, prune, preview: true, ...cli.request });
  const preview = await hidden(planned);
  const stored = (await flags.list({ project, ...cli.request })).flags;
  const ownWarnings = await warningsOf(planned, stored, { wait, isDryRun });
  for (const warning of [...(preview.warnings ?? []), ...ownWarnings]) cli.terminal.warn(warning);
  const killed = new Set(planned.differences.flatMap(({ name, action }) => (action === 'kill' ? name : [])));
  const replaced = planned.differences.filter(({ kind, name, action }) => kind === 'flag' && action !== 'add' && !killed.has(name));
  if (replaced.length > 0) await warnIfTurnedOn(project, { flags: replaced }, cli);
  // An application that starts after the preview must not cause deletions that nobody has seen.
  const options = { ...checks, prune: prune && !preview.isPruneSkipped, ifRevision: preview.revision, ...cli.change };
  const write = () => flags.import(project, content, options);
  if (preview.differences.length === 0 && preview.upgrades !== undefined) {
    const done = isDryRun ? { revision: '0' } : await hidden(await write());
    return cli.show({ ...preview, ...done }, [`${project} matches the file.`, upgradeLine(preview, isDryRun)]);
  }
  if (preview.differences.length === 0) {
    if (!isDryRun) await adoptEqualValues(write(), cli);
    return cli.show({ ...preview, revision: '0' }, `${project} matches the file, so nothing was changed.`);
  }
  if (exitCode === true) cli.exitCode = exitCodes.differs.code;
  if (preview.manualChanges === null)
    cli.terminal.warn(
      `the user may not read the journal, so changes by hand are not named, and only --overwrite replaces a flag: grant read permission for the journal of ${project}`,
    );
  const isProtected = overwrite !== true;
  for (const change of preview.manualChanges ?? []) {
    const isRemoved = preview.differences.some(
      ({ kind, name, action }) => action === 'add' && kind === change.kind && name === change.name,
    );
    cli.terminal.warn(manualChangeWarning(change, isProtected, isRemoved));
  }
  const isHarmless = preview.differences.every(({ action }) => action === 'add');
  const creation = isHarmless ? await creationOf(project, cli) : {};
  if (creation.similarProject !== undefined)
    cli.terminal.warn(`the project ${project} is new, and ${creation.similarProject} exists: check the name`);
  const place = `${creation.isNewProject ? 'the new project ' : ''}${project}`;
  const plan = [
    `This makes ${count(preview.differences.length, 'change')} in ${place}:`,
    differenceLines(preview.differences),
    upgradeLine(preview, true),
  ];
  if (isProtected && preview.manualChanges && !isDryRun) {
    cli.terminal.say(plan);
    throw new Failure(
      'conflict',
      `nothing was written, because the import would replace ${count(preview.manualChanges.length, 'change')} made by hand: make the file agree with the stored flags, or pass --overwrite`,
    );
  }
  if (isHarmless ? cli.isDryRun(plan, { ...preview, ...creation }) : !(await cli.confirm('Import it?', plan, preview))) return;
  const done = await hidden(await write());
  cli.show({ ...preview, ...done, ...creation }, [
    `Made ${count(done.differences.length, 'change')} in ${place} (revision ${done.revision}):`,
    done.differences.map(summaryLine),
    upgradeLine(done, false),
  ]);
}

function upgradeLine({ upgrades }: FlagImport, isPlanned: boolean): string | undefined {
  const effect = 'a number matches in both spellings, and "not" looks into lists';
  return upgrades && `${isPlanned ? 'The import upgrades' : 'Upgraded'} the rule of ${upgrades.join(', ')}: ${effect}.`;
}

/**
 * Returns warnings for a change of type that `--wait` has not checked, and for the removal of a flag that an application declares. Also
 * lists the killed flags that the import changes, and in a dry run all of them, because an import revives none. Warns of a disabled
 * flag that leaves a feature on.
 */
async function warningsOf(
  { differences }: FlagImport,
  stored: readonly FlagInfo[],
  { wait, isDryRun }: { readonly wait: boolean | undefined; readonly isDryRun: boolean },
): Promise<string[]> {
  const { typeOfFlag } = await import('@conclave/recipes/internal');
  const changes = new Map(differences.filter(({ kind, action }) => kind === 'flag' && action !== 'kill').map((one) => [one.name, one]));
  const remedy = 'check that the code expects that, or it gets its default';
  const ofChanges = stored.flatMap(({ name, declaredBy }) => {
    const { old, value } = changes.get(name) ?? {};
    const subject = declaredBy === undefined ? `${name} exists` : `${name} is declared by ${declaredBy.join(', ')}`;
    if (value === null) return declaredBy === undefined ? [] : `${subject}, and the import removes it: ${remedy}`;
    const from = typeOfFlag(old);
    const to = typeOfFlag(value);
    if (from === undefined || from === to || (wait && declaredBy)) return [];
    return `${subject}, and the import changes its type from ${from} to ${to}: ${remedy}`;
  });
  const killed = stored.filter(
    ({ name, state }) => state === 'killed' && (changes.has(name) ? changes.get(name)?.value !== null : isDryRun),
  );
  const stopped = new Set(differences.flatMap(({ name, value }) => (Object(value).state === 'DISABLED' ? name : [])));
  const stayOn = stored.filter(
    ({ name, state, declaredDefaults }) => state === 'enabled' && stopped.has(name) && declaredDefaults?.hasTrue,
  );
  return [
    ...ofChanges,
    ...stayOn.map((flag) => `the import disables ${flag.name}, so callers get ${declaredDefault(flag)}: to turn it off, write false`),
    ...killed.map((flag) => `${flag.name} is killed, and stays so until you revive it: ${killEffect(flag)}`),
  ];
}

/** Tells whether an import creates its project. */
async function creationOf(project: string, cli: Context): Promise<{ readonly isNewProject?: true; readonly similarProject?: string }> {
  const ops = await cli.operations();
  const { flags, evaluators } = await ops.flags.list({ project, ...cli.request });
  if (flags.length + evaluators.length > 0) return {};
  const similarProject = meantBy(project, [...new Set((await ops.flags.list(cli.request)).flags.map((flag) => flag.project))]);
  return { isNewProject: true, ...(similarProject !== undefined && { similarProject }) };
}
