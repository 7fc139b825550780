import type { KeyValue } from '@conclave/sdk';
import { nameOfPart, namePart } from '../core/arguments.ts';
import { folderNeeds, keyNeeds, type RecipeNeeds } from '../core/key-needs.ts';

export const placesRoot = 'conclave/semaphores/1/places/';
export const limitsRoot = 'conclave/semaphores/1/limits/';

/** Highest limit. It bounds the reads, because a caller reads as many older keys as the limit allows holders. */
export const limitMax = 1_000;

export interface SemaphoreKeys {
  /** Prefix of the waiters, without its slash. */
  readonly queue: string;
  /** Limit that an operator has set. */
  readonly limit: string;
  /** Scope in the journal. */
  readonly scope: string;
}

export function keysOf(name: string): SemaphoreKeys {
  const part = namePart(name);
  return { queue: placesRoot + part, limit: limitsRoot + part, scope: `semaphores/${part}` };
}

/** Returns the name of the semaphore that a key belongs to. */
export function nameIn(key: string): string | undefined {
  const root = [placesRoot, limitsRoot].find((one) => key.startsWith(one));
  return root && nameOfPart(key.slice(root.length).split('/')[0] as string);
}

/** Parses the limit that an operator has set. Returns undefined if the value is not a valid limit. */
export function limitIn({ value }: KeyValue): number | undefined {
  return /^\s*\d{1,4}\s*$/.test(value) && Number(value) <= limitMax ? Number(value) : undefined;
}

/** Returns the value of a waiter's key. @param fields - process and time of asking */
export function waiterValue(limit: number, isHeld: boolean, fields: string): string {
  return `{"kind":"semaphore","limit":${limit},"isHeld":${isHeld}${fields}}`;
}

/** Reverses {@link waiterValue}, without parsing the rest. Any other key counts as a holder that asks for no limit. */
export function waiterIn({ value }: KeyValue): { readonly limit: number | undefined; readonly isHeld: boolean } {
  const [, limit, isHeld] = /^\{"kind":"semaphore","limit":([1-9]\d{0,3}),"isHeld":(true|false)/.exec(value) ?? [];
  return { limit: limit === undefined ? undefined : Number(limit), isHeld: isHeld !== 'false' };
}

/** Returns the limit that applies to a waiter. It has its turn once fewer keys are ahead of it. @param stored - key of an operator's limit */
export function limitFor(ownLimit: number, ahead: readonly KeyValue[], stored: KeyValue | undefined): number {
  return (stored && limitIn(stored)) ?? ahead.reduce((lowest, other) => Math.min(lowest, waiterIn(other).limit ?? lowest), ownLimit);
}

export const semaphoreNeeds: RecipeNeeds = (owner) => [...folderNeeds(owner, placesRoot), ...keyNeeds(owner, limitsRoot, 'read')];
