/** Trials of settings: the fields that begin one, its progress, and its end. */

import type { Change, SettingsNames, TrialProcess, TrialSetting } from '@conclave/recipes/operations';
import { useRef } from 'preact/hooks';
import type { NewTrial } from '../src/calls.ts';
import type { PlanView, TrialSummary } from '../src/views/trials.ts';
import { call, clock, useFeed, type View } from './connection.ts';
import { Action, Dialog, Field } from './dialog.tsx';
import { count, cut, duration, number, processName, sentence } from './format.ts';
import { Author, Badge, Card, Detail, Facts, Loaded, Meter, Muted, Notice, Process, Time, type Tone } from './parts.tsx';
import { useParameter } from './place.ts';
import { useValue } from './state.ts';
import { Pager, Search, Table, useWindow } from './table.tsx';

/** Texts of the fields. */
export interface Staging {
  readonly stages: string;
  readonly soak: string;
}

export interface Planned {
  readonly plan: PlanView | null;
  readonly fault: string | null;
}

export const defaultStaging: Staging = { stages: '1, 25%, 100%', soak: '1m' };

const unitsMs: Readonly<Record<string, number>> = { s: 1_000, m: 60_000, min: 60_000, h: 3_600_000 };
const soakMsMax = 24 * 3_600_000;
/** Time for which a screen reports a trial that ended without a change, if it has not seen that trial run. */
const recentMs = 3_600_000;
/** Time for which the screen waits for the journal's entry after a trial has gone. */
const entryMs = 3_000;
/** Most processes that are listed without a click. */
const openRowsMax = 10;

const states: Readonly<Record<TrialProcess['state'], readonly [tone: Tone, label: string, meaning: string]>> = {
  failed: ['critical', 'failed', 'back on the old value'],
  joining: ['warning', 'joining', 'has not answered yet'],
  trying: ['info', 'new value', ''],
  waiting: ['plain', 'old value', ''],
  unsupported: ['plain', 'old value', 'lacks report: true, so it gets the value at the end'],
  unaffected: ['plain', 'not affected', 'its value would not change'],
};

/** Returns undefined unless the soak is a time. The handler checks the stages. */
export function optionsOf({ stages, soak }: Staging): Pick<NewTrial, 'stages' | 'soakMs'> | undefined {
  const [, amount, unit = ''] = /^\s*(\d+(?:\.\d+)?)\s*(s|m|min|h)\s*$/.exec(soak) ?? [];
  const soakMs = Math.round(Number(amount) * (unitsMs[unit] ?? 0));
  return soakMs <= soakMsMax ? { stages: stages.split(',').filter((stage) => stage.trim() !== ''), soakMs } : undefined;
}

export function planOf(trial: NewTrial): Promise<Planned> {
  return call('trials.plan', trial).catch(({ message }: Error) => ({ plan: null, fault: message }));
}

export function StagingFields({ staging, onChange }: { staging: Staging; onChange(staging: Staging): void }) {
  return (
    <div class="pair staging">
      <Field
        label="Stages"
        hint="numbers or shares of processes"
        value={staging.stages}
        onChange={(stages) => onChange({ ...staging, stages })}
      />
      <Field label="Soak" hint="time that each must go well" value={staging.soak} onChange={(soak) => onChange({ ...staging, soak })} />
    </div>
  );
}

/** Says what a trial would do, or why it cannot begin. */
export function Plan({ staging, planned }: { staging: Staging; planned: Planned | undefined }) {
  const soakMs = optionsOf(staging)?.soakMs;
  if (soakMs === undefined) return <Notice tone="critical">Enter the soak as a time of up to a day, such as 30s, 2m or 1h.</Notice>;
  if (planned === undefined) return null;
  if (planned.plan === null) return <Notice tone="critical">{sentence(planned.fault ?? '')}</Notice>;
  const { stages, counts, unreported } = planned.plan;
  const late = [
    [counts.waiting - (stages.at(-1)?.processes ?? 0), 'beyond the last stage'],
    [counts.unsupported, 'without trials'],
    [unreported, 'without a report'],
  ] as const;
  const lateText = late.flatMap(([many, why]) => (many > 0 ? [`${processes(many)} ${why}`] : [])).join(', ');
  return (
    <Notice tone={lateText ? 'warning' : 'info'}>
      <ol class="stages">
        {stages.map(({ stage, processes: many }, at) => (
          <li key={stage}>
            <strong>Stage {at + 1}:</strong> {number(many)} of {processes(counts.waiting)}
          </li>
        ))}
      </ol>
      {lateText && <p>Only at the end, without trying it: {lateText}.</p>}
      {counts.unaffected > 0 && <p>The value would not change in {processes(counts.unaffected)}.</p>}
      <p>
        It is saved after {duration(soakMs * stages.length)} or more. If a process fails, all return to the old value. You can close this
        page meanwhile.
      </p>
      <p>A trial cannot judge a value that is read only at the start, or harm that takes longer than its stages.</p>
    </Notice>
  );
}

