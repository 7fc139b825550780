// Tests of the functions with which users judge instances and settings, if they return an Observable or never end.
import { config, register, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { BehaviorSubject, concat, EMPTY, firstValueFrom, NEVER, Observable, of, throwError } from 'rxjs';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';

type Check = (context: { readonly signal: AbortSignal }) => unknown;

const schema = z.object({ limit: z.number().default(1) });
const never = (): Promise<never> => new Promise(() => undefined);

async function warningsOf(use: (client: Client) => Promise<unknown>): Promise<readonly unknown[]> {
  using warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  await c.run(use(await c.client()));
  await c.advance(45_000);
  return [...new Set(warnings.codes())];
}

describe.each<[string, (client: Client, check: Check) => Promise<unknown>]>([
  ['a health check', (client, health) => register(client, 'cart', { address: '10.0.0.1:80', health })],
  [
    'verify',
    async (client, check) => {
      const settings = await config(client, 'cart', { schema, report: true, verify: (_, context) => check(context) });
      for await (const { isReported } of settings.status()) if (isReported) break;
      await operations(client).trials.start('cart', { limit: 2 }, { stages: [1], soakMs: 0 });
    },
  ],
  [
    'the check of a stage',
    async (client, check) => {
      const { flags } = operations(client);
      await flags.set('shop', 'dark', rollout());
      const run = await flags.startRollout('shop', 'dark', { stages: ['100%'], soakMs: 0, check });
      client.runtime.timer(1_000, () => void run.close());
    },
  ],
])('%s', (name, use) => {
  // A health check that does not end in time has failed, which has its own warning.
  const unhealthy = name === 'a health check' ? ['CONCLAVE_INSTANCE_UNHEALTHY'] : undefined;
  test.each<[string, Check, string[]]>([
    ['is not called stuck if its Observable never ends', () => NEVER, unhealthy ?? []],
    ['causes no warning if its Observable passes', async () => of(true), []],
    ['causes a warning if it outlives its signal', never, unhealthy ?? ['CONCLAVE_BODY_STUCK']],
    [
      'is not called stuck if it ends with its signal',
      ({ signal }) => new Promise((end) => signal.addEventListener('abort', end)),
      unhealthy ?? [],
    ],
  ])('%s', async (_, check, codes) => {
    expect(await warningsOf((client) => use(client, check))).toEqual(codes);
  });
});

test.for<[string, () => unknown, string | null]>([
  ['true, and never ends', () => concat(of(true), NEVER), null],
  ['false, and then true', () => of(false, true), 'it returned false'],
  ['a failed response', async () => of({ ok: false, status: 503 }), 'it got the status 503'],
  ['an error', () => throwError(() => new Error('no database')), 'no database'],
  ['nothing', () => EMPTY, expect.stringContaining('without a value')],
  ['false from a BehaviorSubject', () => new BehaviorSubject(false), 'it returned false'],
])('a health check takes the first value of an Observable that emits %s', async ([, health, reason]) => {
  await using c = await cluster({ size: 1 });
  const instance = await c.run(register(await c.client({ log: false }), 'cart', { address: '10.0.0.1:80', health }));
  await c.advance(20_000);
  const { health: verdict } = await c.run(firstValueFrom(instance.status()));
  expect(verdict).toMatchObject({ state: reason === null ? 'passing' : 'failing', reason });
});

test('the context of a health check can stand for the options of a call', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const instance = await c.run(register(client, 'cart', { address: '10.0.0.1:80', health: (context) => client.get('a', context) }));
  await c.advance(1_000);
  expect(instance.state).toBe('up');
});

test('a health check that hangs has one subscription at a time, and none after the end', async () => {
  await using c = await cluster({ size: 1 });
  const counts = { open: 0, most: 0, all: 0 };
  const hung = new Observable(() => {
    counts.all++;
    counts.most = Math.max(counts.most, ++counts.open);
    return () => void counts.open--;
  });
  const instance = await c.run(register(await c.client({ log: false }), 'cart', { address: '10.0.0.1:80', health: () => hung }));
  await c.advance(100_000);
  await c.run(instance.close());
  expect(counts).toEqual({ open: 0, most: 1, all: 2 });
});

test('a schema that never ends causes a warning', async () => {
  const codes = await warningsOf(async (client) => {
    await config(client, 'cart', { schema: schema.refine(async ({ limit }) => limit === 1 || (await never())) });
    await operations(client).config.set('cart', 'limit', 2);
  });
  expect(codes).toEqual(['CONCLAVE_BODY_STUCK']);
});
