import type { KeyValue } from '@conclave/sdk';
import { namePart } from '../core/arguments.ts';
import { describeProcess, type ProcessInfo, processIn, timeIn } from '../core/identity.ts';
import { folderNeeds, type RecipeNeeds } from '../core/key-needs.ts';

export const barrierRoot = 'conclave/barrier/1/';
export const latchRoot = 'conclave/latch/1/';

export interface BarrierKeys {
  readonly all: string;
  /** Holds the revision of the latest arrival that was let through. Its version counts the rounds. */
  readonly passed: string;
  /** Prefix of the records of the participants, each under its lease and named after it. */
  readonly members: string;
}

export function barrierKeys(name: string): BarrierKeys {
  const all = `${barrierRoot}${namePart(name)}/`;
  return { all, passed: `${all}passed`, members: `${all}members/` };
}

/** Record of a participant of a barrier. */
export interface Member {
  readonly participant: string | null;
  readonly process: ProcessInfo | null;
  readonly parties: number;
  /** Stays set after the round, until the next write. */
  readonly hasArrived: boolean;
  /** Time of the arrival, by the clock of the process. Null in the records of earlier releases. */
  readonly arrivedAt: string | null;
  readonly kv: KeyValue;
}

/** Saves parsing each record again for each arrival. */
const parsed = new WeakMap<KeyValue, Member | undefined>();

/** Returns undefined for a key that no participant wrote. */
export function memberIn(kv: KeyValue): Member | undefined {
  return parsed.getOrInsertComputed(kv, parseMember);
}

function parseMember(kv: KeyValue): Member | undefined {
  const record = recordIn(kv);
  const { participant, parties, hasArrived } = record;
  const arrivedAt = timeIn(record['arrivedAt']);
  if (kv.lease === 0n || typeof parties !== 'number' || typeof hasArrived !== 'boolean') return undefined;
  return {
    participant: typeof participant === 'string' ? participant : null,
    process: processIn(record),
    parties,
    hasArrived,
    arrivedAt,
    kv,
  };
}

/** Returns the revision up to which arrivals were let through; 0 if the key is missing or invalid. */
export function passedIn(kv: KeyValue | undefined): bigint {
  return kv !== undefined && /^\d{1,19}$/.test(kv.value) && BigInt(kv.value) < kv.modRevision ? BigInt(kv.value) : 0n;
}

export function isWaiting({ hasArrived, kv }: Member, passed: bigint): boolean {
  return hasArrived && kv.modRevision > passed;
}

export interface LatchKeys {
  readonly all: string;
  /** Holds the count. Its create revision tells a latch from an earlier one with the same name. */
  readonly count: string;
  /** Exists for a moment, under the lease of the call that creates the latch. */
  readonly creating: string;
  /** Prefixes of the participants that have counted, that have joined, and whose lease lives. */
  readonly done: string;
  readonly joined: string;
  readonly alive: string;
}

export function latchKeys(name: string): LatchKeys {
  const all = `${latchRoot}${namePart(name)}/`;
  return { all, count: `${all}count`, creating: `${all}creating`, done: `${all}done/`, joined: `${all}joined/`, alive: `${all}alive/` };
}

/** Participant of a latch. */
export interface Entrant {
  readonly participant: string;
  readonly state: 'done' | 'working' | 'lost';
  readonly kv: KeyValue;
}

/** Returns the participants among the keys of a latch. */
export function entrantsIn(keys: LatchKeys, kvs: readonly KeyValue[]): Entrant[] {
  const present = new Set(kvs.map(({ key }) => key));
  return kvs.flatMap((kv): Entrant[] => {
    if (kv.key.startsWith(keys.done)) return [{ participant: kv.key.slice(keys.done.length), state: 'done', kv }];
    const participant = kv.key.slice(keys.joined.length);
    if (!kv.key.startsWith(keys.joined) || present.has(keys.done + participant)) return [];
    return [{ participant, state: present.has(keys.alive + participant) ? 'working' : 'lost', kv }];
  });
}

/** Returns the fields of a record; none if it is not JSON. */
export function recordIn({ value }: KeyValue): Readonly<Record<string, unknown>> {
  try {
    return Object(JSON.parse(value)) as Record<string, unknown>;
  } catch {
    return {};
  }
}

/** Returns a text for messages, such as `"eu" (import on web-3, pid 41)`. */
export function describeParticipant({ participant, process }: Pick<Member, 'participant' | 'process'>): string {
  if (participant === null) return process === null ? 'a participant' : describeProcess(process);
  return JSON.stringify(participant) + (process === null ? '' : ` (${describeProcess(process)})`);
}

export const barrierNeeds: RecipeNeeds = (owner) => folderNeeds(owner, barrierRoot, latchRoot);
