/** Trials of settings, for the verbs of `config`. */

import type { ChangeEdit, SettingsCheck, StagedRun, TrialInfo, TrialState } from '@conclave/recipes/operations';
import type { Parameters } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure, failureOf } from '../failure.ts';
import { line, type View } from '../output/layout.ts';
import { previewLines } from '../output/settings.ts';
import { shellWord } from '../output/text.ts';
import { closedParticipants, participants, planLines, triedSettings } from '../output/trials.ts';
import { type StageInput, type Stages, stageOptions } from './stages.ts';

type Setting = readonly [path: string, value: string | undefined];

export interface TrialInput extends StageInput {
  readonly also?: readonly Setting[];
  readonly force?: boolean;
  readonly secret?: boolean;
  readonly ifRevision?: string;
}

export const trialOptions: Parameters = {
  ...stageOptions('Try it first on rising numbers or shares of the processes, such as 1,25%,100%'),
  '--also <path=value>': { help: 'Further setting to try together with it', parse: parseSetting, isRepeatable: true },
};

/** Runs a trial to its end. Resolves with its last state if it has completed, and with undefined after a dry run. */
export async function runTrial(
  { subject, setting, stages }: { readonly subject: string; readonly setting: Setting; readonly stages: Stages },
  { also = [], force, secret, ifRevision }: TrialInput,
  cli: Context,
): Promise<TrialState | undefined> {
  const { config, trials } = await cli.operations();
  const all = [setting, ...also];
  const paths = all.map(([path]) => path);
  const repeated = paths.find((path, at) => paths.indexOf(path) < at);
  if (repeated !== undefined) throw new Failure('usage', `--also names ${repeated} again: give each setting once`);
  const settings = Object.fromEntries(all);
  const { service = '', environment = '' } = config.namesOf({ subject });
  const options = {
    ...stages.options({ CONCLAVE_SERVICE: service, CONCLAVE_ENVIRONMENT: environment }),
    isText: true,
    force,
    secret,
    ifRevision,
  };

  const plan = await trials.plan({ subject }, settings, options);
  const changes: View[] = [];
  const edits: ChangeEdit[] = [];
  for (const one of all) {
    const preview = await previewOf({ subject, setting: one, secret }, cli);
    if (preview === undefined) continue;
    warnOfFailedTrial(preview, cli);
    changes.push(previewLines(one[0], preview));
    edits.push(...preview.edits);
  }
  const course = [changes, planLines(plan), stages.course];
  if (cli.isDryRun([`This tries a change of ${paths.join(', ')} in ${subject}.`, course], { ...plan, edits })) return undefined;
  cli.terminal.say(course);
  return await followTrial(await trials.start({ subject }, settings, options), stages, cli);
}

/** Tells the progress of a trial. Resolves with its last state if it has completed. */
export async function followTrial(run: StagedRun<TrialState>, stages: Stages, cli: Context): Promise<TrialState> {
  const { subject } = run.state;
  cli.terminal.say(
    line(`The trial ${run.state.id} tries `, triedSettings(run.state), ` in ${subject}.`),
    cli.withConnection(`To end it, press Ctrl-C, or run: conclave config abort ${shellWord(subject)}`),
  );
  return await stages.follow<TrialState>(run, {
    reach: (state) => [participants(state), closedParticipants(state)],
    isSecret: run.state.settings.some(({ hidden }) => hidden !== null),
    hints: ({ outcome }) =>
      outcome === 'unknown' ? [] : ['The trial has written nothing, and its processes return to the stored settings.'],
  });
}

/** Describes a change that is about to be made. Returns undefined for a refusal, which the change reports itself, or `--force` overrides. */
export async function previewOf(
  {
    subject,
    setting: [path, value],
    secret,
  }: { readonly subject: string; readonly setting: Setting; readonly secret: boolean | undefined },
  cli: Context,
): Promise<SettingsCheck | undefined> {
  const { config } = await cli.operations();
  try {
    return await cli.forPeople(await config.check({ subject }, path, value, { isText: value !== undefined, secret, ...cli.request }));
  } catch (error) {
    const { kind, message } = failureOf(error, cli.address);
    // A journal that is slow to read must not hold up an urgent change.
    if (kind === 'unavailable') cli.terminal.warn(`the old values and earlier trials could not be read: ${message}`);
    return undefined;
  }
}

export function warnOfFailedTrial({ failedTrial }: SettingsCheck, cli: Context): void {
  if (failedTrial === undefined) return;
  const { subject, edits, at, reason } = failedTrial;
  const tried = edits.some(({ hidden }) => hidden !== null) ? 'a secret value, possibly this one,' : 'this value';
  cli.terminal.warn(`${tried} has failed a trial of ${edits.map(({ name }) => name).join(', ')} in ${subject} at ${at}: ${reason}`);
}

/** Returns the trial of a service. Rejects if there is none. */
export async function readTrial(subject: string, cli: Context): Promise<TrialInfo> {
  const settings = await (await cli.operations()).config.get({ subject }, cli.request);
  if (settings.trial !== undefined) return settings.trial;
  assertPermitted(settings);
  throw new Failure(
    'not-found',
    `${subject} has no trial`,
    `"conclave config history ${shellWord(subject)}" shows how earlier ones ended.`,
  );
}

function parseSetting(text: string): Setting {
  const at = text.indexOf('=');
  // Does not quote the text, which may be a secret.
  if (at < 1) throw new Error('it is not written as path=value');
  return [text.slice(0, at), text.slice(at + 1)];
}
