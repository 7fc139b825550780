import type { KeyValue } from '@conclave/sdk';
import { isPlain } from '../values/setting.ts';
import { authorKeyOf, prefixBelow, type Stored, withChanges } from './layout.ts';

/** Key that a refused transaction has changed. `path` and `value` are named as in a report, so that every release masks them. */
export interface RefusedChange {
  readonly key: string;
  readonly path: string;
  /** Revision of the transaction. */
  readonly revision: string;
  readonly isDeleted?: boolean | undefined;
  /** Revision of a later transaction that has deleted the key again, and so has written its author key. */
  readonly repeatedAt?: string | undefined;
  /** Text that stayed in use. Missing if there was none, or if it is secret. */
  readonly value?: string | undefined;
  /** Revision of the text that stayed in use. Missing if there was none. */
  readonly usedRevision?: string | undefined;
  /** Revision at which a process that has not refused the change found the whole store valid. */
  readonly validAt?: string | undefined;
}

/** Returns the prefix of the lasting refusals of a service. No id of a process begins with a dot. */
export function refusalsPrefixOf(names: readonly string[]): string {
  return `${prefixBelow('process', names.slice(0, 2))}.`;
}

/** Returns the key for a refused transaction. It ends in `/layers`, because releases up to 0.8.0 skip only such keys. */
export function refusalKeyOf(names: readonly string[], revision: string): string {
  return `${refusalsPrefixOf(names)}refused-${revision}/layers`;
}

/** Returns the key for the changes that have stopped the start of a process. */
export function stopKeyOf(names: readonly string[]): string {
  return `${refusalsPrefixOf(names)}stopped/layers`;
}

/** Reads one of these keys. A damaged one has no changes. */
export function changesIn(text: string | undefined): readonly RefusedChange[] {
  const isRevision = (part: unknown): boolean => typeof part === 'string' && /^\d{1,18}$/.test(part);
  const isChange = ({ key, path, revision, value = '', usedRevision = '0', repeatedAt = '0' }: Record<string, unknown>): boolean =>
    [key, path, value].every((part) => typeof part === 'string') && [revision, usedRevision, repeatedAt].every(isRevision);
  try {
    const all = JSON.parse(text ?? '[]');
    return all.every((one: unknown) => isPlain(one) && isChange(one)) ? all : [];
  } catch {
    // The key holds no list.
    return [];
  }
}

/** Returns the changes of all refused transactions of a service, oldest first, among any keys. */
export function refusedChangesIn(kvs: readonly KeyValue[], names: readonly string[]): readonly RefusedChange[] {
  const start = `${refusalsPrefixOf(names)}refused-`;
  const changes = kvs.filter(({ key }) => key.startsWith(start)).flatMap(({ value }) => changesIn(value));
  return changes.sort((one, other) => Number(lastRevisionOf(one) - lastRevisionOf(other)));
}

/** Returns whether a change is still the last one of its key. */
export function isInStore(change: RefusedChange, stored: Stored): boolean {
  const { key, revision, isDeleted } = change;
  if (isDeleted !== true) return stored.get(key)?.revision === BigInt(revision);
  return !stored.has(key) && (stored.get(authorKeyOf(key))?.revision ?? 0n) <= lastRevisionOf(change);
}

export function lastRevisionOf({ revision, repeatedAt }: RefusedChange): bigint {
  return BigInt(repeatedAt ?? revision);
}

export function lacksOldValue({ value, usedRevision }: RefusedChange): boolean {
  return usedRevision !== undefined && value === undefined;
}

/** Returns the content that the refusing processes have used, or undefined if it is not known. */
export function withoutRefused(stored: Stored, changes: readonly RefusedChange[]): Stored | undefined {
  const open = changes.filter((one) => isInStore(one, stored));
  if (open.length === 0 || open.some(lacksOldValue)) return undefined;
  const undone = open.map(
    ({ key, value, usedRevision = '0' }) =>
      [key, value === undefined ? undefined : { key, value, revision: BigInt(usedRevision) }] as const,
  );
  return withChanges(stored, new Map(undone));
}
