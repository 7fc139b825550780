import { ConclaveError } from '@conclave/sdk';
import { namePart } from '../core/arguments.ts';
import { folderNeeds, type RecipeNeeds } from '../core/key-needs.ts';
import type { StoredKey } from '../core/key-store.ts';

export const counterRoot = 'conclave/counter/1/';
export const idsRoot = 'conclave/ids/1/';
export const valueMax: number = Number.MAX_SAFE_INTEGER;

export function counterKey(name: string): string {
  return `${counterRoot}${namePart(name)}/value`;
}

/** Returns the key of the highest id that any process has reserved. */
export function idsKey(name: string): string {
  return `${idsRoot}${namePart(name)}/reserved`;
}

/**
 * Returns the key that a process writes together with {@link idsKey} when the ids went back. No ids are handed out while both keys have
 * the same revision, so any later write of the number counts as its raise.
 */
export function idsLossKey(name: string): string {
  return `${idsRoot}${namePart(name)}/went-back`;
}

/** Parses the decimal text of a safe integer. */
export function parseValue(text: string): number {
  if (/^(0|-?[1-9]\d{0,15})$/.test(text) && Number.isSafeInteger(Number(text))) return Number(text);
  throw new TypeError('the value is not a whole number of at most 53 bits');
}

/** Returns the number that a key holds, or 0 without a key. @throws ConclaveError `invalid-value` */
export function valueIn(stored: StoredKey | undefined): number {
  if (stored === undefined) return 0;
  try {
    return parseValue(stored.value);
  } catch (cause) {
    const message = `the key ${JSON.stringify(stored.key)} does not hold a whole number: correct it with "conclave counters"`;
    throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', cause, details: { key: stored.key, issues: [] } });
  }
}

export const counterNeeds: RecipeNeeds = (owner) => folderNeeds(owner, counterRoot, idsRoot);
