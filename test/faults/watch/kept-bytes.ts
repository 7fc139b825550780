// Opens long-lived objects one by one, between other work that uses up Node's pool of buffers. Prints the KiB that each keeps alive.
import { setImmediate, setTimeout } from 'node:timers/promises';
import { campaign, discover, lock, register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { connect, prefix } from '@conclave/sdk';

const [endpoints = '', namespace = ''] = process.argv.slice(2);
const client = await connect({ endpoints, namespace });
const session = await client.session();
const nothing = (): void => undefined;
const count = 20;

const kinds: Record<string, (name: string) => unknown> = {
  range: (name) => prefix(name),
  watch: (name) => client.watch(name).subscribe(),
  view: (name) => client.view(name),
  session: () => client.session(),
  hold: (name) => session.hold(name, 'value').placed(),
  lock: (name) => lock(client, name),
  leadership: (name) => campaign(client, name),
  schedule: (name) => schedule(client, name, '0 3 1 1 *', nothing),
  consumer: async (name) => (await queue(client, name)).consume(nothing),
  service: async (name) => [await register(client, name, { address: '10.0.0.1:80' }), await discover(client, name)],
  async waiter(name) {
    const held = await lock(client, name);
    void lock(client, name);
    while ((await client.list(prefix(`${name}/`), { countOnly: true })).count < 2) await setImmediate();
    return held;
  },
};

async function liveKib(): Promise<number> {
  for (let round = 0; round < 3; round++) {
    await setTimeout(20);
    globalThis.gc?.();
  }
  return process.memoryUsage().arrayBuffers / 1_024;
}

const kept: unknown[] = [];
const kibByKind: Record<string, number> = {};
for (const [kind, open] of Object.entries(kinds)) {
  kept.push(await open(kind));
  const before = await liveKib();
  for (let at = 0; at < count; at++) {
    kept.push(await open(`${kind}-${at}`));
    for (let reply = 0; reply < Buffer.poolSize / 1_000; reply++) Buffer.from('x'.repeat(1_000));
  }
  kibByKind[kind] = ((await liveKib()) - before) / count;
}
process.send?.({ kibByKind, kept: kept.length }, () => process.exit());
