import { rejectUnknownOptions } from './arguments.ts';
import { compareAndSwap, type Swap } from './compare-and-swap.ts';
import { authorshipIn, type Recording } from './journal.ts';
import { etcdStore } from './key-store.ts';
import { type Changed, type ChangeOptions, changeOptions, type Operator } from './operator.ts';

/** Validates the options of an operator's change, and makes it with an entry in the journal. */
export async function recordedChange(
  { client, by }: Operator,
  { scope, action, ...swap }: Omit<Swap, 'record'> & Pick<Recording, 'scope' | 'action'>,
  options: ChangeOptions,
): Promise<Changed> {
  rejectUnknownOptions(changeOptions, options);
  const record = { client, scope, action, ...authorshipIn(options, by) };
  return { revision: `${await compareAndSwap(etcdStore(client), { ...swap, record }, options)}` };
}
