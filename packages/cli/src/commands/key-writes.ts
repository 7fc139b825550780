/** Writes any number of keys in transactions of a bounded size, and can say at any point how far it has come. */
import type { KeyValue } from '@conclave/sdk';
import type { Context } from '../context.ts';
import { Failure, type FailureKind, failureOf } from '../failure.ts';
import { brief, count, size } from '../output/text.ts';
import { textOf } from './key-input.ts';

export interface Pair {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
}

export interface Tally {
  added: number;
  changed: number;
  unchanged: number;
}

export interface Plan extends Tally {
  /** First keys that have another value in the store. */
  readonly examples: string[];
  /** Revision of the store when the comparison began. */
  revision: bigint;
}

/** Servers allow 128 operations and 1.5 MiB in a request by default. */
const batchKeysMax = 100;
const batchBytesMax = 512 * 1_024;
const examplesMax = 10;

/** Compares the pairs with the store, and throws if it would refuse one of them. */
export async function planWrites(
  pairs: AsyncIterable<Pair>,
  { keepsExisting, total }: { keepsExisting: boolean; total?: number },
  cli: Context,
): Promise<Plan> {
  const plan: Plan = { added: 0, changed: 0, unchanged: 0, examples: [], revision: 0n };
  for await (const batch of batchesOf(pairs)) {
    const { stored, revision } = await namingKey(batch, (part) => read(part, cli));
    plan.revision ||= revision;
    const writes = batch.filter((pair, at) => (keepsExisting ? stored[at] === undefined : kindOf(pair, stored[at]) !== 'unchanged'));
    await namingKey(writes, (part) => rehearse(part, cli));
    for (const [at, pair] of batch.entries()) {
      const kind = kindOf(pair, stored[at]);
      if (plan[kind]++ < examplesMax && kind === 'changed') plan.examples.push(textOf(pair.key));
    }
    cli.terminal.progress(`Compared ${count(sumOf(plan), 'key')}`, total && sumOf(plan) / total);
  }
  return plan;
}

/** Writes the pairs that differ from the store. Without `--yes`, it replaces no value that is newer than the plan. */
export async function writePairs(
  pairs: AsyncIterable<Pair>,
  { plan, keepsExisting }: { plan: Plan; keepsExisting: boolean },
  cli: Context,
): Promise<Tally> {
  const [client, { key, put }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
  const done: Tally = { added: 0, changed: 0, unchanged: 0 };
  let [last, current]: [Pair | undefined, readonly Pair[]] = [undefined, []];
  try {
    for await (const batch of batchesOf(pairs)) {
      current = batch;
      const { stored } = await read(batch, cli);
      const kinds = batch.map((pair, at) => (keepsExisting && stored[at] !== undefined ? 'unchanged' : kindOf(pair, stored[at])));
      const writes = batch.flatMap((pair, at) => (kinds[at] === 'unchanged' ? [] : [{ ...pair, old: stored[at] }]));
      const isGuarded = keepsExisting || cli.options.yes !== true;
      const guards = writes.map((one) =>
        one.old === undefined ? key(one.key).version.equals(0) : key(one.key).modRevision.lessThan(plan.revision + 1n),
      );
      const puts = writes.map((one) => put(one.key, one.value, { ignoreLease: Boolean(one.old?.lease) }));
      // Ctrl-C does not cancel the transaction, so that its outcome is known.
      if (
        puts.length > 0 &&
        !(
          await client
            .txn()
            .if(...(isGuarded ? guards : []))
            .then(...puts)
            .commit()
        ).succeeded
      )
        throw new Failure('conflict', 'one of the keys was written by someone else in the meantime');
      for (const kind of kinds) done[kind]++;
      last = batch.at(-1);
      cli.terminal.progress(`Wrote ${count(done.added + done.changed, 'key')}`, sumOf(done) / sumOf(plan));
    }
  } catch (error) {
    const { kind, message } = failureOf(error, cli.address);
    const span = `"${textOf(current[0]?.key ?? Buffer.alloc(0))}" to "${textOf(current.at(-1)?.key ?? Buffer.alloc(0))}"`;
    const written = count(done.added + done.changed, 'key was', 'keys were');
    throw new Failure(
      kind,
      message,
      last === undefined
        ? `${written} written.`
        : `${written} written. The first ${sumOf(done)} of ${sumOf(plan)} are done, up to "${textOf(last.key)}".`,
      kind === 'unknown-outcome'
        ? `The next ${current.length}, from ${span}, were written all or not at all. Later ones were not.`
        : 'No later key was written.',
      isRefusal(kind) ? `The store refuses one of the keys from ${span}.` : 'Run the command again to write the rest.',
    );
  }
  return done;
}

function sumOf({ added, changed, unchanged }: Tally): number {
  return added + changed + unchanged;
}

function kindOf({ value }: Pair, stored: KeyValue | undefined): keyof Tally {
  return stored === undefined ? 'added' : Buffer.compare(stored.valueBytes, value) === 0 ? 'unchanged' : 'changed';
}

async function read(batch: readonly Pair[], cli: Context): Promise<{ stored: readonly (KeyValue | undefined)[]; revision: bigint }> {
  const [client, { get }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
  const { responses, revision } = await client
    .txn()
    .then(...batch.map(({ key }) => get(key)))
    .commit(cli.request);
  return { stored: responses as readonly (KeyValue | undefined)[], revision };
}

/** Lets the store check permissions and size, with a transaction whose condition is never true. */
async function rehearse(batch: readonly Pair[], cli: Context): Promise<void> {
  if (batch[0] === undefined) return;
  const [client, { key, put }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
  // A pair that may be too large is alone in its batch, so the values of the others need not be sent.
  const puts = batch.map((pair) => put(pair.key, batch.length === 1 ? pair.value : ''));
  await client
    .txn()
    .if(key(batch[0].key).version.lessThan(0))
    .then(...puts)
    .commit(cli.request)
    .catch((error: unknown) => {
      // The outcome is never unknown, because nothing can be written.
      if (failureOf(error).kind !== 'unknown-outcome') throw error;
      cli.signal.throwIfAborted();
      throw new Failure('unavailable', `the store at ${cli.address} did not answer, so nothing was written: run the command again`);
    });
}

/** Makes a request for a batch. If the store refuses it, repeats it for each pair to find the key. */
async function namingKey<T>(batch: readonly Pair[], request: (part: readonly Pair[]) => Promise<T>): Promise<T> {
  try {
    return await request(batch);
  } catch (error) {
    const [{ kind, message }, [first]] = [failureOf(error), batch];
    if (!isRefusal(kind) || first === undefined) throw error;
    if (batch.length === 1)
      throw new Failure(
        kind,
        `the store refuses "${brief(textOf(first.key), 200)}" (${size(first.value.length)}): ${message}`,
        'Nothing was written.',
      );
    for (const pair of batch) await namingKey([pair], request);
    throw error;
  }
}

/** Returns whether the same request would fail again. */
function isRefusal(kind: FailureKind): boolean {
  return kind === 'denied' || kind === 'usage';
}

async function* batchesOf(pairs: AsyncIterable<Pair>): AsyncGenerator<Pair[]> {
  let [batch, bytes]: [Pair[], number] = [[], 0];
  for await (const pair of pairs) {
    // A key is in a request twice: in its guard and in its write.
    const more = 2 * pair.key.length + pair.value.length;
    if (batch.length === batchKeysMax || (batch.length > 0 && bytes + more > batchBytesMax)) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(pair);
    bytes += more;
  }
  if (batch.length > 0) yield batch;
}
