import type { JobInfo, JobRun, RunResult } from '@conclave/recipes/operations';
import type { WithAbsence } from '../../src/views/absences.ts';
import { AbsenceBadge, AbsenceNotice, Forget } from '../absence.tsx';
import { Charts } from '../charts.tsx';
import { call, now, useFeed, type View } from '../connection.ts';
import { Action, Choice, Dialog } from '../dialog.tsx';
import { ExactTime } from '../exact-time.tsx';
import { clockTime, count, duration, elapsed, fullTime, zonedTime } from '../format.ts';
import { Author, Badge, Card, Detail, Empty, Facts, Heading, Loaded, Muted, Notice, Process, Time, type Tone } from '../parts.tsx';
import { linkTo, replaceParameters, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';
import { Timeline } from '../timeline.tsx';

type JobRow = WithAbsence<JobInfo>;

const example = `import { schedule } from '@conclave/recipes';
await schedule(client, 'report', '0 3 * * *', () => sendReport());
// A single process of the fleet runs it each night.`;

const tones: Readonly<Record<RunResult, Tone>> = {
  succeeded: 'good',
  running: 'info',
  retrying: 'warning',
  interrupted: 'warning',
  failed: 'critical',
  'timed-out': 'critical',
  'given-up': 'critical',
};
const rangesInMinutes = [2, 10, 60, 360, 1_440, 10_080, 43_200];

export const jobsScreen: Screen = {
  title: 'Jobs',
  icon: 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 4.8V8l2.2 1.5',
  Content: Jobs,
  changes: [{ kind: 'job', label: 'Jobs', link: ({ subject }) => linkTo('jobs', { name: subject }) }],
};

function Jobs() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('jobs', {}, useWindow());
  const once = useFeed('once', {}, useWindow('once'));
  return (
    <>
      <Heading title="Jobs" badge={answer.value && <Muted>{count(answer.value.total, 'schedule')}</Muted>}>
        <Toggle label="Only with trouble" />
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No job is scheduled" code={example}>
              A job appears here once a process has scheduled it.
            </Empty>
          ) : (
            <>
              <Card>
                <Table
                  label="Jobs"
                  rows={list.rows}
                  idOf={({ name }) => name}
                  columns={[
                    {
                      title: 'Job',
                      kind: 'name',
                      cell: (job) => (
                        <>
                          <a href={linkTo('jobs', { name: job.name })}>{job.name}</a> <State job={job} />
                        </>
                      ),
                    },
                    { title: 'Schedule', cell: (job) => <Pattern job={job} /> },
                    {
                      title: 'Last run',
                      cell: ({ runs: [run] }) =>
                        run === undefined ? (
                          <Muted>never</Muted>
                        ) : (
                          <>
                            <Badge tone={tones[run.result]}>{run.result}</Badge> <ExactTime at={run.startedAt} />
                          </>
                        ),
                    },
                    { title: 'Next', cell: (job) => <Next job={job} /> },
                    { title: 'Actions', kind: 'actions', cell: (job) => <Controls job={job} /> },
                  ]}
                />
                <Pager list={list} />
              </Card>
              <Runs jobs={list.rows} />
            </>
          )
        }
      </Loaded>
      {(once.error || (once.value?.total ?? 0) > 0) && (
        <Card title="Run once">
          <Loaded answer={once}>{(list) => <Once list={list} />}</Loaded>
        </Card>
      )}
      {Boolean(answer.value?.total) && <Charts kind="jobs" />}
    </>
  );
}

