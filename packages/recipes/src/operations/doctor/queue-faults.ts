import { count, grouped } from '@conclave/sdk/internal';
import { describeProcess } from '../../core/identity.ts';
import type { QueueConsumerInfo } from '../queue/consumer-info.ts';
import type { WorkQueueInfo } from '../queue/operations.ts';
import { commandLine, type Examination, type Fault, type Finding, findingsOf } from './finding.ts';

/** Fields that all faults of a queue start from. */
type About = Pick<Fault, 'subject' | 'evidence' | 'command'>;

/** Verbs of `conclave queues`. A queue with such a name must follow two dashes. */
const verbs = ['items', 'pause', 'resume', 'run', 'remove', 'retry', 'discard', 'purge'];

export function examineQueues(queues: readonly WorkQueueInfo[]): Examination {
  const waiting = queues.reduce((sum, one) => sum + one.waiting, 0);
  const summary = queues.length === 0 ? 'none' : `${count(queues.length, 'queue')}, ${grouped(waiting)} waiting`;
  return { faults: queues.flatMap(faultsOf), summary };
}

/** Returns the findings of one queue, which the doctor may have put into a group with those of others. */
export function findingsOfQueue(queue: WorkQueueInfo): Finding[] {
  return findingsOf('queues', faultsOf(queue));
}

function faultsOf(queue: WorkQueueInfo): Fault[] {
  const { name, waiting, delayed, running, dead } = queue;
  const about = {
    subject: name,
    evidence: [`${grouped(waiting)} waiting, ${grouped(delayed)} delayed, ${grouped(running)} running, ${grouped(dead)} dead`],
    command: commandLine(verbs.includes(name) ? 'queues --' : 'queues', [name]),
  };
  return [...consumerFaults(queue, about), ...pauseFaults(queue, about), ...itemFaults(queue, about)];
}

function consumerFaults({ name, oldestAt, isUnattended, isSlow, consumers }: WorkQueueInfo, about: About): Fault[] {
  const faults: Fault[] = [];
  if (isUnattended) {
    faults.push({
      ...about,
      code: 'queue-unattended',
      severity: 'critical',
      title: `The queue ${name} has items, but no consumer`,
      evidence: oldestAt === null ? about.evidence : [...about.evidence, `an item has waited since ${oldestAt}`],
      cure: 'Start a consumer. If the queue is no longer used, purge it.',
    });
  }
  if (isSlow) {
    faults.push({
      ...about,
      code: 'queue-slow',
      severity: 'warning',
      title: `An item of the queue ${name} has waited for more than 5 minutes`,
      evidence: [...about.evidence, `it has waited since ${oldestAt}`, ...consumers.filter((one) => one.isFull || one.isHung).map(loadOf)],
      cure: consumers.some(({ isHung }) => isHung)
        ? 'A consumer seems hung: restart its process, which repeats its items, and set timeLimitMs. If its items just take long, run more consumers.'
        : 'If the bodies hang, set timeLimitMs. Otherwise run more consumers, or raise their concurrency.',
    });
  }
  // Without a time limit, a hang is only a suspicion, which the finding of a slow queue already names.
  const hung = consumers.filter(({ isHung, timeLimitMs }) => isHung && !(isSlow && timeLimitMs === null));
  if (hung.length > 0) {
    faults.push({
      ...about,
      code: 'consumer-hung',
      severity: 'warning',
      title: `The queue ${name} has ${count(hung.length, 'hung consumer')}`,
      evidence: [...about.evidence, ...hung.map(loadOf)],
      cure: 'Restart the process, and its items are repeated. End the body when item.signal aborts. If items need longer, set timeLimitMs to that time.',
    });
  }
  return faults;
}

function pauseFaults({ name, pause, isPausedForLong }: WorkQueueInfo, about: About): Fault[] {
  if (!pause || !isPausedForLong) return [];
  const author = `paused by ${pause.by ?? 'an unknown person'} at ${pause.at ?? 'an unknown time'}${pause.reason ? `: ${pause.reason}` : ''}`;
  return [
    {
      ...about,
      code: 'queue-paused',
      severity: 'warning',
      title: `The queue ${name} has been paused for more than 15 minutes`,
      evidence: [...about.evidence, author],
      cure: 'Resume it, unless the reason for the pause still holds.',
      command: commandLine('queues resume', [name]),
    },
  ];
}

function itemFaults({ name, dead, isFull, maxItems, pause, lastFailure }: WorkQueueInfo, about: About): Fault[] {
  const faults: Fault[] = [];
  if (isFull) {
    const cure = `It refuses new items. ${pause ? 'Resume it' : 'Run more consumers'}, retry or discard its dead letters, or raise maxItems.`;
    const evidence = [...about.evidence, `its limit of ${grouped(maxItems ?? 0)} includes dead letters`];
    faults.push({ ...about, code: 'queue-full', severity: 'critical', title: `The queue ${name} is full`, evidence, cure });
  }
  if (dead > 0) {
    faults.push({
      ...about,
      code: 'dead-letters',
      severity: 'warning',
      title: `The queue ${name} has ${count(dead, 'dead letter')}`,
      evidence: lastFailure?.error ? [...about.evidence, failureOf(lastFailure)] : about.evidence,
      cure: 'Such items have used up all attempts. Remove the cause that their errors name, then retry or discard them.',
    });
  }
  return faults;
}

function failureOf({ error, failedAt, isLatest }: NonNullable<WorkQueueInfo['lastFailure']>): string {
  return `${isLatest ? 'the latest error' : 'one of the errors'}${failedAt === null ? '' : `, at ${failedAt}`}: ${error}`;
}

function nameOf({ id, process }: QueueConsumerInfo): string {
  return process === null ? `the consumer with the lease ${id}` : describeProcess(process);
}

function loadOf(consumer: QueueConsumerInfo): string {
  const { running, abandoned, concurrency, busySince, timeLimitMs } = consumer;
  const since = busySince ? `, the oldest since ${busySince}` : '';
  const limit = timeLimitMs ? `, with a time limit of ${grouped(timeLimitMs)} ms` : '';
  return `${nameOf(consumer)} runs ${running + abandoned} of ${count(concurrency, 'item')}${since}${limit}`;
}
