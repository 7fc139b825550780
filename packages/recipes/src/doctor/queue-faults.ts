import type { WorkQueueInfo } from '../queue/operations.ts';
import { commandLine, counted, type Examination, type Fault, grouped } from './finding.ts';

export function examineQueues(queues: readonly WorkQueueInfo[]): Examination {
  const waiting = queues.reduce((sum, one) => sum + one.waiting, 0);
  const summary = queues.length === 0 ? 'none' : `${counted(queues.length, 'queue')}, ${grouped(waiting)} waiting`;
  return { faults: queues.flatMap(faultsOf), summary };
}

function faultsOf({ name, waiting, delayed, running, dead, oldestAt, isUnattended, isSlow, isFull }: WorkQueueInfo): Fault[] {
  const evidence = [`${grouped(waiting)} waiting, ${grouped(delayed)} delayed, ${grouped(running)} running, ${grouped(dead)} dead`];
  const about = { subject: name, evidence, command: commandLine('queues', [name]) };
  const faults: Fault[] = [];
  if (isUnattended) {
    faults.push({
      ...about,
      code: 'queue-unattended',
      severity: 'critical',
      title: `The queue ${name} has items, but no consumer`,
      evidence: oldestAt === null ? evidence : [...evidence, `an item has waited since ${oldestAt}`],
      cure: 'Start a consumer. If the queue is no longer used, purge it.',
    });
  }
  if (isSlow) {
    faults.push({
      ...about,
      code: 'queue-slow',
      severity: 'warning',
      title: `An item of the queue ${name} has waited for more than 5 minutes`,
      evidence: [...evidence, `it has waited since ${oldestAt}`],
      cure: 'If the bodies hang, set timeLimitMs. Otherwise run more consumers, or raise their concurrency.',
    });
  }
  if (isFull) {
    const cure = 'It refuses new items. Run more consumers, retry or discard its dead letters, or raise maxItems.';
    faults.push({ ...about, code: 'queue-full', severity: 'critical', title: `The queue ${name} is full`, cure });
  }
  if (dead > 0) {
    const cure = 'Remove the cause that their errors name, then retry or discard them.';
    faults.push({
      ...about,
      code: 'dead-letters',
      severity: 'warning',
      title: `The queue ${name} has ${counted(dead, 'dead letter')}`,
      cure,
    });
  }
  return faults;
}
