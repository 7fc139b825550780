import { Random } from '@conclave/testing';
import { type Fault, randomFault } from './faults.ts';
import { reads, writes } from './questions.ts';

export interface Plan {
  /** The end of the member that has written the data. After a kill, a start must replay the log and complete the index. */
  readonly origin: 'stopped' | 'killed';
  /** Names of questions, and `damage`, `start`, `stop`, `defragment` and `snapshot`. */
  readonly steps: readonly string[];
  /** Undefined for a control. */
  readonly fault?: Fault | undefined;
}

/** A member stops at the first damage that it meets, so the order is random: each question must get the chance to be that one. */
export function planOf(seed: number): Plan {
  const random = new Random(seed);
  const steps = shuffled(random, Object.keys(reads));
  let at = 0;
  for (const name of Object.keys(writes)) {
    at += random.below(4);
    steps.splice(at++, 0, name);
  }
  if (random.chance(0.08)) steps.splice(random.below(4), 0, 'defragment');
  const ending = random.next();
  if (ending < 0.15) steps.splice(random.chance(0.6) ? 0 : random.below(steps.length), steps.length, 'snapshot');
  // Most damage precedes all reads, which would fill the caches.
  const damageAt = random.chance(0.4) ? 0 : 1 + (random.chance(0.75) ? 0 : random.below(steps.length));
  steps.unshift('start');
  steps.splice(damageAt, 0, 'damage');
  if (ending > 0.8) steps.push('stop', 'start', ...shuffled(random, Object.keys(reads)));
  return { origin: random.chance(0.3) ? 'killed' : 'stopped', steps, fault: randomFault(random) };
}

function shuffled(random: Random, names: readonly string[]): string[] {
  const result: string[] = [];
  for (const name of names) result.splice(random.below(result.length + 1), 0, name);
  return result;
}
