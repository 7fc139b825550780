import { queue } from '@conclave/recipes/kit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { hasTerminal, inProcess, inTerminal } from './conclave.ts';
import { processOn, storeOf } from './small-shop.ts';

onEveryTarget('conclave queues', (target) => {
  const run = (line: string) => inProcess(line.split(' '), storeOf(target)).ended;

  test('shows a queue and its dead letters, and retries, discards and purges them', async () => {
    expect((await run('queues')).stdout).toContain('There is no queue.');
    const mails = await queue<string>(await processOn(target), 'mails');
    for (const id of ['a', 'b', 'd']) await mails.add(`to ${id}`, { id });
    const consumer = await mails.consume({ maxAttempts: 1, ttlSeconds: 60 }, () => Promise.reject(new Error('no paper')));
    await expect.poll(async () => (await mails.counts()).dead, { timeout: 60_000 }).toBe(3);
    const { stdout } = await run('queues mails');
    expect(stdout).toMatch(/web-3.*0 of 1/);
    expect(stdout).toMatch(/^b .*Error: no paper +"to b"/m);
    expect((await run('doctor')).stdout).toContain('The queue mails has 3 dead letters');
    await consumer.close();

    expect((await run('queues mail')).stderr).toContain('did you mean "mails"?');
    expect((await run('queues retry mails --id c')).stderr).toContain('no dead letter with such an id');
    for (const line of ['retry mails --dry-run', 'discard mails --dry-run', 'discard mails']) await run(`queues ${line}`);
    expect((await mails.counts()).dead).toBe(3);
    expect((await run('queues retry mails --id d')).stdout).toContain('Queued 1 dead letter');
    expect((await run('queues retry mails --id a --id typo')).stderr).toContain('only 1 of the 2 ids');
    expect((await run('queues discard mails --yes')).stdout).toContain('Discarded 1 dead letter');
    expect((await run('queues purge mails --yes --reason mistake')).stdout).toContain('Deleted 2 items');
    expect(JSON.parse((await run('queues --json')).stdout).queues).toMatchObject([{ name: 'mails', waiting: 0, delayed: 0, dead: 0 }]);
    expect((await run('changes --kind queue')).stdout).toMatch(/purge.*mistake/);
  });

  test.runIf(hasTerminal)('purges only the items that its question has counted', async () => {
    const mails = await queue<string>(await processOn(target), 'mails');
    await mails.add('seen');
    const purge = inTerminal(['queues', 'purge', 'mails'], storeOf(target));
    await purge.until('[y/N]');
    await mails.add('new');
    purge.type('y\r');
    expect((await purge.ended).stdout).toContain('Deleted 1 item');
    expect((await mails.counts()).waiting).toBe(1);
    expect((await run('changes --kind queue')).stdout).toMatch(/purge.*1 item/);
  });

  test('shows a queue that has the name of a verb after two dashes', async () => {
    expect((await run('queues pause')).stderr).toContain("missing required argument 'name'");
    const client = await processOn(target);
    for (const name of ['items', 'pause']) {
      await (await queue<string>(client, name)).add('first');
      expect(JSON.parse((await run(`queues --json -- ${name}`)).stdout)).toMatchObject({ queue: { name } });
    }
    expect((await run('queues items items')).stdout).toContain('first');
  });

  test('lists the items of a paused queue, and runs and removes one', async () => {
    const client = await processOn(target);
    const mails = await queue<string>(client, 'mails');
    for (const id of ['a', 'b', 'c']) await mails.add(`to ${id}`, { id });
    expect((await run('queues pause mails')).stdout).toContain('Paused "mails"');
    expect((await run('queues run mails c')).stdout).toContain('The queue is paused');
    expect((await run('queues remove mails a --yes')).stdout).toContain('Removed "a"');
    expect((await run('queues remove mails a --yes')).stderr).toContain('does not exist');
    const { next } = JSON.parse((await run('queues items mails --limit 1 --json')).stdout);
    expect((await run(`queues items mails --after ${next}`)).stdout).toMatch(/^ITEM.*\nb .*"to b"\nOnly waiting items.*--state.*\n$/);
    expect((await run('queues resume mails')).stdout).toContain('Resumed "mails"');
  });
});
