// After any history, a process that comes late has the settings, flags and instances of one that saw every change.
import { join } from 'node:path';
import { config, discover, flags } from '@conclave/recipes';
import { type Client, del, put } from '@conclave/sdk';
import { cluster, Random } from '@conclave/testing';
import { repetitions, ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { z } from 'zod';

const number = z.number().min(0).default(50);
const schema = z.object({ amount: number, tax: number, min: number, max: number }).refine(({ min, max }) => min <= max, 'min is above max');
const paths = ['amount', 'tax', 'min', 'max'] as const;
const layers = ['shared', 'service/default/cart', 'service/default/cart'];
const flagNames = ['search', 'checkout'];
const steps = 24;

async function start(client: Client, dir?: string, report = false) {
  const cache = (name: string) => ({ cache: dir && join(dir, name) });
  const [settings, shop, cart] = await Promise.all([
    config(client, 'cart', { schema, report, ...cache('settings') }),
    flags(client, 'shop', cache('flags')),
    discover(client, 'cart', cache('instances')),
  ]);
  return {
    settings,
    flags: () => [...flagNames.map((name) => shop.number(name, -1)), ...shop.state.issues.map(({ key }) => key).sort()],
    instances: (isStale: boolean) => cart.instances.filter((one) => one.isStale === isStale),
    isSynced: () => [settings, shop, cart].every(({ state }) => state.isSynced),
    close: () => Promise.all([settings, shop, cart].map((part) => part.close())),
  };
}

/** Returns random changes, and the ids of the instances that are registered. */
function changesOf(client: Client, random: Random) {
  const listed = new Set<string>();
  const write = (entries: readonly (readonly [string, unknown])[]) =>
    client
      .txn()
      .then(...[...new Map(entries)].map(([key, value]) => (value === undefined ? del(key) : put(key, JSON.stringify(value)))))
      .commit();
  const some = <T>(make: () => T): T[] => Array.from({ length: 1 + random.below(3) }, make);
  const settingKey = (): string => `conclave/config/1/${random.pick(layers)}/${random.pick(paths)}`;
  const place = (ids: readonly string[], state?: string) =>
    write(ids.map((id) => [`conclave/services/1/cart/instances/${id}`, state && { address: id, state }]));
  const flag = () => ({ state: 'ENABLED', variants: { only: random.below(100) }, defaultVariant: random.chance(0.2) ? 'missing' : 'only' });
  const set = () =>
    write(
      some(settingKey).flatMap((key) => [
        [key, random.chance(0.2) ? undefined : random.below(120) - 20],
        [`${key}/by`, 'ada'],
      ]),
    );
  const deleteByHand = () => write(some(() => [settingKey(), undefined]));
  const changeFlags = () =>
    write(
      some(() => [
        `conclave/flags/1/shop/${random.pick(['flag', 'flag', 'kill'])}/${random.pick(flagNames)}`,
        random.chance(0.3) ? undefined : flag(),
      ]),
    );
  const scaleUp = () => {
    const ids = some(() => `host-${random.below(20)}:80`);
    for (const id of ids) listed.add(id);
    return place(ids, 'up');
  };
  const scaleDown = async () => {
    const ids = [...listed].filter(() => random.chance(0.8));
    for (const id of ids) listed.delete(id);
    await place(ids, 'draining');
    return await place(ids);
  };
  const nextSetting = () => random.pick([set, set, set, set, deleteByHand])();
  return {
    listed,
    nextSetting,
    next: () => random.pick([set, set, set, set, deleteByHand, changeFlags, scaleUp, scaleUp, scaleDown])(),
  };
}

const seeds = Array.from({ length: repetitions(12, 200) }, (_, seed) => seed + 1);

test.each(seeds)('late processes agree with one that saw all (seed %i)', async (seed) => {
  using dir = new ScratchDir('agreement');
  await using c = await cluster({ size: 1, seed, delayMs: seed % 4 === 0 ? [70, 70] : [0, 2] });
  const random = new Random(seed);
  const changes = changesOf(await c.client(), random);
  const cutClient = await c.client();
  const sawAll = await c.run(start(await c.client(), undefined, true));
  const cutOff = await c.run(start(cutClient));
  const cachedAt = random.below(steps);
  const cutAt = random.below(steps);
  const compactedAt = random.chance(0.5) ? steps - 1 - random.below(8) : -1;
  let lastValidAt = -1;
  for (let step = 0; step < steps; step++) {
    if (step === cachedAt) await (await c.run(start(await c.client(), dir.path))).close();
    if (step === cutAt) {
      c.isolate(cutClient);
      c.disconnect(cutClient);
    }
    await c.run(changes.next());
    await c.advance(400);
    if (sawAll.settings.state.issues.length === 0) lastValidAt = step;
    if (step === compactedAt) await c.compact();
  }
  // The copy is saved within a second.
  await c.advance(2_000);
  c.heal();
  await c.until(cutOff.isSynced);
  const fresh = await c.run(start(await c.client()));
  const cached = await c.run(start(await c.client({ lazy: true }), dir.path));

  const mayKeepStale = new Map([
    [cutOff, compactedAt >= cutAt],
    [cached, changes.listed.size === 0],
  ]);
  for (const [name, late] of Object.entries({ cutOff, fresh, cached })) {
    expect.soft(late.flags(), `flags of ${name}`).toEqual(sawAll.flags());
    expect.soft(late.instances(false), `instances of ${name}`).toEqual(sawAll.instances(false));
    if (!mayKeepStale.get(late)) expect.soft(late.instances(true), `stale instances of ${name}`).toEqual([]);
    expect.soft(late.settings.value, `settings of ${name}`).toEqual(sawAll.settings.value);
    const isReported = late.settings.state.issues.some(({ code }) => code === 'invalid-value');
    expect.soft(isReported, `issues of ${name}`).toBe(lastValidAt < steps - 1);
  }
  await cached.close();
});

test.each(seeds)('each process of a rolling deploy has the settings of the one before (seed %i)', async (seed) => {
  await using c = await cluster({ size: 1, seed });
  const random = new Random(seed);
  const client = await c.client();
  const changes = changesOf(client, random);
  const open = async () => {
    const settings = await c.run(config(client, 'cart', { schema }));
    await c.until(() => settings.state.isReported === true);
    return settings;
  };
  let running = await open();
  for (let step = 0; step < steps; step++) {
    await c.run(changes.nextSetting());
    await c.advance(400);
    if (random.chance(0.15)) {
      await c.run(client.put('unrelated', ''));
      await c.compact();
    }
    if (random.chance(0.7)) continue;
    await c.advance(1_500);
    const next = await open();
    expect(next.value).toEqual(running.value);
    await c.run(running.close());
    running = next;
  }
});