/**
 * Shows the trial of a service while it runs, and then how it has ended.
 *
 * @param props - `revision` is that of the answer with `trial`, and `changes` are the latest of the settings on the screen
 */
export function Trial(props: {
  target: SettingsNames;
  trial: TrialSummary | undefined;
  revision: string;
  changes: readonly Change[] | undefined;
}) {
  const { target, trial, revision, changes } = props;
  const seen = useRef<Seen | undefined>(undefined);
  if (trial !== undefined) seen.current = { trial, revision };
  return (
    <>
      <div role="status" class="trial-end">
        {trial === undefined && changes && <End seen={seen.current} changes={changes} />}
      </div>
      {trial && <Running target={{ environment: target.environment, service: target.service }} trial={trial} />}
    </>
  );
}

/** Returns the outcome if an entry of the journal is that of a trial that has changed nothing. */
export function outcomeOf({ kind, action }: Change): string | undefined {
  return kind === 'setting' ? /^trial-(.+)/.exec(action)?.[1] : undefined;
}

/** Trial that the screen has shown, with the last revision at which it ran. */
interface Seen {
  readonly trial: TrialSummary;
  readonly revision: string;
}

function End({ seen, changes }: { seen: Seen | undefined; changes: readonly Change[] }) {
  const now = useValue(clock);
  const shownAt = useRef(now);
  const since = seen ? changes.filter(({ revision }) => BigInt(revision) > BigInt(seen.revision)) : changes;
  const [latest] = since;
  const outcome = latest && outcomeOf(latest);
  if (latest && outcome && (seen || now - Date.parse(latest.at ?? '') < recentMs))
    return (
      <Notice tone={outcome === 'failed' ? 'critical' : 'warning'}>
        <strong>The value that was tried for {cut(latest.edits.map(({ name }) => name).join(', '), 200)} was not saved.</strong>{' '}
        {sentence(latest.reason ?? outcome)} <Time at={latest.at} />
      </Notice>
    );
  // Hides the end of a trial once a later change exists.
  if (seen === undefined || since.length > 1) return null;
  const { subject, settings } = seen.trial;
  if (latest === undefined)
    return now - shownAt.current < entryMs ? null : (
      <Notice tone="warning">
        <strong>The trial has ended without an entry in the journal.</strong> That happens if the process that runs it dies or loses the
        store. All processes use the saved settings, which are shown below.
      </Notice>
    );
  if (latest.subject !== subject || !latest.edits.some(({ name }) => settings.some(({ path }) => path === name))) return null;
  return (
    <Notice tone="good">
      <strong>The trial is over, and the change of {pathsOf(seen.trial)} is saved for all processes.</strong> <Time at={latest.at} />
    </Notice>
  );
}

function Running({ target, trial }: { target: SettingsNames; trial: TrialSummary }) {
  const { id, stages, stage, runBy } = trial;
  const answer = useFeed('trialProcesses', target, { search: useParameter('tried'), offset: useWindow('triedFrom').offset });
  const about = `the trial of ${pathsOf(trial)}`;
  const tools = (
    <>
      <Action label="Promote" about={about} dialog={() => <Promote target={target} trial={trial} />} />
      <Action label="Abort" about={about} kind="danger" dialog={() => <Abort target={target} trial={trial} />} />
    </>
  );
  return (
    <Card title="Trial" note={`${id}, run by ${processName(runBy)}`} tools={tools}>
      <Facts
        facts={{
          Tries: <Tried trial={trial} />,
          Stage: (
            <>
              {stage} of {stages.length} <Muted>({stages.join(', ')})</Muted>
            </>
          ),
          'Time left': <TimeLeft trial={trial} />,
          'New value in': answer.value && <Share list={answer.value} />,
          'Started by': <Author {...trial} />,
        }}
      />
      <Loaded answer={answer}>{(list) => <Processes list={list} />}</Loaded>
    </Card>
  );
}

