import { toLine } from '../core/failure-reason.ts';
import type { Health } from '../core/health-checker.ts';
import { type ProcessInfo, processIn, timeIn } from '../core/identity.ts';
import { type InstanceValues, instanceIn, overrideIn } from './instance.ts';

/** Fields that an entry has beside the values of its instance. Releases that do not know them ignore them. */
export interface InstanceDetails extends Partial<ProcessInfo> {
  /** Time of the call of `register`. */
  readonly since?: string | undefined;
  readonly health?: Health | undefined;
  /** Present if the instance would be `up`, but for its health check. */
  readonly setBy?: 'health' | undefined;
}

/** Author, reason and time of an overridden field. */
export interface OverrideNote {
  readonly by: string | null;
  readonly reason: string | null;
  readonly at: string | null;
}

/**
 * Cause for which an instance gets no calls. The first four hold for all callers:
 *
 * - `state`, `weight`: the instance has declared a state other than `up`, or the weight 0
 * - `health`: its health check fails, or has not passed yet
 * - `operator`: an override has set such a state or weight
 * - `not-selected`: it does not match `select`
 * - `unfit`: an adapter cannot use its address
 * - `ejected`: calls to it have failed
 * - `canary`: the other side of the canary gets all calls
 * - `other-zone`: the caller's zone has a working instance. Calls with a key may still reach it
 *
 * Later releases may add causes.
 */
export type NoCallsCause = 'state' | 'weight' | 'health' | 'operator' | 'not-selected' | 'unfit' | 'ejected' | 'canary' | 'other-zone';

/** Reason why an instance gets no calls. */
export interface WhyNoCalls {
  readonly cause: NoCallsCause;
  /** Rest of a sentence that begins with the id of the instance, such as `is draining`. */
  readonly message: string;
}

/** Content of the key of an instance. */
export interface InstanceRecord {
  readonly values: InstanceValues;
  readonly process: ProcessInfo | null;
  readonly since: string | null;
  readonly health: Health | null;
  readonly isSetByHealth: boolean;
}

/** Content of the key of an override. */
export interface OverrideRecord {
  readonly values: Partial<InstanceValues>;
  readonly notes: { readonly state: OverrideNote | null; readonly weight: OverrideNote | null };
}

/** Longest author or reason that the operations write. */
const noteCharactersMax = 2_000;

/** Throws for invalid values. Invalid details count as unknown, because they must not keep calls from an instance. */
export function instanceRecordIn(given: unknown): InstanceRecord {
  const values = instanceIn(given);
  const { since, health, setBy } = given as Record<string, unknown>;
  return { values, process: processIn(given), since: timeIn(since), health: healthIn(health), isSetByHealth: setBy === 'health' };
}

function healthIn(given: unknown): Health | null {
  const { state, reason, since } = Object(given) as Record<string, unknown>;
  if (state !== 'pending' && state !== 'passing' && state !== 'failing') return null;
  return { state, reason: typeof reason === 'string' ? toLine(reason) : null, since: timeIn(since) };
}

/** Throws for invalid values. */
export function overrideRecordIn(given: unknown): OverrideRecord {
  const values = overrideIn(given);
  const { state, weight } = Object((given as Record<string, unknown>)['notes']) as Record<string, unknown>;
  return {
    values,
    notes: { state: values.state === undefined ? null : noteIn(state), weight: values.weight === undefined ? null : noteIn(weight) },
  };
}

function noteIn(given: unknown): OverrideNote | null {
  if (typeof given !== 'object' || given === null) return null;
  const { by, reason, at } = given as Record<string, unknown>;
  const text = (one: unknown): string | null => (typeof one === 'string' ? one.slice(0, noteCharactersMax) : null);
  return { by: text(by), reason: text(reason), at: timeIn(at) };
}

/** Returns why no caller calls an instance, or null. */
export function whyNoCallsOf({ values, health, isSetByHealth }: InstanceRecord, override: OverrideRecord | undefined): WhyNoCalls | null {
  const state = override?.values.state ?? values.state ?? 'up';
  if (state !== 'up') {
    if (override?.values.state !== undefined) return byOperator(`is ${state}`, override.notes.state);
    if (!isSetByHealth) return { cause: 'state', message: `is ${state}` };
    return { cause: 'health', message: `is ${state} (${describeHealth(health)})` };
  }
  if ((override?.values.weight ?? values.weight) !== 0) return null;
  const message = 'has the weight 0';
  return override?.values.weight === undefined ? { cause: 'weight', message } : byOperator(message, override.notes.weight);
}

function byOperator(fact: string, note: OverrideNote | null): WhyNoCalls {
  const author = note?.by ? `the operator ${toLine(note.by)}` : 'an operator';
  return { cause: 'operator', message: `${fact} (set by ${author}${note?.reason ? `: ${toLine(note.reason)}` : ''})` };
}

/** Describes a check that does not pass. */
export function describeHealth(health: Health | null): string {
  return `its health check ${health?.state === 'pending' ? 'has not passed yet' : 'fails'}${health?.reason ? `: ${health.reason}` : ''}`;
}

/** Problem of a `Discovery` or a `Registration`. */
export interface ServiceIssue {
  /** Later releases may add codes. */
  readonly code: 'invalid-value' | 'selection-failed' | 'not-registered' | 'unhealthy';
  readonly message: string;
}
