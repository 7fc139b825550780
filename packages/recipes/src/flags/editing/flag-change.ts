import { type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { compareAndSwap } from '../../core/journal/compare-and-swap.ts';
import type { Authorship } from '../../core/journal/journal.ts';
import { isTooDeep, parseJson } from '../../core/json-text.ts';
import type { KeyStore, Snapshot, StoredKey, Writes } from '../../core/key-store.ts';
import { fromStored } from '../definition/description.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import type { FlagKeyKind, FlagLayout } from '../layout.ts';

/** Change of a flag. */
export interface FlagChange {
  readonly kind: 'flag';
  /** Name of the project. */
  readonly subject: string;
  /** Effect on this flag, also if it was part of an import, a rollback or an undo. */
  readonly action: FlagChange['did'];
  /** Same as `action`. */
  readonly did: 'set' | 'remove' | 'kill' | 'revive';
  /** Null if the next change of the flag was made by a release before 0.3.0. */
  readonly revision: string | null;
  readonly at: Date;
  /** Author, if specified. */
  readonly by: string | undefined;
  /** Reason, if specified. */
  readonly reason?: string | undefined;
  /** Definition that was set; undefined for other changes. */
  readonly flag: FlagDefinition | undefined;
}

/** JSON form of a {@link FlagChange}. For an evaluator, `flag` is its rule. */
interface StoredChange extends Authorship {
  readonly did: FlagChange['did'];
  readonly at: string;
  readonly flag?: unknown;
  /** Added by the next change, because a transaction does not know its own revision. */
  readonly revision?: string | undefined;
}

/** Keys of one project, and the store that has them. */
export interface FlagStore {
  readonly client: Namespace;
  /** Name of the project. */
  readonly name: string;
  readonly layout: FlagLayout;
  readonly store: KeyStore;
  /** Set if the store is in memory, and has no journal. */
  readonly isFixed: boolean;
}

/** Change that is about to be written. */
export interface PlannedChange {
  readonly action: string;
  /** Flag or evaluator that is changed. Default: any in the project. */
  readonly only?: readonly [kind: 'flag' | 'evaluator', name: string] | undefined;
  /** Set for a kill switch, which must not conflict with changes of other flags. */
  readonly isSwitch?: boolean;
  readonly undoes?: bigint;
  /** Set to write nothing if the store refuses the entry in the journal. */
  readonly needsEntry?: boolean;
  /** Computes the flags, evaluators and kill switches to write. */
  plan(now: Snapshot): Writes | Promise<Writes>;
}

/** Maximum number of changes in a record. */
const changesMax = 20;
/** Maximum length of a record in characters, far below etcd's request limit of 1.5 MiB. */
const lengthMax = 200_000;

/**
 * Writes a change and records it, in one transaction. The journal gets the change as a whole. The record of each flag or evaluator
 * gets its part, which `Flags.history` of every release reads without a permission for the journal. Resolves with the revision.
 */
export function writeChange(target: FlagStore, change: PlannedChange, options: Authorship & RequestOptions): Promise<bigint> {
  const { client, name: project, layout, store, isFixed } = target;
  const { action, only, isSwitch, undoes, needsEntry } = change;
  const { by, reason } = options;
  const records = only === undefined ? prefix(layout.changes) : layout.changesKeyOf(...only);
  const isEdit = (key: string): boolean => key.startsWith(layout.home);
  const plan = async (now: Snapshot): Promise<Writes> => {
    const edits = await change.plan(now);
    const at = new Date(client.runtime.wall()).toISOString();
    const changesByRecord = new Map<string, readonly StoredChange[]>();
    for (const [key, text] of edits) {
      const [kind, name] = layout.parse(key) as readonly [FlagKeyKind, string];
      const recordKey = layout.changesKeyOf(kind === 'kill' ? 'flag' : kind, name);
      const did = actionOf(kind, text);
      const flag = did === 'set' ? parseJson(text as string) : undefined;
      const earlier = changesByRecord.get(recordKey) ?? storedIn(now.keys.get(recordKey));
      changesByRecord.set(recordKey, [{ did, at, by, reason, flag }, ...earlier]);
    }
    return new Map([...edits, ...[...changesByRecord].map(([key, changes]) => [key, toRecord(changes)] as const)]);
  };
  const swap = {
    subject: `the flags of ${project}`,
    targets: [prefix(layout.home), records],
    guarded: isSwitch === true ? [records] : layout.targets,
    record: isFixed ? undefined : { client, scope: layout.scope, action, by, reason, undoes, isEdit },
    needsEntry,
    plan,
  };
  return compareAndSwap(store, swap, options);
}

/** Returns the recorded changes of a flag, newest first. */
export async function readChanges({ name: project, layout, store }: FlagStore, name: string): Promise<readonly FlagChange[]> {
  const key = layout.changesKeyOf('flag', name);
  const { keys } = await store.read([key]);
  return changesIn(project, keys.get(key));
}

/** Returns the changes in the record of a flag, newest first. */
export function changesIn(project: string, record: StoredKey | undefined): readonly FlagChange[] {
  return storedIn(record).map(({ did, at, by, reason, flag, revision }) => ({
    kind: 'flag',
    subject: project,
    action: did,
    did,
    revision: typeof revision === 'string' ? revision : null,
    at: new Date(at),
    by,
    reason,
    flag: fromStored(flag as FlagDefinition | undefined),
  }));
}

function actionOf(kind: FlagKeyKind, text: string | undefined): FlagChange['did'] {
  if (kind === 'kill') return text === undefined ? 'revive' : 'kill';
  return text === undefined ? 'remove' : 'set';
}

/** Drops the oldest changes if the record would become too long. */
function toRecord(all: readonly StoredChange[]): string {
  const changes = all.slice(0, changesMax);
  let text = JSON.stringify(changes);
  while (text.length > lengthMax && changes.length > 1) {
    changes.pop();
    text = JSON.stringify(changes);
  }
  return text;
}

/** Parses a record. The changes of the latest transaction, which have the same time, get the revision of the key. */
function storedIn(record: StoredKey | undefined): readonly StoredChange[] {
  if (record === undefined) return [];
  const changes = parseRecord(record.value);
  const isLatest = ({ at, revision }: StoredChange): boolean => revision === undefined && at === changes[0]?.at;
  return changes.map((change) => (isLatest(change) ? { ...change, revision: `${record.modRevision}` } : change));
}

function parseRecord(text: string): readonly StoredChange[] {
  try {
    const changes: unknown = isTooDeep(text, 2) ? [] : JSON.parse(text);
    return Array.isArray(changes) ? changes.filter((change) => typeof change === 'object' && change !== null) : [];
  } catch {
    // Someone has damaged the record by hand. That must not block a kill switch.
    return [];
  }
}
