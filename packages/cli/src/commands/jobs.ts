import type { Absence, JobInfo, JobList, JobOrder, JobRun, OnceList } from '@conclave/recipes/operations';
import { type Command, confirmOptions, dryRunOption, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, exitCodes, Failure, Interruption, notFound } from '../failure.ts';
import { absenceState, absenceText } from '../output/absence.ts';
import { outcome } from '../output/change.ts';
import { details, line, table, type View } from '../output/layout.ts';
import { age, brief, count, duration, moment, processName, type Text, tinted } from '../output/text.ts';
import { parseTime } from '../values.ts';

const named = { arguments: { '<name>': 'Name of the job' }, complete: completeName };

const run: Command<{ name: string; at?: Date; wait?: boolean }> = {
  name: 'run',
  summary: 'Run a job now, also if it is paused',
  details: ['A process of the job starts the run as soon as no other is in progress. Until then, "conclave changes undo" withdraws it.'],
  examples: [
    ['Run it again, and wait for the result', 'conclave jobs run nightly-report --wait'],
    ['Repeat the run of one night', 'conclave jobs run nightly-report --at 2026-01-31T03:00:00Z'],
  ],
  ...named,
  options: {
    '--at <time>': { help: 'Time that the job receives. Default: now', parse: parseTime },
    '--wait': 'Wait for the end of the run, and fail unless it succeeds',
    ...reasonOption,
    ...dryRunOption,
  },
  async run({ name, at, wait }, cli) {
    if (await isDryRun(name, 'requests a run of', cli)) return;
    const changed = await (await cli.operations()).jobs.run(name, { dueAt: at, ...cli.change });
    const requested = `Requested a run of "${name}" (revision ${changed.revision}).`;
    if (wait !== true) return cli.show(changed, requested);
    cli.terminal.say(requested);
    const ended = await endOfRun(name, changed.revision, cli);
    cli.show({ ...changed, run: ended }, (shown) => runTable([shown.run]));
    if (ended.result !== 'succeeded') cli.exitCode = exitCodes.unfinished.code;
  },
};

const pause: Command<{ name: string }> = {
  name: 'pause',
  summary: 'Stop the scheduled runs of a job, and their retries',
  details: ['An attempt in progress goes on. A process with a limited role may ignore a pause.'],
  examples: [['Pause a job', "conclave jobs pause nightly-report --reason 'the database is moving'"]],
  ...named,
  options: { ...reasonOption, ...dryRunOption },
  async run({ name }, cli) {
    if (await isDryRun(name, 'pauses', cli)) return;
    const changed = await (await cli.operations()).jobs.pause(name, cli.change);
    cli.show(changed, outcome(changed, `Paused "${name}"`, `"${name}" is paused already`));
  },
};

const resume: Command<{ name: string }> = {
  name: 'resume',
  summary: 'End the pause of a job',
  examples: [['Let a job run again', 'conclave jobs resume nightly-report']],
  ...named,
  options: { ...reasonOption, ...dryRunOption },
  async run({ name }, cli) {
    if (await isDryRun(name, 'resumes', cli)) return;
    const changed = await (await cli.operations()).jobs.resume(name, cli.change);
    cli.show(changed, outcome(changed, `Resumed "${name}"`, `"${name}" is not paused`));
  },
};

const remove: Command<{ name: string }> = {
  name: 'remove',
  summary: 'Delete a job that no process schedules any more',
  details: ['This cannot be undone. A process that still has the job goes on without the pause, and stores the job again.'],
  examples: [['Clear away a job that is overdue for good', 'conclave jobs remove old-report']],
  ...named,
  options: { ...reasonOption, ...confirmOptions },
  async run({ name }, cli) {
    const ops = await cli.operations();
    const { job, revision, recordsDenied } = await ops.jobs.get(name, cli.request);
    // The condition covers the job's record, which a narrow role may not read.
    const ifRevision = recordsDenied === undefined ? revision : undefined;
    const plan = `This deletes the job "${name}" with the record of ${count(job.runs.length, 'run')}${job.pause ? ' and its pause' : ''}.`;
    if (await cli.confirm('Delete it?', plan, { job }))
      cli.show(await ops.jobs.remove(name, { ifRevision, ...cli.change }), `Removed "${name}".`);
  },
};

