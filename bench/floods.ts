import { FloodedServers, floods } from '../test/network/http2/flooded-servers.ts';
import { quantile } from './figures.ts';

/** Measures the p99 of a well-behaved client during each flood, beside that on an undisturbed server. Milliseconds. */
export async function benchFloods(ms: number): Promise<Record<string, { readonly flooded: number; readonly undisturbed: number }>> {
  using servers = await FloodedServers.start();
  const results: Awaited<ReturnType<typeof benchFloods>> = {};
  for (const name of floods) {
    const { floodedMs, undisturbedMs } = await servers.flood(name, ms / 1000);
    const flooded = quantile(floodedMs, 0.99);
    const undisturbed = quantile(undisturbedMs, 0.99);
    console.log(`${name}: p99 ${flooded.toFixed(2)} ms, ${undisturbed.toFixed(2)} ms on the undisturbed server`);
    results[name] = { flooded, undisturbed };
  }
  return results;
}
