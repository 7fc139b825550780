import { isTooDeep } from '../core/json-text.ts';
import type { FlagDefinition } from './flag-definition.ts';

/** Change of a flag. */
export interface FlagChange {
  readonly did: 'set' | 'remove' | 'kill' | 'revive';
  readonly at: Date;
  /** Author, if specified. */
  readonly by: string | undefined;
  /** Reason, if specified. */
  readonly reason?: string | undefined;
  /** Definition that was set; undefined for other changes. */
  readonly flag: FlagDefinition | undefined;
}

/** JSON form of a {@link FlagChange}. For an evaluator, `flag` is its rule. */
interface StoredChange {
  readonly did: FlagChange['did'];
  readonly at: string;
  readonly by?: string | undefined;
  readonly reason?: string | undefined;
  readonly flag?: unknown;
}

/** Maximum number of changes in a record. */
const changesMax = 20;
/** Maximum length of a record in characters, far below etcd's request limit of 1.5 MiB. */
const lengthMax = 200_000;

/** Adds a change to the record of a flag. Drops the oldest changes if the record becomes too long. */
export function withChange(record: string | undefined, change: StoredChange): string {
  const changes = [change, ...storedIn(record)].slice(0, changesMax);
  let text = JSON.stringify(changes);
  while (text.length > lengthMax && changes.length > 1) {
    changes.pop();
    text = JSON.stringify(changes);
  }
  return text;
}

/** Returns the changes of a record, newest first. */
export function changesIn(record: string | undefined): readonly FlagChange[] {
  return storedIn(record).map(({ did, at, by, reason, flag }) => ({
    did,
    at: new Date(at),
    by,
    reason,
    flag: flag as FlagDefinition | undefined,
  }));
}

function storedIn(record: string | undefined): readonly StoredChange[] {
  try {
    const changes: unknown = JSON.parse(record === undefined || isTooDeep(record, 2) ? '[]' : record);
    return Array.isArray(changes) ? changes.filter((change) => typeof change === 'object' && change !== null) : [];
  } catch {
    // Someone has damaged the record by hand. That must not block a kill switch.
    return [];
  }
}