const once: Command<object> = {
  name: 'once',
  summary: 'List the work that runs only once: running, or done and remembered',
  examples: [['Has the migration run?', 'conclave jobs once']],
  options: watchOption,
  async run(_, cli) {
    const { jobs } = await cli.operations();
    await cli.list({ read: () => jobs.listOnce(cli.request), watch: () => jobs.watchOnce(), view: onceTable });
  },
};

const forget: Command<{ name: string }> = {
  name: 'forget',
  summary: 'Forget that work of "once" is done, so that it runs again',
  details: ['To retire a scheduled job instead, use "conclave forget job".'],
  examples: [['Let a migration run again', 'conclave jobs forget migrate-42']],
  arguments: { '<name>': 'Name from "conclave jobs once"' },
  options: { ...reasonOption, ...confirmOptions },
  complete: async (_, cli) => (await (await cli.operations()).jobs.listOnce(cli.request)).runs.map(({ name }) => name),
  async run({ name }, cli) {
    const { jobs } = await cli.operations();
    const { runs, problems } = await jobs.listOnce(cli.request);
    const found = runs.find((one) => one.name === name);
    if (found === undefined) {
      assertPermitted({ problems });
      throw notFound(
        'run of once',
        name,
        runs.map((one) => one.name),
        ...problems.slice(0, 1).map(({ message }) => message),
      );
    }
    if (found.state === 'running') throw new Failure('conflict', `"${name}" is still running, so nothing was changed`);
    const plan = line(`This forgets that "${name}" was done by `, processName(found.process), '. The next call runs it again.');
    if (await cli.confirm('Forget it?', plan, { run: found })) cli.show(await jobs.forgetOnce(name, cli.change), `Forgot "${name}".`);
  },
};

export const jobs: Command<{ name?: string }> = {
  name: 'jobs',
  summary: 'Show whether scheduled jobs have run; run, pause and resume them',
  details: ['A job is overdue when a time or a request has waited for 30 s: it has no process, or a run hangs.'],
  examples: [
    ['Is a job overdue or failing?', 'conclave jobs'],
    ['Did the nightly job run?', 'conclave jobs nightly-report'],
    ['Run it again', 'conclave jobs run nightly-report --wait'],
  ],
  arguments: { '[name]': 'Show the runs of this job' },
  options: watchOption,
  changeKind: 'job',
  verbs: [run, pause, resume, remove, once, forget],
  complete: completeName,
  async run({ name }, cli) {
    const ops = await cli.operations();
    if (name === undefined)
      return void (await cli.list({
        read: () => ops.jobs.list(cli.request),
        watch: () => ops.jobs.watch(),
        view: overview,
      }));
    // Rejects a mistyped name, for which a feed would wait.
    const first = await readJob(name, cli);
    await cli.list({
      read: async () => first,
      watch: () => ops.jobs.watchOne(name),
      view: ({ job, absent }) => (job === null ? `The job "${name}" was removed.` : jobDetails(job, absent?.[0])),
    });
  },
};

/** Returns a job. Points to the list of `once` if the name is there instead. */
async function readJob(name: string, cli: Context) {
  const { jobs } = await cli.operations();
  try {
    return await jobs.get(name, cli.request);
  } catch (error) {
    const { isConclaveError } = await import('@conclave/sdk');
    if (isConclaveError(error, 'invalid-argument') && (await jobs.listOnce(cli.request)).runs.some((one) => one.name === name))
      throw new Failure('not-found', `"${name}" is work that runs once, not a scheduled job`, '"conclave jobs once" lists those.');
    throw error;
  }
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).jobs.list(cli.request)).jobs.map(({ name }) => name);
}

/** Obeys `--dry-run`, which must reject a mistyped name too. */
async function isDryRun(name: string, action: string, cli: Context): Promise<boolean> {
  if (cli.options.dryRun !== true) return false;
  const { job } = await (await cli.operations()).jobs.get(name, cli.request);
  return cli.isDryRun(`This ${action} "${name}".`, { job });
}

