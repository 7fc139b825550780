/** Findings about services, schedules, groups and elections that have lost some of their processes, or lose them again and again. */

import { count, grouped, processName } from '@conclave/sdk/internal';
import { type Loss, summaryMs } from '../../core/presence/deaths.ts';
import type { Absences } from '../core/absence.ts';
import { commandLine, type Examination, type Fault, type LongWait } from './finding.ts';

/** Words for an entry and for its processes, by area. */
const words = {
  services: ['service', 'instances'],
  jobs: ['job', 'processes'],
  shards: ['group', 'members'],
  leaders: ['election', 'candidates'],
} as const;

type LossArea = keyof typeof words;

/** Longest time between two deaths of a crash loop. Kubernetes waits for up to 5 minutes before a restart. */
const loopGapMsMax = 600_000;
/** A crash loop has ended after this many of its gaps without a death, but not before `quietMsMin`. */
const quietGaps = 3;
const quietMsMin = 120_000;

/** Adds crash loops as findings, and partial losses as notices. */
export function withLosses(
  examination: Examination,
  { losses = [] }: Absences,
  { area, now }: { area: LossArea; now: number },
): Examination {
  const loops = losses.filter((loss) => isLooping(loss, now));
  const partial = losses.filter((loss) => !isLooping(loss, now) && isPartial(loss, now));
  return {
    ...examination,
    faults: [...examination.faults, ...loops.map((loss) => loopFault(loss, area))],
    losses: partial.map((loss) => noticeOf(loss, area)),
  };
}

function isLooping({ relapses }: Loss, now: number): boolean {
  const [before, last] = relapses.slice(-2).map(Date.parse);
  if (before === undefined || last === undefined) return false;
  return last - before < loopGapMsMax && now - last < Math.max(quietMsMin, quietGaps * (last - before));
}

function isPartial({ missing, running, deaths }: Loss, now: number): boolean {
  const noticedAt = deaths.at(-1)?.noticedAt ?? null;
  return missing > 0 && running > 0 && (noticedAt === null || now - Date.parse(noticedAt) < summaryMs);
}

function loopFault(loss: Loss, area: LossArea): Fault {
  const [noun, processes] = words[area];
  return {
    code: 'crash-loop',
    severity: 'warning',
    subject: loss.name,
    title: `The ${processes} of the ${noun} ${loss.name} keep dying soon after they start`,
    evidence: evidenceOf(loss, area),
    cure: 'Read the logs of these processes, and look at the latest changes. If they are ended on purpose, let them close their client first.',
    command: 'conclave changes',
  };
}

function noticeOf(loss: Loss, area: LossArea): LongWait {
  const { name, missing, running } = loss;
  const [noun, processes] = words[area];
  return {
    code: 'processes-lost',
    subject: name,
    title: `The ${noun} ${name} has lost ${grouped(missing)} of ${grouped(missing + running)} ${processes}`,
    evidence: evidenceOf(loss, area).slice(0, missing),
    cure: `Read the logs, and restart what hangs. Otherwise start ${count(missing, 'replacement')}. A process that is ended on purpose should close its client first.`,
    command: commandLine(area, [name]),
  };
}

function evidenceOf({ deaths }: Loss, area: LossArea): string[] {
  // The store shows the same for each of these causes.
  const causes = `it ${area === 'leaders' ? 'fails its health check, has thrown, ' : ''}hangs, is cut off or has died`;
  return deaths
    .toReversed()
    .map(
      ({ process, startedAt }) => `${processName(process)} started at ${startedAt}, and has dropped out without a clean stop: ${causes}`,
    );
}
