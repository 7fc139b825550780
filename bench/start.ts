import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import { fill } from './fill.ts';

/** Measures the milliseconds from the start of the process until it serves, by number of keys. The fastest round counts. */
export async function benchStart(rounds: number, sizes: readonly number[]): Promise<Record<number, number>> {
  const results: Record<number, number> = {};
  for (const keys of sizes) {
    await using server = await launchServer();
    const client = await connect({ endpoints: server.address });
    await fill(client, 'key/', keys).finally(() => client.close());
    const tookMs: number[] = [];
    for (let round = 0; round < rounds; round++) {
      await server.stop();
      const startedAt = performance.now();
      await server.restart();
      tookMs.push(performance.now() - startedAt);
    }
    results[keys] = Math.min(...tookMs);
    console.log(`${keys} keys: ready after ${results[keys].toFixed(0)} ms`);
  }
  return results;
}
