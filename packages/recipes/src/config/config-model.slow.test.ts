// Compares random changes of settings, a third of them invalid, with a simple model.
import { config } from '@conclave/recipes';
import { ConclaveError, del, type Namespace, put, type View } from '@conclave/sdk';
import { cluster, Random } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { concatMap } from 'rxjs';
import { describe, expect, test, vi } from 'vitest';
import { z } from 'zod';

const schema = z
  .object({ min: z.number().min(0), max: z.number().max(100), name: z.string() })
  .refine(({ min, max }) => min <= max, { message: 'min is above max' });
type Settings = z.infer<typeof schema>;

const defaults: Settings = { min: 0, max: 100, name: '' };
const layers = ['shared', 'environment/default', 'service/default/cart', 'instance/default/cart/1'].map(
  (layer) => `conclave/config/1/${layer}/`,
);

type Stored = Readonly<Record<string, string | undefined>>;

/** Accepts a change if the whole store is valid after it. */
class Model {
  #actual: Stored = {};
  #accepted: Stored = {};
  refused = 0;
  readonly emitted: Settings[] = [defaults];

  change(written: Stored): void {
    // Deleting a missing key changes nothing.
    const change = Object.fromEntries(
      Object.entries(written).filter(([key, text]) => text !== undefined || this.#actual[key] !== undefined),
    );
    this.#actual = { ...this.#actual, ...change };
    if (schema.safeParse(settingsOf(this.#actual)).success) this.#accepted = this.#actual;
    else this.refused++;
    const value = settingsOf(this.#accepted) as Settings;
    if (JSON.stringify(value) !== JSON.stringify(this.emitted.at(-1))) this.emitted.push(value);
  }
}

function settingsOf(stored: Stored): unknown {
  const entries = layers.flatMap((layer) => Object.keys(defaults).map((name) => [name, stored[layer + name]] as const));
  const read = (name: string, text: string): unknown => (name === 'name' && !text.startsWith('"') ? text : JSON.parse(text));
  return { ...defaults, ...Object.fromEntries(entries.flatMap(([name, text]) => (text === undefined ? [] : [[name, read(name, text)]]))) };
}

/** Higher layers occur more often, because their values override invalid ones below. */
const weighted = layers.flatMap((layer, at) => Array.from({ length: 2 ** at }, () => layer));

/** Returns a random change of one to three keys. */
function randomChange(random: Random): Stored {
  const keys = Array.from({ length: random.pick([1, 1, 1, 2, 3]) }, () => random.pick(weighted) + random.pick(Object.keys(defaults)));
  return Object.fromEntries(
    keys.map((key) => {
      if (random.chance(0.1)) return [key, undefined];
      if (random.chance(0.1)) return [key, 'true'];
      const number = random.below(140) - 20;
      return [key, key.endsWith('name') && !random.chance(0.2) ? `"${number}"` : String(number)];
    }),
  );
}

/** Writes a change in one transaction. Returns its revision. */
async function write(client: Namespace, change: Stored): Promise<bigint> {
  const operations = Object.entries(change).map(([key, text]) => (text === undefined ? del(key) : put(key, text)));
  const result = await client
    .txn()
    .then(put('changed', ''), ...operations)
    .commit();
  return result.revision;
}

onEveryTarget('settings', (target) => {
  test('emit each valid state once and in order, for 1,000 changes of which many are refused', async () => {
    const { client } = target;
    await using settings = await config(client, 'cart', { schema, defaults, instance: '1' });
    const emitted: Settings[] = [];
    settings.select((all) => all).subscribe((all) => emitted.push(all));
    const random = new Random(11);
    const model = new Model();
    for (let round = 0; round < 50; round++) {
      const changes = Array.from({ length: 20 }, () => randomChange(random));
      const written = await Promise.all(changes.map(async (change) => ({ change, revision: Number(await write(client, change)) })));
      for (const { change } of written.sort((one, other) => one.revision - other.revision)) model.change(change);
    }
    expect(model.refused).toBeGreaterThan(300);
    expect(model.emitted.length).toBeGreaterThan(100);
    await eventually('all states are emitted', () => emitted.length >= model.emitted.length);
    expect(emitted).toEqual(model.emitted);
    expect(emitted.every((all) => schema.safeParse(all).success)).toBe(true);
  });
});

/** Replaces the changes that a view emits. */
function withChanges(view: View, changes: View['changes']): View {
  return new Proxy(view, {
    get(target, name) {
      const value: unknown = name === 'changes' ? changes : Reflect.get(target, name, target);
      return typeof value === 'function' ? value.bind(target) : value;
    },
  });
}

describe('settings in virtual time', () => {
  test('emit a transaction as one change, even if the view emits its keys separately', async () => {
    await using c = await cluster();
    const client = await c.client();
    const slowly = (view: View): View =>
      withChanges(view, () =>
        client.feed((sink) => {
          const subscription = view
            .changes()
            .pipe(concatMap((change) => new Promise<typeof change>((resolve) => client.runtime.timer(5, () => resolve(change)))))
            .subscribe(sink);
          return { cancel: () => subscription.unsubscribe(), pause() {}, resume() {} };
        }),
      );
    const open = client.view.bind(client);
    const reader = Object.assign(client, {
      view: async (...given: Parameters<typeof open>) => slowly(await open(...given)),
    });
    const emitted: Settings[] = [];
    await c.run(async () => {
      const settings = await config(reader, 'cart', { schema, defaults });
      settings.select((all) => all).subscribe((all) => emitted.push(all));
      await write(client, { [`${layers[2]}min`]: '20', [`${layers[0]}max`]: '30', [`${layers[2]}name`]: '"a"' });
      await write(client, { [`${layers[2]}min`]: '40', [`${layers[0]}max`]: '50', [`${layers[2]}name`]: '"b"' });
      await c.advance(100);
    });
    expect(emitted).toEqual([defaults, { min: 20, max: 30, name: 'a' }, { min: 40, max: 50, name: 'b' }]);
  });

  test('keep their values while reading is not permitted, and follow the store once it is', async () => {
    await using c = await cluster();
    const client = await c.client();
    const error = new ConclaveError({ code: 'permission-denied', message: 'permission denied', outcome: 'not-applied' });
    let fail: (() => void) | undefined;
    const open = client.view.bind(client);
    const view = vi.fn(open).mockImplementationOnce(async (...given) =>
      withChanges(await open(...given), () =>
        client.feed((sink) => {
          fail = () => sink.error(error);
          return { cancel() {}, pause() {}, resume() {} };
        }),
      ),
    );
    const settings = await c.run(config(Object.assign(client, { view }), 'cart', { schema, defaults }));
    view.mockRejectedValueOnce(error);
    await c.run(write(client, { [`${layers[2]}min`]: '20' }));
    fail?.();
    await c.advance(4_000);
    expect(settings.value.min).toBe(0);
    await c.until(() => settings.value.min === 20);
    expect(view).toHaveBeenCalledTimes(3);
    await c.run(write(client, { [`${layers[2]}min`]: '30' }));
    await c.until(() => settings.value.min === 30);
  });

  test.each([1, 2])('emit the same states despite lost connections, partitions and new leaders (seed %i)', async (seed) => {
    await using c = await cluster({ size: 3, seed, delayMs: [1, 10] });
    const writer = await c.client();
    const reader = await c.client();
    const random = new Random(seed);
    const model = new Model();
    const emitted: Settings[] = [];
    await c.run(async () => {
      const settings = await config(reader, 'cart', { schema, defaults, instance: '1' });
      settings.select((all) => all).subscribe((all) => emitted.push(all));
      for (let at = 0; at < 200; at++) {
        if (random.chance(0.05)) c.disconnect(reader);
        if (random.chance(0.05)) c.isolate(reader);
        if (random.chance(0.02)) await c.moveLeader();
        if (random.chance(0.2)) c.heal();
        const change = randomChange(random);
        model.change(change);
        await write(writer, change);
      }
      c.heal();
      await c.until(() => emitted.length >= model.emitted.length);
      await c.advance(1_000);
    });
    expect(emitted).toEqual(model.emitted);
  });

  test('catch up after a compaction while disconnected', async () => {
    await using c = await cluster();
    const writer = await c.client();
    const reader = await c.client();
    const settings = await c.run(config(reader, 'cart', { schema, defaults, instance: '1' }));
    c.isolate(reader);
    c.disconnect(reader);
    await c.run(async () => {
      for (const min of ['1', '"no"', '3', '"no"']) await write(writer, { [`${layers[2]}min`]: min });
      await write(writer, { [`${layers[2]}max`]: '50' });
    });
    await c.compact();
    c.heal();
    await c.until(() => settings.state.issues.length > 0);
    // No process has seen a valid state in between.
    expect(settings.value).toEqual(defaults);
    expect(settings.state.issues).toMatchObject([{ path: 'min', layer: 'service' }]);
    await c.run(write(writer, { [`${layers[2]}min`]: '4' }));
    await c.until(() => settings.value.min === 4);
    expect(settings.value).toEqual({ min: 4, max: 50, name: '' });
  });
});
