import { lock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { testTargets } from '@conclave/testkit';
import { median } from './figures.ts';

const count = 10_000;

interface Row {
  readonly server: string;
  readonly way: string;
  /** Milliseconds, one value per round. */
  readonly times: readonly number[];
}

/** Measures how long an operator waits for the list of 10,000 held locks, each with its own lease. */
export async function benchLockList(rounds: number): Promise<readonly Row[]> {
  const rows: Row[] = [];
  for (const { name, skip, start } of testTargets()) {
    if (skip !== undefined) continue;
    await using server = await start();
    await using holder = await connect({ endpoints: server.address, deadlineMs: 60_000, log: false });
    await Promise.all(Array.from({ length: count }, (_, at) => lock(holder, `accounts/${at}`, { ttlSeconds: 600 })));
    await using client = await connect({ endpoints: server.address });
    for (const [way, filter] of Object.entries({ 'through the leases': {}, 'by prefix': { prefixes: ['accounts/'] } })) {
      const times: number[] = [];
      for (let round = 0; round < rounds; round++) {
        const startedAt = performance.now();
        const { locks } = await operations(client).locks.list(filter);
        times.push(performance.now() - startedAt);
        if (locks.length !== count) throw new Error(`the list has ${locks.length} of ${count} locks`);
      }
      console.log(`${name}: ${count} locks ${way} in ${median(times).toFixed(0)} ms (slowest ${Math.max(...times).toFixed(0)})`);
      rows.push({ server: name, way, times });
    }
  }
  return rows;
}
