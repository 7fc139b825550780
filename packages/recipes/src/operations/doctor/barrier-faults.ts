import type { KeyValue } from '@conclave/sdk';
import { count, grouped } from '@conclave/sdk/internal';
import { barrierKeys, barrierRoot, describeParticipant, isWaiting, memberIn, passedIn } from '../../barrier/layout.ts';
import type { BarrierInfo, BarrierList } from '../barrier/operations.ts';
import { entriesBelow } from '../core/named-keys.ts';
import { commandLine, type Examination, type Fault, isLongAgo, type LongWait, longWait, summaryOf } from './finding.ts';

/** @param kvs - keys of the list, which have the times of the arrivals */
export function examineBarriers(list: Pick<BarrierList, 'barriers' | 'hasMore'>, now: number, kvs: readonly KeyValue[]): Examination {
  const barriers = list.barriers.filter(({ kind }) => kind === 'barrier');
  const latches = list.barriers.filter(({ kind }) => kind === 'latch');
  const { entries } = entriesBelow(barrierRoot, kvs, (name, own) => ({ name, at: firstArrivalOf(name, own) }));
  const arrivals = new Map(entries.map(({ name, at }) => [name, at]));
  const facts = [barriers.length > 0 && count(barriers.length, 'barrier'), latches.length > 0 && count(latches.length, 'latch', 'latches')];
  const faults: Fault[] = [];
  const longWaits: LongWait[] = [];
  for (const barrier of barriers) {
    const firstArrival = arrivals.get(barrier.name) ?? null;
    if (barrier.needed === null || !isLongAgo(firstArrival, now)) continue;
    // Participants that are all there may have much to do.
    if (missingAt(barrier) === 0) longWaits.push(longWaitOf(barrier, firstArrival));
    else faults.push({ ...longWaitOf(barrier, firstArrival), severity: 'warning' });
  }
  return {
    faults: [...faults, ...latches.flatMap(latchFault)],
    longWaits,
    summary: summaryOf(facts, list.hasMore),
  };
}

function firstArrivalOf(name: string, kvs: readonly KeyValue[]): string | null {
  const keys = barrierKeys(name);
  const passed = passedIn(kvs.find(({ key }) => key === keys.passed));
  const waiting = kvs.flatMap((kv) => memberIn(kv) ?? []).filter((member) => isWaiting(member, passed));
  return waiting.flatMap(({ arrivedAt }) => arrivedAt ?? []).sort()[0] ?? null;
}

function longWaitOf(barrier: BarrierInfo, firstArrival: string | null): LongWait {
  const { name, needed, arrived, participants } = barrier;
  const missing = missingAt(barrier);
  return {
    code: 'barrier-slow',
    subject: name,
    title: `A process has waited at the barrier ${name} for ${longWait}`,
    evidence: [
      `${grouped(arrived)} of ${grouped(needed ?? 0)} have arrived, the first at ${firstArrival}`,
      ...(missing > 0 ? [`${count(missing, 'participant has', 'participants have')} died or never joined`] : []),
      ...participants.filter(({ state }) => state === 'working').map((one) => `${describeParticipant(one)} has joined, but not arrived`),
    ],
    cure: 'Start the participants that are missing, and restart those that hang.',
    command: commandLine('barriers', [name]),
  };
}

/** Returns the number of participants that have died or never joined, or 0 if the list may have left out working ones. */
function missingAt({ needed, arrived, participants }: BarrierInfo): number {
  const working = participants.filter(({ state }) => state === 'working').length;
  return participants.length > working ? Math.max(0, (needed ?? 0) - arrived - working) : 0;
}

function latchFault({ name, needed, arrived, lost, participants }: BarrierInfo): Fault[] {
  const gone = participants.filter(({ state }) => state === 'lost');
  const working = participants.filter(({ state }) => state === 'working').length;
  // A latch with spare participants opens without the lost ones.
  if (lost === 0 || arrived + working >= (needed ?? 0)) return [];
  return [
    {
      code: 'latch-participant-lost',
      severity: 'warning',
      subject: name,
      title: `The latch ${name} has lost ${count(lost, 'participant')}, and cannot open`,
      evidence: [`${grouped(arrived)} of ${needed} are done`, ...gone.map((one) => `${describeParticipant(one)} joined, and is gone`)],
      cure: 'Start the participant again. If its work is done or not needed, count it down. If the run is over, use conclave barriers remove.',
      command: commandLine('barriers count-down', [name, gone[0]?.participant ?? '']),
    },
  ];
}
