import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { type Client, put } from '@conclave/sdk';

/** Result of a slow loop over a watch. */
export interface SlowLoopReport {
  readonly received: number;
  /** Events that were replaced by later ones of the same key. */
  readonly conflated: number;
  /** Events that were repeated or out of order. */
  readonly disorder: number;
  /** Maximum growth of the process's memory. */
  readonly growthBytes: number;
  readonly seconds: number;
}

/** Number of keys. Each transaction writes all of them. */
const keys = 125;
const inFlight = 8;
const value = 'x'.repeat(100);

/** Writes `count` events of 100 bytes below `slow/`, 125 per revision. Returns an earlier revision. */
export async function writeEvents(client: Client, count: number): Promise<bigint> {
  const operations = Array.from({ length: keys }, (_, at) => put(`slow/${String(at).padStart(3, '0')}`, value));
  const { revision } = await client.put('before', '');
  let left = count / keys;
  const writer = async (): Promise<void> => {
    while (left-- > 0)
      await client
        .txn()
        .then(...operations)
        .commit();
  };
  await Promise.all(Array.from({ length: inFlight }, writer));
  return revision;
}

/** Runs slow-loop.mjs in a separate process. */
export async function followSlowly(
  address: string,
  { first, count, overflow }: { readonly first: bigint; readonly count: number; readonly overflow: 'pause' | 'conflate' },
): Promise<SlowLoopReport> {
  const child = fork(join(import.meta.dirname, 'slow-loop.mjs'), [address, String(first), String(count), overflow], {
    execArgv: ['--expose-gc'],
  });
  try {
    const [report] = (await Promise.race([once(child, 'message'), failure(child)])) as [SlowLoopReport];
    return report;
  } finally {
    child.kill();
  }
}

async function failure(child: ChildProcess): Promise<never> {
  const [code, signal] = await once(child, 'exit');
  throw new Error(`the process of the loop exited with ${code ?? signal}`);
}