function Once({ list }: { list: View<'once'> }) {
  return (
    <>
      <Table
        label="Work that runs once"
        rows={list.rows}
        idOf={({ name }) => name}
        columns={[
          { title: 'Name', kind: 'name', cell: ({ name }) => name },
          {
            title: 'State',
            cell: ({ state, waiting }) => (
              <Badge tone={state === 'done' ? 'good' : 'info'}>{waiting > 0 ? `${state}, ${waiting} waiting` : state}</Badge>
            ),
          },
          { title: 'Process', cell: ({ process }) => <Process process={process} /> },
          { title: 'When', cell: ({ startedAt, endedAt }) => <Time at={endedAt ?? startedAt} /> },
        ]}
      />
      <Pager list={list} pager="once" />
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('jobs', {}, { name });
  const job = answer.value?.rows[0];
  return (
    <>
      <Heading title={name} path={[['Jobs', linkTo('jobs')]]} badge={job && <State job={job} />}>
        {job && <Controls job={job} />}
      </Heading>
      <Loaded answer={answer}>
        {() => (job === undefined ? <Notice tone="warning">There is no job with this name.</Notice> : <Job job={job} />)}
      </Loaded>
      <Charts kind="jobs" name={name} />
    </>
  );
}

function Job({ job }: { job: JobRow }) {
  const { name, definition, pause, requests, overdueSince, running, runs, absence } = job;
  return (
    <>
      {absence && <AbsenceNotice kind="job" absence={absence} />}
      {overdueSince && !absence && (
        <Notice tone="critical">
          A run was due <Time at={overdueSince} /> and has not started.{' '}
          {running === null ? (
            'Check that a process with this job is running.'
          ) : (
            <>
              The last run began <Time at={running.startedAt} />, and has not ended. Find out why it takes so long, and give the schedule a{' '}
              <code>timeLimitMs</code>.
            </>
          )}
        </Notice>
      )}
      {pause && (
        <Notice tone="warning">
          Paused by <Author {...pause} />
        </Notice>
      )}
      {requests.map((request) => (
        <Notice key={request.revision} tone="info">
          A run waits for a process. Requested by <Author {...request} />
        </Notice>
      ))}
      <Card>
        <Facts
          facts={{
            Schedule: <Pattern job={job} />,
            Next: <Next job={job} />,
            ...(definition && {
              Retries: definition.retries,
              'Time limit': definition.timeLimitMs === null ? 'none' : elapsed(definition.timeLimitMs),
              'Missed times': { skip: 'skipped, unless the last one is recent', last: 'the last one runs', all: 'all run' }[
                definition.missed
              ],
            }),
          }}
        />
      </Card>
      <Runs jobs={[job]} />
      <Card title="Runs">
        <Table
          label="Runs"
          rows={runs}
          idOf={({ dueAt, request }) => `${dueAt} ${request?.revision}`}
          empty="This job has not run yet."
          columns={[
            {
              title: 'Due',
              kind: 'name',
              cell: ({ dueAt, request }) => (
                <span title={fullTime(Date.parse(dueAt))}>
                  {zonedTime(Date.parse(dueAt))}
                  {request && <Detail>requested by {request.by ?? 'unknown'}</Detail>}
                </span>
              ),
            },
            { title: 'Result', kind: 'wide', cell: (run) => <Result run={run} /> },
            { title: 'Started', cell: ({ startedAt }) => <ExactTime at={startedAt} /> },
            {
              title: 'Took',
              kind: 'number',
              cell: ({ startedAt, endedAt, result }) =>
                endedAt ? elapsed(Date.parse(endedAt) - Date.parse(startedAt)) : result === 'running' && <Time at={startedAt} isAge />,
            },
            { title: 'Process', cell: ({ process }) => <Process process={process} /> },
            {
              title: 'Actions',
              kind: 'actions',
              cell: ({ dueAt, endedAt }) =>
                endedAt && (
                  <Action
                    label="Run again"
                    about={`for ${fullTime(Date.parse(dueAt))}`}
                    dialog={() => <Run name={name} dueAt={dueAt} hasProcess={!absence} />}
                  />
                ),
            },
          ]}
        />
      </Card>
    </>
  );
}

function Result({ run: { result, attempt, error, retryAt, earlierAttempts } }: { run: JobRun }) {
  return (
    <>
      <Badge tone={tones[result]}>{result}</Badge> {attempt > 1 && <Muted>in attempt {attempt} </Muted>}
      {retryAt && (
        <Muted>
          next attempt <Time at={retryAt} />
        </Muted>
      )}
      {error && <Detail>{error}</Detail>}
      {earlierAttempts.map(
        (one) =>
          one.attempt < attempt && (
            <Detail key={one.attempt}>
              Attempt {one.attempt} on {one.process?.host ?? 'an unknown host'}: {one.error ?? one.result}
            </Detail>
          ),
      )}
    </>
  );
}

function State({ job: { isOverdue, isFailing, pause, requests, absence } }: { job: JobRow }) {
  return (
    <>
      {absence && <AbsenceBadge absence={absence} />} {isOverdue && !absence && <Badge tone="critical">overdue</Badge>}{' '}
      {isFailing && <Badge tone="critical">failing</Badge>} {pause && <Badge tone="warning">paused</Badge>}{' '}
      {requests.length > 0 && <Badge tone="info">run requested</Badge>}
    </>
  );
}

function Pattern({ job: { definition } }: { job: JobInfo }) {
  if (definition === null) return <Muted>unknown</Muted>;
  if (definition.intervalMs !== undefined) return <>{definition.pattern}</>;
  return (
    <>
      <code class="pattern">{definition.pattern}</code> <Muted>{definition.timezone}</Muted>
    </>
  );
}

function Next({ job: { pause, nextAt, definition, absence } }: { job: JobRow }) {
  if (absence !== null && !absence.isUncertain) return <Muted>no process</Muted>;
  if (pause !== null) return <Muted>paused</Muted>;
  return nextAt === null && definition !== null ? <Muted>never</Muted> : <ExactTime at={nextAt} />;
}

function Runs({ jobs }: { jobs: readonly JobInfo[] }) {
  const given = Number(useParameter('minutes'));
  const chosen = rangesInMinutes.find((minutes) => minutes === given);
  if (jobs.length === 0) return null;
  const starts = jobs.flatMap(({ runs }) => runs.slice(0, jobs.length === 1 ? 20 : 1).map(({ startedAt }) => Date.parse(startedAt)));
  // Long enough to show the last run of every job.
  const minutes = chosen ?? rangesInMinutes.find((one) => one * 60_000 > now() - Math.min(now(), ...starts)) ?? 43_200;
  const lanes = jobs.map(({ name, runs }) => ({
    name,
    href: linkTo('jobs', { name }),
    spans: runs.toReversed().flatMap(({ earlierAttempts, ...run }) =>
      [...earlierAttempts.filter(({ attempt }) => attempt < run.attempt), run].map(({ startedAt, endedAt, result }) => ({
        from: Date.parse(startedAt),
        to: result === 'running' ? null : Date.parse(endedAt ?? startedAt),
        tone: tones[result],
        title: `${result} at ${clockTime(Date.parse(startedAt))}`,
      })),
    ),
  }));
  const options = rangesInMinutes.map((one) => [`${one}`, `Last ${duration(one * 60_000)}`] as const);
  return (
    <Card
      title="Timeline"
      note={`The store keeps the last 20 runs of a job. Times are in ${Intl.DateTimeFormat().resolvedOptions().timeZone}`}
      tools={
        <Choice
          label="Time shown"
          isInline
          value={`${minutes}`}
          options={options}
          onChange={(value) => replaceParameters({ minutes: value })}
        />
      }
    >
      <Timeline lanes={lanes} rangeMs={minutes * 60_000} />
    </Card>
  );
}

function Controls({ job }: { job: JobRow }) {
  const { name, pause, definition, absence, runs, requests } = job;
  const losses = [
    [runs.length, 'recorded run'],
    [requests.length, 'waiting request'],
    [pause === null ? 0 : 1, 'pause'],
  ] as const;
  const ignored = definition === null && (
    <Notice tone="warning">Only processes with a limited role have run this job, and they ignore this.</Notice>
  );
  const pausing = () => (
    <Dialog title={`Pause ${name}?`} verb="Pause" done={`${name} is paused.`} run={(reason) => call('jobs.pause', { name, reason })}>
      <p>No scheduled run starts until the job is resumed. A run in progress goes on.</p>
      {ignored}
    </Dialog>
  );
  return (
    <>
      <Action label={absence ? 'Request a run' : 'Run now'} about={name} dialog={() => <Run name={name} hasProcess={!absence} />} />
      {pause === null ? (
        <Action label="Pause" about={name} dialog={pausing} />
      ) : (
        <Action label="Resume" about={name} dialog={() => <Resume job={job} ifRevision={pause.revision} />} />
      )}
      {absence && <Forget kind="job" absence={absence} losses={losses} />}
    </>
  );
}

function Resume({ job, ifRevision }: { job: JobRow; ifRevision: string }) {
  const { name, definition } = job;
  // Another time of the pattern may pass while the dialog is open.
  const { runsAtResume } = useFeed('jobs', {}, { name }).value?.rows[0] ?? job;
  const runs = `${runsAtResume === 100 ? 'at least ' : ''}${count(runsAtResume, 'run')}`;
  return (
    <Dialog
      title={`Resume ${name}?`}
      verb="Resume"
      done={`${name} runs on its schedule again.`}
      run={(reason) => call('jobs.resume', { name, ifRevision, reason })}
    >
      <p>
        {runsAtResume > 0
          ? `This starts ${runs} now, for ${definition?.missed === 'last' ? 'the last time' : 'the times'} of the pause.`
          : (definition?.missed ?? 'skip') === 'skip'
            ? 'The times of the pause are skipped.'
            : 'No time fell into the pause, so nothing runs before the next time.'}
      </p>
    </Dialog>
  );
}

function Run({ name, dueAt, hasProcess }: { name: string; dueAt?: string; hasProcess: boolean }) {
  return (
    <Dialog
      title={hasProcess ? `Run ${name} now?` : `Request a run of ${name}?`}
      verb={hasProcess ? 'Run' : 'Request the run'}
      done={`A run of ${name} was requested.`}
      journal="recorded"
      run={(reason) => call('jobs.run', { name, dueAt, reason })}
    >
      <p>
        {hasProcess
          ? 'One process starts it as soon as no other run is in progress.'
          : 'No process has this job, so nothing runs now. The request waits until one starts.'}
        {dueAt && ` It receives ${fullTime(Date.parse(dueAt))} as its time.`}
      </p>
    </Dialog>
  );
}
