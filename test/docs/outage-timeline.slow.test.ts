import { readFileSync } from 'node:fs';
import { lock } from '@conclave/recipes';
import { isConclaveError, type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { silentLog } from '@conclave/wire';
import { expect, test } from 'vitest';

const members = [1, 2, 3];

/** Plays the outage of the guide, and returns the time of each row in seconds. */
async function play(seed: number): Promise<number[]> {
  await using store = await cluster({ size: 3, seed, delayMs: [1, 1] });
  const seen = new Set<unknown>();
  const record: Middleware = (call, next) => {
    let attempts = 0;
    if (call.method === 'Range') call.onAttempt(() => void (++attempts === 2 && seen.add('hedged')));
    next();
  };
  const log = { ...silentLog, warn: (fields: object) => void ('code' in fields && seen.add(fields.code)) };
  const client = await store.client({ log, middleware: [record] });
  const held = await store.run(lock(client, 'held'));
  const view = await store.run(client.view(prefix('settings/')));
  const timesOf = (...conditions: (() => boolean)[]): Promise<number[]> => {
    const from = store.runtime.monotonic();
    const elapsed = (): number => Math.round((store.runtime.monotonic() - from) / 100) / 10;
    return Promise.all(conditions.map((condition) => store.until(condition).then(elapsed)));
  };
  const saw = (what: string) => () => seen.has(what);
  await store.advance(10_000 + 700 * seed);

  store.pause(await store.leader());
  void client.get('key');
  for (const _ of members) client.put('settings/a', '').catch((error: unknown) => isConclaveError(error) && seen.add(error.outcome));
  void lock(client, 'free', async () => seen.add('locked'));
  const frozen = await timesOf(saw('hedged'), saw('locked'), saw('unknown'), () => view.size > 0);
  await store.advance(15_000);
  expect(held.isHeld).toBe(true);

  for (const member of members) store.crash(member);
  client.get('key').catch(() => seen.add('failed'));
  const down = await timesOf(
    () => view.state.state === 'stale',
    saw('failed'),
    () => !held.isHeld,
    saw('CONCLAVE_STORE_UNAVAILABLE'),
  );

  await store.restart(...members);
  return [...frozen, ...down, ...(await timesOf(() => view.state.state === 'synced'))];
}

test('the timeline of an outage gives limits that hold, and are not far too high', async () => {
  const guide = readFileSync(new URL('../../docs/guides/serve.md', import.meta.url), 'utf8');
  const rows = [...guide.matchAll(/\| ([\d.]+) s \| (.*) \|/g)];
  const runs = [await play(1), await play(2), await play(3), await play(4)];
  expect(runs[0]).toHaveLength(rows.length);
  for (const [at, [, limit, text]] of rows.entries()) {
    const longest = Math.max(...runs.map((run) => run[at] ?? Number.NaN));
    expect.soft(longest, text).toBeLessThanOrEqual(Number(limit));
    expect.soft(longest, text).toBeGreaterThan(Number(limit) / 3 - 0.5);
  }
});
