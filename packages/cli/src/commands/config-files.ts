/** Export and import of settings, for the verbs of `config`. */
import type { SettingsImport, SettingsImportOptions } from '@conclave/recipes/operations';
import type { ConclaveError } from '@conclave/sdk';
import type { Context } from '../context.ts';
import { exitCodes, Failure, Interruption } from '../failure.ts';
import { isStandardOutput, writeWhole } from '../files.ts';
import { outcome } from '../output/change.ts';
import { importLines, progressTable } from '../output/settings.ts';
import { count, shellWord } from '../output/text.ts';
import { planLines } from '../output/trials.ts';
import { adoptEqualValues } from './changes.ts';
import type { Stages } from './stages.ts';
import { followTrial } from './trials.ts';

export interface ImportInput {
  readonly file: string;
  readonly prune?: boolean;
  readonly overwrite?: boolean;
  readonly allowNew?: boolean;
  readonly wait?: boolean;
  readonly force?: boolean;
  readonly exitCode?: boolean;
}

export async function exportSettings(subject: string, output: string | undefined, cli: Context): Promise<void> {
  const file = output === undefined || isStandardOutput(output) ? undefined : output;
  const isJson = file === undefined ? cli.options.json === true : /\.json$/i.test(file);
  const { config } = await cli.operations();
  const { text, ...exported } = await config.export({ subject }, { format: isJson ? 'json' : 'yaml', ...cli.request });
  const { settings, secrets, warnings, problems } = exported;
  for (const warning of warnings) cli.terminal.warn(warning);
  if (secrets.length > 0) cli.terminal.say(`Left out as secret: ${secrets.join(', ')}.`);
  if (file === undefined) {
    if (cli.isDryRun(`This prints ${count(settings, 'setting')}.`, exported)) return;
    await cli.terminal.write(text);
    for (const { key, message } of await cli.forPeople(problems)) cli.terminal.warn(`${key}: ${message}`);
  } else if (await cli.mayWrite(file)) {
    await writeWhole(file, [text]);
    cli.show({ ...exported, file, subject }, `Wrote ${count(settings, 'setting')} of ${subject} to ${file}.`);
  }
}

