import { once } from 'node:events';
import { campaign, config, lock, register, rollout, schedule } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, semaphore, shards } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import type { StartedTarget } from '@conclave/testkit/vitest';
import { expect } from 'vitest';
import { z } from 'zod';

/** Returns the options that point the command at the namespace of the current test. */
export function storeOf(target: StartedTarget): { readonly url: string; readonly env: Record<string, string> } {
  return { url: `etcd://${target.server.address}/${target.space}`, env: { CONCLAVE_BY: 'ada' } };
}

export function processOn(target: StartedTarget, host = 'web-3'): Promise<Client> {
  return target.connect({ namespace: target.space, identity: { application: 'cart', host, pid: 41 }, log: false });
}

/** Loads the settings of `cart` in `prod`. Its refinement refuses 13, which its JSON Schema cannot say. */
export async function cartSettings(client: Client) {
  const timeoutMs = z
    .number()
    .int()
    .min(1)
    .refine((ms) => ms !== 13, 'unlucky');
  const schema = z.object({ http: z.object({ timeoutMs }), db: z.object({ password: z.string() }) });
  const settings = await config(client, 'cart', {
    schema,
    defaults: { http: { timeoutMs: 500 }, db: { password: '' } },
    environment: 'prod',
    report: true,
  });
  await expect.poll(() => settings.state.isReported, { timeout: 60_000 }).toBe(true);
  return settings;
}

/** Starts everything that the guides of the main recipes name. The names of the lock, election and job begin with `prefix`. */
export async function openShop(target: StartedTarget, prefix = ''): Promise<void> {
  const client = await processOn(target);
  await Promise.all([
    lock(client, `${prefix}accounts/42`),
    campaign(client, `${prefix}mailer`, { value: 'web-3' }),
    schedule(client, `${prefix}nightly`, '0 3 1 1 *', () => {}),
    ...['cart-1', 'cart-2'].map((id, at) => register(client, 'cart', { id, address: `127.0.0.1:${8001 + at}` })),
    cartSettings(client),
    operations(client).flags.set('shop', 'new-checkout', rollout({ percent: 10 })),
  ]);
  await expect.poll(async () => (await operations(client).jobs.list()).jobs[0]?.definition, { timeout: 60_000 }).toBeTruthy();
}

/** Starts everything that the guides of the kit name. The names begin with `prefix`. */
export async function openKit(target: StartedTarget, prefix = ''): Promise<void> {
  const client = await processOn(target);
  const mails = await queue<string>(client, `${prefix}mails`);
  await Promise.all([
    barrier(client, `${prefix}import-7`, { parties: 2, participant: 'eu' }),
    latch(client, `${prefix}import-7/done`, { count: 2 }).then((done) => done.join('eu')),
    counter(client, `${prefix}tickets/sold`).then((sold) => sold.add(7)),
    ids(client, `${prefix}orders`).then((orders) => orders.next()),
    rateLimit(client, `${prefix}mail`, { limit: 4, perMs: 86_400_000 }).then((limit) => limit.take(4).then(() => limit.close())),
    semaphore(client, `${prefix}exports`, { limit: 1 }),
    shards(client, `${prefix}tenants`, ['acme'], ({ signal }) => signal.aborted || once(signal, 'abort')),
    mails.add('to ada'),
    mails.consume({ maxAttempts: 1 }, () => Promise.reject(new Error('no paper'))),
  ]);
  await expect.poll(async () => (await mails.counts()).dead, { timeout: 60_000 }).toBe(1);
}
