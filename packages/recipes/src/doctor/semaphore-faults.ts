import type { SemaphoreInfo } from '../semaphore/operations.ts';
import { commandLine, counted, type Examination, type Fault, grouped, isLongAgo, longWait, processOf, sinceOf } from './finding.ts';

export function examineSemaphores(semaphores: readonly SemaphoreInfo[], now: number): Examination {
  const held = semaphores.reduce((sum, { holders }) => sum + holders.length, 0);
  const waiting = semaphores.reduce((sum, { waiters }) => sum + waiters.length, 0);
  // Not a finding: a rolling deploy may change the limit.
  const disputed = semaphores.filter(({ askedLimits }) => askedLimits.length > 1).length;
  const facts = [counted(semaphores.length, 'semaphore'), `${grouped(held)} held`, `${grouped(waiting)} waiting`];
  if (disputed > 0) facts.push(`${grouped(disputed)} with conflicting limits`);
  return { faults: semaphores.flatMap((one) => faultsOf(one, now)), summary: semaphores.length === 0 ? 'none' : facts.join(', ') };
}

function faultsOf({ name, limit, setLimit, askedLimits, holders, waiters }: SemaphoreInfo, now: number): Fault[] {
  const [first] = waiters;
  if (first === undefined) return [];
  const evidence = [`${grouped(holders.length)} held, ${grouped(waiters.length)} waiting, with a limit of ${limit}`];
  if (setLimit !== null) evidence.push(`an operator has set the limit, and the code asks for ${askedLimits.join(' or ')}`);
  else if (askedLimits.length > 1) evidence.push(`the callers ask for the limits ${askedLimits.join(' and ')}, and the lowest applies`);
  evidence.push(`${processOf(first.process)} waits${sinceOf(first)}`);
  const fault = { severity: 'warning', subject: name, evidence } as const;
  if (setLimit === 0) {
    const title = `The semaphore ${name} has the limit 0, so its callers wait`;
    const cure = 'Reset the limit, or set a higher one, unless the work is meant to stay stopped.';
    return [{ ...fault, code: 'semaphore-closed', title, cure, command: commandLine('semaphores reset', [name]) }];
  }
  if (!isLongAgo(first.askedAt, now)) return [];
  const [oldest] = holders;
  return [
    {
      ...fault,
      code: 'semaphore-slow',
      title: `A process has waited for the semaphore ${name} for ${longWait}`,
      evidence: [...evidence, ...holders.map((one) => `${processOf(one.process)} holds the permit with the token ${one.token}`)],
      cure: 'If a holder hangs, restart it or release its permit. Its work may go on after a release. If all are busy, raise the limit.',
      command: oldest === undefined ? commandLine('semaphores', [name]) : commandLine('semaphores release', [name, oldest.token]),
    },
  ];
}
