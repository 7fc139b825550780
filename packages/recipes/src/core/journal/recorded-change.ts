import type { Namespace } from '@conclave/sdk';
import { etcdStore } from '../key-store.ts';
import type { Changed, ChangeOptions, Operator } from '../operator.ts';
import { compareAndSwap, type Swap } from './compare-and-swap.ts';
import { type Undo, undoWrites } from './history.ts';
import { authorshipIn, type Recording } from './journal.ts';

/** Keys that a change writes, and how the journal records them. */
export type RecordedSwap = Omit<Swap, 'record'> & Pick<Recording, 'scope' | 'action' | 'undoes' | 'isEdit' | 'isSecret' | 'attempted'>;

/** Makes an operator's change together with its entry in the journal. @param options - already checked by their table */
export async function recordedChange({ client, by }: Operator, change: RecordedSwap, options: ChangeOptions): Promise<Changed> {
  const { scope, action, undoes, isEdit, isSecret, attempted, ...swap } = change;
  const record = {
    client,
    scope,
    action,
    undoes,
    ...(attempted && { attempted }),
    ...authorshipIn(options, by),
    ...(isEdit && { isEdit }),
    ...(isSecret && { isSecret }),
  };
  const revision = await compareAndSwap(etcdStore(client), { ...swap, record }, options);
  return { revision: `${revision}` };
}

/** Makes the undo of a change, and resolves with its revision. Without a `plan`, it writes the old values back. */
export async function recordedUndo(
  client: Namespace,
  undo: Undo,
  change: Pick<RecordedSwap, 'subject' | 'isEdit' | 'isSecret'> & Partial<Pick<RecordedSwap, 'plan'>>,
): Promise<bigint> {
  const swap: RecordedSwap = {
    scope: undo.scope,
    action: 'undo',
    undoes: undo.revision,
    targets: undo.edits.map(({ key }) => key),
    plan: (now) => undoWrites(now, undo),
    ...change,
  };
  const { revision } = await recordedChange({ client, by: undefined }, swap, undo);
  return BigInt(revision);
}
