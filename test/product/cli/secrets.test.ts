import { campaign, register, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { beforeAll, expect, test } from 'vitest';
import { inProcess } from './conclave.ts';

const address = 'amqp://app:hunter2@broker';
const definition = { state: 'ENABLED', variants: { on: 'hunter2' }, defaultVariant: 'on' } as const;
const stdin = JSON.stringify({ flags: { 'api-key': { ...definition, variants: { on: 'hunter2-new' } } } });
const fail = () => Promise.reject(new Error('login failed with password=hunter2'));

let url: string;
beforeAll(async () => {
  const server = await startServer({ listen: '127.0.0.1:0' });
  url = server.endpoints[0] ?? '';
  const client = await connect(url, { log: false });
  const ops = operations(client);
  const mails = await queue(client, 'mails');
  await mails.add({ password: 'hunter2' });
  await mails.consume({ maxAttempts: 1 }, fail);
  await eventually('the item is dead', async () => (await mails.counts()).dead === 1);
  await campaign(client, 'primary', { value: address });
  await register(client, 'broker', { id: 'one', address, metadata: { apiKey: 'hunter2' } });
  await schedule(client, 'report', '0 0 1 1 *', fail);
  await ops.flags.set('shop', 'api-key', definition);
  await ops.flags.set('plain', 'api-key', 'hunter2');
  await ops.config.set({ service: 'cart' }, 'host', 'db', { reason: `moved from ${address}` });
  return () => client.close().finally(() => server.close());
});

async function outputOf(line: string): Promise<string> {
  const { stdout, stderr } = await inProcess(line.split(' '), { url, stdin }).ended;
  return stdout + stderr;
}

test.each([
  ['queues mails', '(secret)'],
  ['leaders', '@broker'],
  ['leaders primary', '@broker'],
  ['leaders depose primary --dry-run', '@broker'],
  ['services broker', 'amqp://'],
  ['services broker one', 'apiKey'],
  ['jobs run report --wait', '(secret)'],
  ['flags show shop api-key', 'Variants'],
  ['flags eval shop', 'api-key'],
  ['flags history shop', 'api-key'],
  ['flags set shop api-key --percent 5 --dry-run', 'Before'],
  ['flags set shop api-key hunter2-new --dry-run', '(secret)'],
  ['flags list plain', 'always "(secret)"'],
  ['flags show plain api-key', '"(secret)" for everyone'],
  ['flags undo shop --dry-run', 'api-key'],
  ['changes', 'moved from'],
  ['config why cart host', 'moved from'],
])('%s hides the secret, which --json keeps', async (line, text) => {
  const output = await outputOf(line);
  expect(output).toContain(text);
  expect(output).not.toContain('hunter2');
  expect(await outputOf(`${line} --json`)).toContain('hunter2');
});

test.each([
  ['doctor', 'dead letter'],
  ['flags import shop - --dry-run', 'api-key'],
  ['flags import shop - --dry-run --json', '(secret)'],
  ['flags import other - --json', '(secret)'],
  ['flags set third api-key hunter2', '(secret)'],
  ['leaders depose primary', '@broker'],
  ['lead primary --wait 0s -- true', 'is held by'],
])('%s hides the secret', async (line, text) => {
  const output = await outputOf(line);
  expect(output).toContain(text);
  expect(output).not.toContain('hunter2');
});

test('--reveal shows the secret of a list', async () => {
  expect(await outputOf('leaders --reveal')).toContain(address);
});