function Tried({ trial: { settings } }: { trial: TrialSummary }) {
  const textOf = ({ value, hidden, isRemoved }: TrialSetting): string =>
    isRemoved ? 'not set' : hidden === null ? cut(JSON.stringify(value), 120) : '•••••• secret';
  return (
    <ul>
      {settings.map((setting) => (
        <li key={setting.path}>
          {setting.path} <Muted>→</Muted> <code>{textOf(setting)}</code>
        </li>
      ))}
    </ul>
  );
}

/** A soak begins once the processes have answered, so these times are lower limits. */
function TimeLeft({ trial: { stages, stage, stageAt, soakMs } }: { trial: TrialSummary }) {
  const leftMs = Math.min(soakMs, Date.parse(stageAt ?? '') + soakMs - useValue(clock));
  const laterMs = (stages.length - stage) * soakMs;
  return (
    <>
      {leftMs >= 1_000 ? `${duration(leftMs)} in this stage` : 'checking this stage'}
      {laterMs > 0 && <Muted>, then {duration(laterMs)}</Muted>}
    </>
  );
}

function Share({ list: { counts, total } }: { list: View<'trialProcesses'> }) {
  const parts = (['trying', 'joining', 'failed'] as const).map((state) => [states[state][0], counts[state]] as const);
  return (
    <Meter total={total} parts={parts}>
      {number(counts.trying)} of {processes(total)}
      {counts.joining > 0 && `, ${number(counts.joining)} joining`}
      {counts.failed > 0 && `, ${number(counts.failed)} failed`}
    </Meter>
  );
}

function Processes({ list }: { list: View<'trialProcesses'> }) {
  const isFew = list.total <= openRowsMax;
  const isOpenAtFirst = useRef(isFew || list.offset > 0 || list.matching < list.total);
  return (
    <details class="trial-processes" open={isOpenAtFirst.current}>
      <summary>Who has which value</summary>
      {(!isFew || list.matching < list.total) && <Search label="Filter by host or instance" name="tried" />}
      <Table
        label="Processes of the trial"
        rows={list.rows}
        idOf={({ id }) => id}
        empty={list.total === 0 ? 'No process reports.' : 'Nothing matches the filter.'}
        columns={[
          { title: 'Process', kind: 'name', cell: ({ process }) => <Process process={process} /> },
          list.rows.some(({ instance }) => instance !== null) && { title: 'Instance', cell: ({ instance }) => instance },
          {
            title: 'Has',
            kind: 'wide',
            cell: ({ state, reason }) => {
              const [tone, label, meaning] = states[state];
              return (
                <>
                  <Badge tone={tone}>{label}</Badge> <Muted>{meaning}</Muted>
                  {reason && <Detail>{reason}</Detail>}
                </>
              );
            },
          },
        ]}
      />
      <Pager list={list} pager="triedFrom" />
    </details>
  );
}

function Promote({ target, trial }: { target: SettingsNames; trial: TrialSummary }) {
  return (
    <Dialog
      title={`Promote the trial of ${pathsOf(trial)}?`}
      verb="Promote"
      done={`${pathsOf(trial)} was saved.`}
      run={(reason) => call('trials.promote', { target, id: trial.id, reason })}
    >
      <p>This skips the rest of the trial, and saves the change for all processes of {target.service} at once.</p>
      <Tried trial={trial} />
    </Dialog>
  );
}

function Abort({ target, trial }: { target: SettingsNames; trial: TrialSummary }) {
  return (
    <Dialog
      title={`Abort the trial of ${pathsOf(trial)}?`}
      verb="Abort the trial"
      done="The trial was aborted."
      isDangerous
      journal="recorded"
      run={(reason) => call('trials.abort', { target, id: trial.id, reason })}
    >
      <p>The processes of {target.service} that take part return to the old value, and nothing is saved.</p>
      <Tried trial={trial} />
    </Dialog>
  );
}

function pathsOf({ settings }: TrialSummary): string {
  return cut(settings.map(({ path }) => path).join(', '), 200);
}

function processes(many: number): string {
  return count(many, 'process', 'processes');
}
