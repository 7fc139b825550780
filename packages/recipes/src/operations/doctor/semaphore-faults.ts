import { count, grouped, processName } from '@conclave/sdk/internal';
import type { SemaphoreInfo } from '../semaphore/operations.ts';
import { commandLine, type Examination, type Fault, isLongAgo, type LongWait, longWait, sinceOf } from './finding.ts';

export function examineSemaphores(semaphores: readonly SemaphoreInfo[], now: number): Examination {
  const held = semaphores.reduce((sum, { holders }) => sum + holders.length, 0);
  const waiting = semaphores.reduce((sum, { waiters }) => sum + waiters.length, 0);
  // Not a finding: a rolling deploy may change the limit.
  const disputed = semaphores.filter(({ askedLimits }) => askedLimits.length > 1).length;
  const facts = [count(semaphores.length, 'semaphore'), `${grouped(held)} held`, `${grouped(waiting)} waiting`];
  if (disputed > 0) facts.push(`${grouped(disputed)} with conflicting limits`);
  const closed = semaphores.filter(({ setLimit, waiters }) => setLimit === 0 && waiters.length > 0);
  const slow = semaphores.filter(({ setLimit, waiters }) => setLimit !== 0 && isLongAgo(waiters[0]?.askedAt ?? null, now));
  return { faults: closed.map(closedFault), longWaits: slow.map(longWaitOf), summary: semaphores.length === 0 ? 'none' : facts.join(', ') };
}

function closedFault(semaphore: SemaphoreInfo): Fault {
  const { name } = semaphore;
  return {
    code: 'semaphore-closed',
    severity: 'warning',
    subject: name,
    title: `The semaphore ${name} has the limit 0, so its callers wait`,
    evidence: evidenceOf(semaphore),
    cure: 'Reset the limit, or set a higher one, unless the work is meant to stay stopped.',
    command: commandLine('semaphores reset', [name]),
  };
}

function longWaitOf(semaphore: SemaphoreInfo): LongWait {
  const { name, holders } = semaphore;
  const [oldest] = holders;
  return {
    code: 'semaphore-slow',
    subject: name,
    title: `A process has waited for the semaphore ${name} for ${longWait}`,
    evidence: [
      ...evidenceOf(semaphore),
      ...holders.map((one) => `${processName(one.process)} holds the permit with the token ${one.token}`),
    ],
    cure: 'Standbys need no cure. If a holder hangs, restart it or release its permit. Its work may go on after a release. If all are busy, raise the limit.',
    command: oldest === undefined ? commandLine('semaphores', [name]) : commandLine('semaphores release', [name, oldest.token]),
  };
}

function evidenceOf({ limit, setLimit, askedLimits, holders, waiters }: SemaphoreInfo): string[] {
  const evidence = [`${grouped(holders.length)} held, ${grouped(waiters.length)} waiting, with a limit of ${limit}`];
  if (setLimit !== null) evidence.push(`an operator has set the limit, and the code asks for ${askedLimits.join(' or ')}`);
  else if (askedLimits.length > 1) evidence.push(`the callers ask for the limits ${askedLimits.join(' and ')}, and the lowest applies`);
  return [...evidence, ...waiters.slice(0, 1).map((first) => `${processName(first.process)} waits${sinceOf(first)}`)];
}
