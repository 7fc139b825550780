import { queue } from '@conclave/recipes/kit';
import { type ShopProcess, ttlSeconds } from './fleet.ts';

interface Mail {
  readonly to: string;
  readonly subject: string;
}

/** Queues a confirmation for each order, and a later request for a review. */
export async function confirmOrders({ client, repeat }: ShopProcess): Promise<void> {
  const mails = await queue<Mail>(client, 'mails');
  repeat(8_000, async () => {
    const to = `customer-${Math.floor(client.runtime.random() * 1_000)}@example.com`;
    await mails.add({ to, subject: 'Your order' }, { priority: 5 });
    await mails.add({ to, subject: 'How was your mug?' }, { delayMs: 60_000 });
  });
}

/** Pretends to send the mails. Some first attempts fail, and are repeated. */
export async function sendMails({ client, pause }: ShopProcess): Promise<void> {
  const mails = await queue<Mail>(client, 'mails');
  await mails.consume({ concurrency: 2, ttlSeconds }, async ({ attempt, signal }) => {
    await pause(1_000 + client.runtime.random() * 3_000, signal);
    if (attempt === 1 && client.runtime.random() < 0.1) throw new Error('the mail server answered 451, try again later');
  });
}
