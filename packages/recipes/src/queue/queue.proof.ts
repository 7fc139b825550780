// Consumers in real processes that are killed and paused while they hold items. Each attempt records its begin and end in the store,
// in transactions with the guard of its item.
import { type ChildProcess, spawn } from 'node:child_process';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect, type KeyValue, prefix } from '@conclave/sdk';
import { eventually, proofSize, testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';

const member = `
import { queue } from '@conclave/recipes/kit';
import { connect, put } from '@conclave/sdk';
const client = await connect(process.argv[1], { log: false });
process.on('disconnect', () => process.exit());
await (await queue(client, 'work')).consume({ ttlSeconds: 2, retryDelayMs: 100, maxAttempts: 100, lazy: true }, async (item) => {
  const record = (event) => client.txn().if(item.guard).then(put([event, item.id, item.attempt].join('/'), String(item.token))).commit();
  await record('begun');
  if (item.value.fault && item.attempt === 1) {
    await new Promise((resolve) => process.send({ id: item.id, fault: item.value.fault }, resolve));
    process.kill(process.pid, item.value.fault);
    await new Promise((resolve) => process.send({}, resolve));
  }
  await record('ended');
});
`;

test.concurrent.each(testTargets().filter(({ skip }) => skip === undefined))(
  'consumers that are killed and paused finish every item, and a paused one cannot write late, on $name',
  async ({ start }) => {
    const count = proofSize(60, 3_000);
    await using server = await start();
    await using client = await connect(server.address, { log: false });
    const work = await queue<{ fault: string | undefined }>(client, 'work');
    const members = new Set<ChildProcess>();
    const paused = new Map<ChildProcess, string>();
    const faults = new Set<string | undefined>();
    const startMember = (): void => {
      const args = ['--input-type=module', '--eval', member, server.address];
      const child = spawn(process.execPath, args, { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
      members.add(child);
      // A message without an id says that the process has resumed.
      child.on('message', ({ id, fault }: { id?: string; fault?: string }) => {
        faults.add(fault);
        if (id !== undefined && fault === 'SIGSTOP') paused.set(child, id);
        else paused.delete(child);
      });
      child.on('exit', (_, signal) => members.delete(child) && signal === 'SIGKILL' && startMember());
    };
    const faultOf = (at: number): string | undefined => ({ 10: 'SIGKILL', 40: 'SIGSTOP' })[at % 60];
    const isDone = async (): Promise<boolean> => {
      const before = [...paused];
      const [now] = (await operations(client).queues.list()).queues;
      // A paused process goes on once its lease has ended. All three may be paused, so it cannot wait for another to take its item.
      for (const [child, id] of before)
        if (paused.get(child) === id && now?.consumers.every(({ process }) => process?.pid !== child.pid)) child.kill('SIGCONT');
      return now?.consumers.length === 3 && now.waiting + now.delayed + now.running === 0;
    };
    try {
      for (let at = 0; at < 3; at++) startMember();
      for (let at = 0; at < count; at++) await work.add({ fault: faultOf(at) }, { id: `${at}` });
      await eventually('all items are done, and all consumers are back', isDone, proofSize(120_000, 1_000_000));
    } finally {
      for (const child of [...members]) if (members.delete(child)) child.kill('SIGKILL');
    }
    expect([...faults]).toEqual(expect.arrayContaining(['SIGKILL', 'SIGSTOP']));
    const begun = (await client.list(prefix('begun/'))).kvs;
    const ended = (await client.list(prefix('ended/'))).kvs;
    const byItem = Array.from({ length: count }, (): KeyValue[] => []);
    for (const event of [...begun, ...ended]) byItem[Number(event.key.split('/')[1])]!.push(event);
    for (const [at, events] of byItem.entries()) {
      events.sort((one, other) => Number(one.modRevision - other.modRevision));
      const tokens = events.map(({ value }) => Number(value));
      expect(tokens).toEqual(tokens.toSorted((one, other) => one - other));
      expect(events.filter(({ version }) => version > 1n)).toEqual([]);
      expect(events.some(({ key }) => key.startsWith('ended/'))).toBe(true);
      if (faultOf(at) !== undefined) expect(events.map(({ key }) => key)).not.toContain(`ended/${at}/1`);
    }
  },
);