export async function importSettings(
  { subject, stages }: { readonly subject: string; readonly stages: Stages | undefined },
  input: ImportInput,
  cli: Context,
): Promise<void> {
  const { prune, overwrite, allowNew, wait, force } = input;
  const file = { name: input.file === '-' ? 'the input' : input.file, text: await cli.readText(input.file) };
  const { config, trials } = await cli.operations();
  const target = { subject };
  const planned = await config.import(target, file, { prune, allowNew, wait, force, preview: true, ...cli.request });
  // The warnings quote no value, and one about the path `password` would be masked as a whole.
  const preview = { ...planned, settings: await cli.forPeople(planned.settings) };
  for (const warning of preview.warnings) cli.terminal.warn(warning);
  const undecided = preview.undecidedSecrets ?? [];
  for (const path of preview.keptSecrets ?? []) {
    const command = (verb: string): string => cli.withConnection(`conclave config ${verb} ${shellWord(subject)} ${shellWord(path)}`);
    cli.terminal.say(
      undecided.includes(path)
        ? `${path} was imported and is no longer in the file, but looks secret.\n  To remove it: ${command('unset')}\n  To keep it, give its value to: ${command('set --secret')}`
        : `${path} is not in the file, and is kept because it is or looks secret. If no service needs it, remove it with: ${command('unset')}`,
    );
  }
  const undecidedCause = `pruning can neither delete nor keep ${count(undecided.length, 'setting')}`;
  if (undecided.length > 0) {
    if (cli.options.dryRun !== true)
      throw new Failure('conflict', `nothing was written, because ${undecidedCause}: decide with "config unset" or "config set --secret"`);
    if (input.exitCode === true) cli.exitCode = exitCodes.differs.code;
  }
  // A process that starts after the preview must not cause deletions that nobody has seen.
  const options = { prune: prune && preview.progress?.total !== 0, allowNew, wait, force, overwrite, ifRevision: preview.revision };
  const apply = async (more?: SettingsImportOptions): Promise<Partial<SettingsImport> & { readonly revision: string }> => {
    const isAttended = Boolean(preview.progress?.total);
    if (isAttended) cli.terminal.say('Waiting for the processes.');
    const result = await config.import(target, file, { ...options, ...more, ...cli.change }).catch((error: ConclaveError) => {
      throw error.code === 'cancelled' && error.outcome === 'applied' ? new Interruption(error.message) : error;
    });
    const { revision, progress, warnings } = result;
    if (!isAttended || progress === undefined) return { revision };
    // The reports that the preview saw may have expired since.
    for (const warning of warnings.filter((one) => !preview.warnings.includes(one))) cli.terminal.warn(warning);
    const shown = await cli.forPeople({ progress, settings: result.settings });
    if (progress.total > 0) cli.terminal.say(progressTable(shown.progress));
    return { revision, warnings, ...shown };
  };
  const imported = `Imported ${file.name} into ${subject}`;
  const unchanged = `${subject} has the settings of ${file.name} already`;
  if (preview.settings.length === 0) {
    if (cli.isDryRun(undecided.length > 0 ? `The import would fail, because ${undecidedCause}.` : `${unchanged}.`, { ...preview, subject }))
      return;
    if (wait !== true) await adoptEqualValues(apply(), cli);
    const result = { ...preview, revision: '0', ...(wait === true && (await apply())), subject };
    return cli.show(result, outcome(result, imported, unchanged));
  }

  const lines = importLines(subject, preview);
  if (input.exitCode === true) cli.exitCode = exitCodes.differs.code;
  if (overwrite !== true) guardManualChanges(subject, preview, cli);
  if (stages !== undefined && undecided.length === 0) {
    const { service = '', environment = '' } = config.namesOf(target);
    const all = { ...options, ...stages.options({ CONCLAVE_SERVICE: service, CONCLAVE_ENVIRONMENT: environment }) };
    // A dry run shows the stages also if the import would need --overwrite.
    const plan = await trials.planImport(target, file, { ...all, overwrite: true });
    const course = [lines, planLines(plan), stages.course];
    if (!(await cli.confirm('Try it?', course, { ...preview, subject, trial: plan }))) return;
    if (cli.options.yes === true) cli.terminal.say(course);
    const end = await followTrial(await trials.startImport(target, file, all), stages, cli);
    const { revision } = end;
    const done = `The trial ${end.id} has completed, and ${file.name} is imported into ${subject} (revision ${revision}).`;
    // Some processes may have had no part in the trial.
    const verdict = wait === true ? await apply({ ifRevision: revision }) : undefined;
    return cli.show({ ...preview, revision, subject, trial: end, ...(verdict && { progress: verdict.progress }) }, done);
  }
  if (!(await cli.confirm('Import it?', lines, { ...preview, subject }))) return;
  // The log of a pipeline says what was changed.
  if (cli.options.yes === true) cli.terminal.say(lines);
  const result = await apply();
  cli.show({ ...preview, ...result, subject }, outcome(result, imported, unchanged));
}

/** Fails before the question if the import would replace a change that no import has made. A dry run only warns. */
function guardManualChanges(subject: string, preview: SettingsImport, cli: Context): void {
  const manual = preview.settings.filter((one) => one.manual !== null);
  if (manual.length === 0) return;
  const cause = `the import would replace ${count(manual.length, 'change')} made by hand`;
  const cure = 'copy the stored values into the file, or pass --overwrite';
  if (cli.options.dryRun === true) {
    cli.terminal.warn(`${cause}: ${cure}`);
    return;
  }
  cli.terminal.say(importLines(subject, preview));
  throw new Failure('conflict', `nothing was written, because ${cause}: ${cure}`);
}
