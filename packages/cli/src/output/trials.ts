import type { ProcessInfo, TrialInfo, TrialPlan, TrialProcess, TrialState } from '@conclave/recipes/operations';
import { line, table, type View } from './layout.ts';
import { settingValue } from './settings.ts';
import { age, count, processName, type Text, tinted } from './text.ts';

/** Number of processes that a sentence names. */
const namedMax = 3;

/** Describes a running trial. Lists only the processes that take part. */
export function trialNotice(trial: TrialInfo): View {
  const { id, stage, stages, by, at, reason, processes } = trial;
  const rows = processes
    .filter(({ state }) => state === 'trying' || state === 'joining' || state === 'failed')
    .map((one) => [processName(one.process), one.instance, tinted(one.state === 'failed' ? 'bad' : 'warn', one.state), one.reason]);
  return [
    line(
      tinted('warn', `The trial ${id} is at stage ${stage} of ${stages.length} (${stages[stage - 1]})`),
      '. It was started',
      by === null ? '' : ` by ${by}`,
      at === null ? '' : [', ', age(at)],
      reason === null ? '.' : `: ${reason}`,
    ),
    line('It tries ', triedSettings(trial), ` in ${rows.length} of ${count(processes.length, 'process', 'processes')}:`),
    table(['PROCESS', 'INSTANCE', 'STATE', 'WHY'], rows),
  ];
}

/** Returns the settings of a trial within a sentence, such as `limit = 20, the removal of retries`. */
export function triedSettings({ settings }: TrialInfo): Text {
  return settings.map((one, at) => [
    at === 0 ? '' : ', ',
    one.isRemoved ? `the removal of ${one.path}` : [`${one.path} = `, settingValue(one)],
  ]);
}

/** Names the participants that have closed, if any, to follow a sentence without its full stop. */
export function closedParticipants({ closedProcesses = [] }: TrialState): Text {
  const closed = closedProcesses.map(({ process }) => process);
  return closed.length === 0
    ? ''
    : [`. ${count(closed.length, 'process has', 'processes have')} closed with the value (`, named(closed), ')'];
}

export function participants({ processes }: TrialInfo): Text {
  const inside = processes.filter(({ state }) => state === 'trying' || state === 'joining').map(({ process }) => process);
  return [`tried by ${inside.length} of ${count(processes.length, 'process', 'processes')} (`, named(inside), ')'];
}

/** Gives the size of each stage, and names the processes that cannot take part. */
export function planLines({ stages, processes, unreported }: TrialPlan): View {
  const group = (all: readonly (ProcessInfo | null)[], text: string): View =>
    all.length > 0 && line(`${text}: ${count(all.length, 'process', 'processes')} (`, named(all), ').');
  const having = (wanted: TrialProcess['state']) => processes.filter(({ state }) => state === wanted).map(({ process }) => process);
  return [
    `Stages: ${stages.map(({ stage, processes: size }) => `${stage} (${count(size, 'process', 'processes')})`).join(', ')}.`,
    group(having('unaffected'), 'Not taking part, because the value would not change there'),
    group(having('unsupported'), 'Getting the value only at the end, for want of report: true'),
    group(unreported, 'Getting the value only at the end, for want of a report'),
    'Other processes that do not report are unknown, and get the value only at the end.',
    'A trial cannot judge a value that is read only at the start, or harm that takes longer than its stages.',
  ];
}

function named(processes: readonly (ProcessInfo | null)[]): Text {
  const first = processes.slice(0, namedMax).map((one, at) => [at === 0 ? '' : '; ', processName(one)]);
  return [first, processes.length > namedMax ? `; and ${processes.length - namedMax} more` : ''];
}
