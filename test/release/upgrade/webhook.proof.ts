// The webhooks of the last release and of today take turns on one store.
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { startWebhook } from '@conclave/dashboard/internal';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

const patienceMs = 120_000;
const today = { connect, operations, startWebhook };
const moreExports =
  "export { operations } from '@conclave/recipes/operations'; export { startWebhook } from '@conclave/dashboard/internal';";

test('the webhooks of the last release and of today continue at the position of each other', async ({ skip }) => {
  const earlier = (await loadRecipes<typeof today>(lastRelease, moreExports)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using server = await launchServer();
  const posted: string[] = [];
  await using receiver = createServer((request, response) => {
    void json(request).then((message) => {
      posted.push((message as { id: string }).id);
      response.end();
    });
  });
  await once(receiver.listen(0, '127.0.0.1'), 'listening');
  const url = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}`;

  const revisions: string[] = [];
  for (const release of [earlier, today, earlier]) {
    await using client = await release.connect({ endpoints: server.address, deadlineMs: patienceMs });
    const change = async (): Promise<void> => {
      const { revision } = await release.operations(client).config.set('cart', 'limit', revisions.length);
      revisions.push(`${revision}`);
    };
    const position = async (): Promise<number> => Number(JSON.parse((await client.get('conclave/webhook/1/state'))?.value ?? '{}').cursor);
    const stop = await release.startWebhook(client, { url, name: 'production' });
    await change();
    await eventually('the position is stored', async () => (await position()) >= Number(revisions.at(-1)), patienceMs);
    await stop();
    expect(posted.filter((id) => !id.startsWith('finding-'))).toEqual(revisions.map((revision) => `change-${revision}`));
    // Only the stored position tells the next webhook that this change is still to be posted.
    await change();
  }
});
