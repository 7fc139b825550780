import type { KeyValue } from '@conclave/sdk';
import { barrierKeys, barrierRoot, describeParticipant, isWaiting, memberIn, passedIn } from '../barrier/layout.ts';
import type { BarrierInfo, BarrierList } from '../barrier/operations.ts';
import { entriesBelow } from '../core/named-keys.ts';
import { commandLine, counted, type Examination, type Fault, grouped, isLongAgo, longWait, summaryOf } from './finding.ts';

/** @param kvs - keys of the list, which have the times of the arrivals */
export function examineBarriers(list: Pick<BarrierList, 'barriers' | 'hasMore'>, now: number, kvs: readonly KeyValue[]): Examination {
  const barriers = list.barriers.filter(({ kind }) => kind === 'barrier');
  const latches = list.barriers.filter(({ kind }) => kind === 'latch');
  const { entries } = entriesBelow(barrierRoot, kvs, (name, own) => ({ name, at: firstArrivalOf(name, own) }));
  const arrivals = new Map(entries.map(({ name, at }) => [name, at]));
  const facts = [
    barriers.length > 0 && counted(barriers.length, 'barrier'),
    latches.length > 0 && counted(latches.length, 'latch', 'latches'),
  ];
  return {
    faults: [...barriers.flatMap((one) => barrierFault(one, arrivals.get(one.name) ?? null, now)), ...latches.flatMap(latchFault)],
    summary: summaryOf(facts, list.hasMore),
  };
}

function firstArrivalOf(name: string, kvs: readonly KeyValue[]): string | null {
  const keys = barrierKeys(name);
  const passed = passedIn(kvs.find(({ key }) => key === keys.passed));
  const waiting = kvs.flatMap((kv) => memberIn(kv) ?? []).filter((member) => isWaiting(member, passed));
  return waiting.flatMap(({ arrivedAt }) => arrivedAt ?? []).sort()[0] ?? null;
}

function barrierFault({ name, needed, arrived, participants }: BarrierInfo, firstArrival: string | null, now: number): Fault[] {
  if (needed === null || !isLongAgo(firstArrival, now)) return [];
  const working = participants.filter(({ state }) => state === 'working');
  const absent = needed - arrived - working.length;
  // The list may have left out working participants.
  const isComplete = participants.length > working.length;
  return [
    {
      code: 'barrier-slow',
      severity: 'warning',
      subject: name,
      title: `A process has waited at the barrier ${name} for ${longWait}`,
      evidence: [
        `${grouped(arrived)} of ${grouped(needed)} have arrived, the first at ${firstArrival}`,
        ...(absent > 0 && isComplete ? [`${counted(absent, 'participant has', 'participants have')} died or never joined`] : []),
        ...working.map((one) => `${describeParticipant(one)} has joined, but not arrived`),
      ],
      cure: 'Start the participants that are missing, and restart those that hang.',
      command: commandLine('barriers', [name]),
    },
  ];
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
      title: `The latch ${name} has lost ${counted(lost, 'participant')}, and cannot open`,
      evidence: [`${grouped(arrived)} of ${needed} are done`, ...gone.map((one) => `${describeParticipant(one)} joined, and is gone`)],
      cure: 'Start the participant again. If its work is done or not needed, count it down. If the run is over, use conclave barriers remove.',
      command: commandLine('barriers count-down', [name, gone[0]?.participant ?? '']),
    },
  ];
}
