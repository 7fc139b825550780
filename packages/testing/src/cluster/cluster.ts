import { preload } from '@conclave/sdk';
import { defaultSettings } from '@conclave/server';
import { KnownOptions, numberOrType } from '@conclave/wire';
import type { ClusterOptions } from './cluster-options.ts';
import { TestCluster } from './test-cluster.ts';

const settingNames = Object.fromEntries(Object.keys(defaultSettings).map((name) => [name, true])) as Record<
  keyof typeof defaultSettings,
  true
>;
const clusterOptions = new KnownOptions<ClusterOptions>('cluster', { size: true, seed: true, delayMs: true, log: true, ...settingNames });

const sizeMax = 7;

/**
 * Starts a cluster in this process and in virtual time: real members and real clients, with simulated networks, disks and
 * clocks. An hour passes in a moment, the speed of the machine does not matter, and the same seed gives the same run.
 *
 * Time only passes within {@link TestCluster.run} and the other methods of the cluster that return a promise. So await
 * calls of a client within `run`, and let the code under test take its timers from `client.runtime`, because `setTimeout`
 * does not use virtual time.
 *
 * @throws TypeError for an invalid option
 * @example
 * ```ts
 * await using c = await cluster({ size: 3, seed: 7 });
 * await c.run(async () => {
 *   const client = await c.client();
 *   await client.put('greeting', 'hello');
 *   c.crash(await c.leader());
 *   console.log((await client.get('greeting'))?.value); // hello: the other two elect a new leader
 * });
 * ```
 */
export async function cluster(options: ClusterOptions = {}): Promise<TestCluster> {
  const { size = 1, seed = 1, delayMs = [1, 1] } = clusterOptions.check(options) ?? {};
  if (!Number.isInteger(size) || size < 1 || size > sizeMax)
    throw new TypeError(`size must be an integer from 1 to ${sizeMax}, not ${size}`);
  if (!Number.isInteger(seed)) throw new TypeError(`seed must be an integer, not ${seed}`);
  const [least, most] = Array.isArray(delayMs) ? (delayMs as readonly [number, number]) : [Number.NaN, Number.NaN];
  if (!(least >= 0 && most >= least && most < Number.POSITIVE_INFINITY))
    throw new TypeError(`delayMs must be [least, most], not ${Array.isArray(delayMs) ? delayMs.map(numberOrType) : numberOrType(delayMs)}`);
  // Virtual time does not wait for file reads.
  await preload();
  const built = new TestCluster({ ...options, size, seed, delayMs });
  try {
    await built.restart();
    return built;
  } catch (error) {
    await built.close();
    throw error;
  }
}
