import { once, rollout } from '@conclave/recipes';
import { type Operations, operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { ttlSeconds } from './fleet.ts';

/** Writes the settings, flags and keys of the shop. Later starts on the same store keep the changes of the user. */
export async function seed(client: Client): Promise<void> {
  await once(client, 'migrations/open-the-shop', { keepSeconds: Infinity, ttlSeconds }, async () => {
    const ops = operations(client, { by: 'demo' });
    await seedKeys(client);
    await seedSettings(ops);
    await seedFlags(ops);
  });
}

/** Gives the nightly job the run of the last night, unless it has a run. */
export async function runNightlyJob(client: Client): Promise<void> {
  const { jobs } = operations(client, { by: 'demo' });
  if ((await jobs.list()).jobs.some(({ name, runs }) => name === 'nightly-report' && runs.length > 0)) return;
  const now = client.runtime.wall();
  const hourMs = 3_600_000;
  const dueAt = new Date(now - ((now - 3 * hourMs) % (24 * hourMs)));
  await jobs.run('nightly-report', { dueAt, reason: 'the shop was closed last night' });
}

async function seedKeys(client: Client): Promise<void> {
  const product = (name: string, price: number, ...tags: string[]): string => JSON.stringify({ name, price, currency: 'EUR', tags });
  const writes = [
    ['products/mug', product('Mug', 10, 'kitchen')],
    ['products/teapot', product('Teapot', 34, 'kitchen')],
    ['products/poster', product('Poster', 18, 'art')],
    ['products/mug', product('Mug', 11, 'kitchen')],
    ['products/mug', product('Stoneware mug', 12, 'kitchen', 'bestseller')],
    ['stock/teapot', '14'],
    ['stock/poster', '0'],
    ['accounts/17', JSON.stringify({ owner: 'Ada', balance: 120 })],
    ['accounts/42', JSON.stringify({ owner: 'Grace', balance: 75 })],
    ['texts/en/returns', 'Return any item within 14 days.\nWe pay for the parcel.\n'],
    ['texts/en/returns', 'Return any item within 30 days.\nWe pay for the parcel.\n'],
    ['texts/de/returns', 'Rückgabe innerhalb von 30 Tagen.\nWir zahlen das Paket.\n'],
    ['coupons/WELCOME', JSON.stringify({ percent: 10 })],
    ['coupons/SUMMER', JSON.stringify({ percent: 25 })],
  ] as const;
  for (const [key, value] of writes) await client.put(`shop/${key}`, value);
  await client.delete('shop/coupons/SUMMER');
}

async function seedSettings({ config }: Operations): Promise<void> {
  const changes = [
    [{ layer: 'shared' }, 'http.timeoutMs', 2_000, 'demo', 'one limit for all services'],
    [{ layer: 'environment', environment: 'default' }, 'log.level', 'warn', 'demo', 'the log was too long'],
    ['web', 'page.banner', 'Free shipping from €50', 'grace', 'spring campaign'],
    ['cart', 'shipping.freeFrom', 50, 'grace', 'spring campaign'],
    ['cart', 'http.timeoutMs', 800, 'ada', 'the database is faster now'],
    ['cart', 'http.timeoutMs', 500, 'ada', 'fail before the customer gives up'],
    [{ service: 'cart', instance: 'cart-2' }, 'log.level', 'debug', 'ada', 'watching the canary'],
    ['payments', 'gateway.apiKey', 'demo-key-4f9a1c', 'demo', 'first key'],
    [{ service: 'payments', instance: 'payments-2' }, 'gateway.url', 'https://cards.example/v3', 'linus', 'trying the next gateway'],
  ] as const;
  for (const [target, path, value, by, reason] of changes) await config.set(target, path, value, { by, reason });
}

async function seedFlags({ flags }: Operations): Promise<void> {
  await flags.set('shop', 'gift-cards', {
    description: 'Gift cards at the checkout',
    state: 'ENABLED',
    variants: { on: true, off: false },
    defaultVariant: 'on',
  });
  const express = rollout({ users: ['customer-7'], when: { plan: 'plus', country: ['de', 'at'] } });
  await flags.set(
    'shop',
    'express-delivery',
    { description: 'Delivery on the same day, by courier', ...express },
    { by: 'grace', reason: 'only where the courier drives' },
  );
  await flags.setEvaluator('shop', 'staff', { ends_with: [{ var: 'email' }, '@shop.example'] });
  await flags.set('shop', 'buy-button', {
    description: 'Experiment with the label of the button',
    state: 'ENABLED',
    variants: { plain: 'Buy', urgent: 'Buy now', friendly: 'Make it mine' },
    defaultVariant: 'plain',
    targeting: {
      if: [
        { $ref: 'staff' },
        'friendly',
        {
          fractional: [
            ['plain', 50],
            ['urgent', 30],
            ['friendly', 20],
          ],
        },
      ],
    },
    metadata: { fractionalHashing: 'cbor' },
  });
  await flags.set(
    'shop',
    'new-checkout',
    { description: 'Checkout on one page', ...rollout({ percent: 5 }) },
    { by: 'ada', reason: 'first customers' },
  );
  await flags.setPercent('shop', 'new-checkout', 25, { by: 'ada', reason: 'no errors for a day' });
}
