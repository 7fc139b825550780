import { campaign, config, lock, register, rollout, schedule } from '@conclave/recipes';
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

/** Starts everything that the guides name. */
export async function openShop(target: StartedTarget): Promise<void> {
  const client = await processOn(target);
  await Promise.all([
    lock(client, 'accounts/42'),
    campaign(client, 'mailer', { value: 'web-3' }),
    schedule(client, 'nightly', '0 3 1 1 *', () => {}),
    ...['cart-1', 'cart-2'].map((id, at) => register(client, 'cart', { id, address: `127.0.0.1:${8001 + at}` })),
    cartSettings(client),
    operations(client).flags.set('shop', 'new-checkout', rollout({ percent: 10 })),
  ]);
  await expect.poll(async () => (await operations(client).jobs.list()).jobs[0]?.definition, { timeout: 60_000 }).toBeTruthy();
}
