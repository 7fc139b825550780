import { equal, rejects } from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { build } from 'esbuild';
import { run } from './program.ts';

/** Returns a program that prints for the global and for a new registry of a package whether it shows a call. */
const programFor = (library: string): string => `import { promMetrics } from '@conclave/sdk/prom-client';
import { register, Registry } from '${library}';
const own = new Registry();
for (const metrics of [promMetrics(), promMetrics({ register: own })]) metrics.callEnded?.('KV/Put', 'ok', 0.1);
const line = 'conclave_client_rpc_duration_seconds_count{client="default",method="KV/Put",code="ok"} 1';
void Promise.all([register.metrics(), own.metrics()]).then((texts) => console.log(texts.map((text) => text.includes(line)).join()));
`;

/** Checks the metrics in a project that has no client of Prometheus, then the new package, and then both. */
export async function checkPrometheus(dir: string, install: (name: string) => Promise<unknown>, tsc: string): Promise<void> {
  const node = (...args: string[]): Promise<string> => run(process.execPath, args, { cwd: dir });
  const checkWith = async (library: string): Promise<void> => {
    writeFileSync(join(dir, 'metrics.mts'), programFor(library));
    await node(tsc, '--ignoreConfig', '--strict', '--module', 'nodenext', '--types', 'node', 'metrics.mts');
    await build({ absWorkingDir: dir, entryPoints: ['metrics.mjs'], outfile: 'metrics.cjs', bundle: true, platform: 'node' });
    for (const file of ['metrics.mjs', 'metrics.cjs']) equal(await node(file), 'true,true\n', `${library}, ${file}`);
  };
  await rejects(node('-e', "require('@conclave/sdk/prom-client').promMetrics()"), /install @prometheus-io\/client or prom-client/);
  await install('@prometheus-io/client@0.16');
  await checkWith('@prometheus-io/client');
  await install('prom-client@15');
  await checkWith('@prometheus-io/client');
  await checkWith('prom-client');
}
