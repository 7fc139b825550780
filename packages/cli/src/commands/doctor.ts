import type { Check, Diagnosis, Finding, Notice } from '@conclave/recipes/operations';
import { patienceOf, reachMachines } from '../cluster/status.ts';
import { whileShowing } from '../cluster/waiting.ts';
import { type Command, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { exitCodes, failureOf } from '../failure.ts';
import { details, line, paragraph, table, type View } from '../output/layout.ts';
import { count, tinted } from '../output/text.ts';

const stateTones = { passed: 'good', failed: 'bad', skipped: 'warn' } as const;
const levelTones = { critical: 'bad', warning: 'warn', notice: 'dim' } as const;

export const doctor: Command = {
  name: 'doctor',
  summary: 'Find what is wrong with the cluster and the recipes, and how to fix it',
  details: [
    'It looks for members that are down or behind, a missing leader, alarms, a quota that is near, history that will fill the quota, certificates near their end, machines of conclave serve that wait or have stopped, backups that fail or are late, only two voters under serve, possible deadlocks, blocked locks and elections, barriers and latches that lack a participant, shards that cannot move or whose lists differ, full counters, overdrawn rate limits, overdue and failing jobs, trouble in queues, services without a healthy instance, elections without a leader, crash loops, refused settings and invalid flags. It changes nothing. A wait of five minutes for a lock, a semaphore or a barrier may be healthy, so it is a notice, which does not change the exit code. So is the loss of only some processes.',
    `It exits with 0 if every check has passed, ${exitCodes.warning.code} for warnings, ${exitCodes.critical.code} for a critical finding, and ${exitCodes.incomplete.code} if it found nothing but had to skip a check. If no member answers, it prints the cure and exits with ${exitCodes.unavailable.code}. If a service, a job, shards or an election have lost processes, it looks again for 3 s.`,
  ],
  examples: [
    ['Is all well, and what should I do?', 'conclave doctor'],
    ['Feed a monitor', 'conclave doctor --json'],
  ],
  options: watchOption,
  async run(_, cli) {
    const ops = await reachMachines(cli).catch((error: unknown) => failWithCure(error, cli));
    const last = await cli.list({
      read: () => whileShowing(cli, 'Examining', ops.doctor.check({ ...patienceOf(cli), ...cli.request })),
      watch: () => ops.doctor.watch(patienceOf(cli)),
      select: (diagnosis) => ({
        ...diagnosis,
        findings: diagnosis.findings.map((finding) => withConnection(finding, cli)),
        ...(diagnosis.notices && { notices: diagnosis.notices.map((notice) => withConnection(notice, cli)) }),
      }),
      view,
    });
    cli.soundsComplete = true;
    // An area may have passed only because this namespace is empty, even if another area has a critical finding.
    if (last?.checks.some(({ state }) => state === 'passed')) await cli.nameOtherNamespaces();
    cli.suggestPrefix(last?.checks ?? []);
    if (last !== undefined && cli.options.watch !== true) cli.exitCode = exitCodeOf(last);
  },
};

/** Adds the doctor's fix to the error of a store that cannot be reached. */
async function failWithCure(error: unknown, cli: Context): Promise<never> {
  const failure = failureOf(error, cli.address);
  if (failure.kind !== 'unavailable') throw error;
  // The members have had their time to answer.
  const { findings } = await (await cli.operations()).doctor.check({ deadlineMs: 100, ...cli.request });
  failure.hints.push(...findings.filter(({ code }) => code === 'cluster-unreachable').map(({ title, cure }) => `${title}. ${cure}`));
  throw failure;
}

export function withConnection<T extends Notice>(finding: T, cli: Context): T {
  return { ...finding, cure: cli.withConnection(finding.cure), command: finding.command && cli.withConnection(finding.command) };
}

function exitCodeOf({ findings, checks }: Diagnosis): number {
  if (findings[0] !== undefined) return exitCodes[findings[0].severity].code;
  return checks.some(({ state }) => state === 'skipped') ? exitCodes.incomplete.code : 0;
}

function view({ findings, notices = [], checks }: Diagnosis): View {
  const rows = checks.map(({ area, state, summary }) => [area, tinted(stateTones[state], state), summary]);
  return [
    [...findings, ...notices].map(findingView),
    table(['CHECK', 'RESULT', 'DETAILS'], rows),
    '',
    verdictOf(findings, notices, checks),
  ];
}

export function findingView({ severity, title, evidence, cure, command }: Notice & Partial<Finding>): View {
  return [
    paragraph([tinted(levelTones[severity ?? 'notice'], `${severity ?? 'notice'}: `), tinted('strong', title)]),
    details([...evidence.map((text, at) => [at === 0 ? '  Evidence' : '', text] as const), ['  Cure', cure]]),
    // A table would break the line, which is there to be copied.
    command !== null && line(tinted('dim', '  Run       '), command),
    '',
  ];
}

function verdictOf(findings: readonly Finding[], notices: readonly Notice[], checks: readonly Check[]): View {
  const sumOf = (severity: Finding['severity']): number =>
    findings.reduce((sum, one) => sum + (one.severity === severity ? one.count : 0), 0);
  const critical = sumOf('critical');
  const warnings = sumOf('warning');
  const skipped = checks.filter(({ state }) => state === 'skipped').length;
  const parts = [
    critical > 0 && count(critical, 'critical finding'),
    warnings > 0 && count(warnings, 'warning'),
    skipped > 0 && `${count(skipped, 'check')} skipped`,
  ].filter(Boolean);
  if (parts.length === 0 && notices.some(({ code }) => code === 'processes-lost'))
    return tinted('warn', 'All checks have passed, but some processes have died, hang or are unhealthy. Read the notices.');
  if (parts.length === 0 && notices.length > 0) return tinted('good', 'All checks have passed. Read the notices if work seems stuck.');
  if (parts.length === 0) return tinted('good', 'All is well.');
  return tinted(critical > 0 ? 'bad' : 'warn', `${findings.length === 0 ? 'Nothing found, but ' : ''}${parts.join(', ')}.`);
}