/** Waits until the run that a revision has requested has no further attempt. */
async function endOfRun(name: string, revision: string, cli: Context): Promise<JobRun> {
  let told: string | undefined;
  for await (const { job } of cli.results((await cli.operations()).jobs.watchOne(name))) {
    const own = job?.runs.find(({ request }) => request?.revision === revision);
    if (own?.endedAt) return own;
    const isWaiting = job?.requests.some((request) => request.revision === revision) === true;
    if (own === undefined && !isWaiting) throw new Failure('unfinished', `the request for "${name}" was withdrawn`);
    if (own === undefined && job?.isOverdue === true && job.running === null)
      throw new Failure(
        'unfinished',
        `"${name}" is overdue, so it seems to have no process`,
        `The request still waits. "conclave changes undo ${revision}" withdraws it.`,
      );
    const state = own === undefined ? 'Waiting for a process to start it.' : `Attempt ${own.attempt}: ${own.result}.`;
    if (state !== told) cli.terminal.say(state);
    told = state;
  }
  throw new Interruption(`the run of "${name}" is not cancelled`);
}

function stateOf({ running, isOverdue, isFailing, pause, requests }: JobInfo, absence: Absence | undefined): Text {
  const states = [
    absence !== undefined && absenceState(absence),
    isOverdue && tinted('bad', 'overdue'),
    isFailing && tinted('bad', 'failing'),
    pause !== null && tinted('warn', 'paused'),
    running !== null && tinted('good', 'running'),
    requests.length > 0 && 'requested',
  ].filter((state) => state !== false);
  return states.length === 0 ? tinted('good', 'ok') : states.map((state, at) => [at === 0 ? '' : ', ', state]);
}

function resultOf({ result }: JobRun): Text {
  return tinted(
    result === 'succeeded' || result === 'running' ? 'good' : result === 'retrying' || result === 'interrupted' ? 'warn' : 'bad',
    result,
  );
}

function overview({ jobs: all, absent = [] }: JobList): View {
  const absences = new Map(absent.map((absence) => [absence.name, absence]));
  const rows = all.map((job) => {
    const [last] = job.runs;
    return [
      job.name,
      job.definition?.pattern ?? null,
      stateOf(job, absences.get(job.name)),
      age(last?.startedAt),
      last ? resultOf(last) : null,
      job.pause || absences.has(job.name) ? null : age(job.nextAt),
    ];
  });
  return table(['JOB', 'SCHEDULE', 'STATE', 'LAST RUN', 'RESULT', 'NEXT'], rows, 'No job is scheduled.');
}

function scheduleOf({ definition }: JobInfo): string {
  if (definition === null) return 'unknown: its processes ignore pauses and requests';
  return definition.intervalMs === undefined ? `${definition.pattern} (${definition.timezone})` : definition.pattern;
}

function jobDetails(job: JobInfo, absence: Absence | undefined): View {
  const { name, pause, requests, overdueSince, nextAt, runs } = job;
  const order = ({ at, by, reason }: JobOrder): Text => [age(at), by === null ? '' : ` by ${by}`, reason === null ? '' : `: ${reason}`];
  return [
    details([
      ['Job', name],
      ['Schedule', scheduleOf(job)],
      ['State', stateOf(job, absence)],
      absence !== undefined && ['Processes', absenceText(absence)],
      overdueSince !== null && ['Overdue since', moment(overdueSince)],
      pause === null ? ['Next', absence === undefined ? moment(nextAt) : 'none without a process'] : ['Paused', order(pause)],
      ...requests.map((request) => ['Requested', order(request)] as const),
      !!runs[0]?.retryAt && ['Next attempt', moment(runs[0].retryAt)],
      !!runs[0]?.error && ['Last error', runs[0].error],
    ]),
    '',
    runTable(runs),
  ];
}

function runTable(runs: readonly JobRun[]): View {
  const rows = runs.map((one) => [
    one.dueAt.replace('.000Z', 'Z'),
    age(one.startedAt),
    one.endedAt && duration(Math.max(0, Date.parse(one.endedAt) - Date.parse(one.startedAt))),
    [resultOf(one), one.attempt > 1 ? ` (attempt ${one.attempt})` : ''],
    processName(one.process),
    one.request === null ? 'schedule' : (one.request.by ?? 'request'),
    one.error && brief(one.error),
  ]);
  return table(['DUE', 'STARTED', 'TOOK', 'RESULT', 'PROCESS', 'BY', 'ERROR'], rows, 'It has not run yet.');
}

function onceTable({ runs }: OnceList): View {
  const rows = runs.map((one) => [one.name, one.state, processName(one.process), age(one.startedAt), age(one.endedAt), one.waiting]);
  return table(['NAME', 'STATE', 'PROCESS', 'STARTED', 'ENDED', 'WAITING'], rows, 'No run of once is running or remembered.');
}
