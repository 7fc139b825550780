/** Key and value of the last good copy of a program's settings. */
import { hash } from 'node:crypto';
import type { KeyValue } from '@conclave/sdk';
import { parseKeys, writeKeys } from '../../core/files/last-good.ts';
import { byKey, copyPrefixOf, type Layers, prefixBelow, type Stored } from './layout.ts';
import { withoutTrial } from './trial-record.ts';

/** Returns the key of a copy. It ends in `secret`, so that every release masks its value. */
export function copyKeyOf(names: readonly string[], program: string): string {
  return `${copyPrefixOf(names)}${program}/secret`;
}

/** Returns a short digest of a value that has a form in JSON. */
export function digestOf(value: unknown): string {
  return hash('sha256', JSON.stringify(value)).slice(0, 16);
}

/** Returns the content of a cache file. A trial is no part of it. */
export function cacheTextOf(names: readonly string[], stored: Stored): string {
  const keys = [...withoutTrial(stored).values()].map(({ key, value, revision = 0n }) => ({ key, value, modRevision: revision }));
  return writeKeys(
    prefixBelow('service', names.slice(0, 2)),
    keys.sort((one, other) => (one.key < other.key ? -1 : 1)),
  );
}

/** Reverses {@link cacheTextOf}, also for the value of a copy. @throws for any other text */
export function storedInCache(names: readonly string[], text: string): Stored {
  return byKey(parseKeys(prefixBelow('service', names.slice(0, 2)), text));
}

/** Value of a copy, before its revision is chosen. */
export interface CopyDraft {
  /** Digest of the settings. */
  readonly digest: string;
  /** Start of each value with the same settings that was saved on the same day. */
  readonly ofDay: string;
  valueAt(revision: bigint): string;
}

export function draftOf(names: readonly string[], stored: Stored, day: number): CopyDraft {
  const content = cacheTextOf(names, stored);
  const digest = digestOf(content);
  const ofDay = `{"digest":"${digest}","day":${day},`;
  return { digest, ofDay, valueAt: (revision) => `${ofDay}"revision":"${revision}",${content.slice(1)}` };
}

export function hasDigest({ value }: KeyValue, digest: string): boolean {
  return value.startsWith(`{"digest":"${digest}",`);
}

/** Reads a copy. Returns undefined if it is missing or damaged. */
export function copyIn(names: readonly string[], kv: KeyValue | undefined): Layers | undefined {
  if (kv === undefined) return undefined;
  try {
    const revision = BigInt(JSON.parse(kv.value).revision);
    // A key that was imported from another store may name a revision that this one has yet to reach.
    return { revision: revision < kv.modRevision ? revision : kv.modRevision, stored: storedInCache(names, kv.value) };
  } catch {
    // The next save replaces it.
    return undefined;
  }
}
