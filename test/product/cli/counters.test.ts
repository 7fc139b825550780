// Runs the commands and operations of counters, ids, rate limits, barriers and latches.
import { barrier, counter, ids, latch, rateLimit } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { prefix } from '@conclave/sdk';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';
import { processOn, storeOf } from './small-shop.ts';

onEveryTarget('conclave', (target) => {
  const start = (line: string) => inProcess(line.split(' '), storeOf(target));
  const output = async (line: string): Promise<string> => {
    const { code, stdout, stderr } = await start(line).ended;
    expect(code, `${line}: ${stderr}`).toBe(0);
    return stdout;
  };
  const refused = async (line: string, code: number, message: string): Promise<void> =>
    expect(await start(line).ended, line).toMatchObject({ code, stderr: expect.stringContaining(message) });

  test('lists, sets and removes counters, raises ids but never lowers them, and records it', async () => {
    const sold = await counter(target.namespace, 'tickets/sold');
    await sold.add(7);
    await (await ids(target.namespace, 'orders')).next();
    expect(await output('counters')).toMatch(/tickets\/sold +counter +7\norders +ids +1000\n/);
    expect(await output('counters --prefix tickets/')).not.toContain('orders');
    await refused('counters set tickets/sold 0', 7, '--yes');
    await refused('counters set tickets/sold 1.5 --yes', 2, 'not a whole number');
    await output('counters set tickets/sold --yes -- -3');
    expect(await sold.get()).toBe(-3);
    await refused('counters set orders 5 --yes', 6, 'is a source of ids');
    await refused('counters raise orders 999 --yes', 6, 'would repeat');
    await output('counters raise orders 5000 --yes');
    expect(await (await ids(target.namespace, 'orders')).next()).toBe(5_001);
    await refused('counters remove orders --yes', 3, 'Ids cannot be removed');
    await output('counters remove tickets/sold --yes');
    expect(await output('changes --kind counter')).toMatch(/remove.*\n.*raise.*1000 → 5000.*\n.*set.*7 → -3/);
  });

  test('lists a counter that was written by hand as a problem, and corrects it', async () => {
    await target.namespace.put('conclave/counter/1/sold/value', 'many');
    const ops = operations(target.namespace);
    expect(await ops.counters.list()).toMatchObject({ counters: [], problems: [{ code: 'invalid-value' }] });
    await output('counters set sold 1 --yes');
    expect(await ops.counters.list()).toMatchObject({ counters: [{ name: 'sold', value: 1 }], problems: [] });
  });

  test('shows how much of a rate limit is in use, and removes it', async () => {
    const mails = await rateLimit(target.namespace, 'mail', { limit: 4, perMs: 86_400_000 });
    await mails.take(4);
    await mails.close();
    expect(await output('rate-limits')).toMatch(/mail +4 in 1d +4, exhausted/);
    await refused('rate-limits remove mial --yes', 3, 'did you mean "mail"?');
    await output('rate-limits remove mail --yes');
    expect(await output('rate-limits')).toContain('No rate limit');
  });

  test('shows who is missing at a barrier, and refuses to remove one in use', async () => {
    const client = await processOn(target);
    await using eu = await barrier(client, 'step', { parties: 2, participant: 'eu', ttlSeconds: 600 });
    await using us = await barrier(client, 'step', { parties: 2, participant: 'us', ttlSeconds: 600 });
    const waiting = eu.wait();
    // Only the first answer of a watch is printed as a whole table.
    await expect.poll(() => output('barriers step'), { timeout: 60_000 }).toContain('1 of 2');
    const following = start('barriers step --watch');
    await following.until(/us +working +cart.*\neu +waiting/);
    await refused('barriers remove step --yes', 6, 'has participants');
    await refused('barriers count-down step us --yes', 3, 'only a latch');
    await Promise.all([waiting, us.wait()]);
    await following.until('after 1 round');
    following.signal('SIGINT');
    await following.ended;
  });

  test('removes only the given kind of a name that a barrier and a latch share', async () => {
    await target.namespace.put('conclave/barrier/1/step/passed', '1');
    await latch(target.namespace, 'step', { count: 1 });
    await refused('barriers remove step --yes', 2, '--kind');
    await output('barriers remove step --kind barrier --yes');
    expect((await operations(target.namespace).barriers.list()).barriers).toMatchObject([{ kind: 'latch' }]);
  });

  test('follows only the named latch, and lists what a failed removal has left', async () => {
    for (const name of ['step', 'step-2']) await latch(target.namespace, name, { count: 1 });
    const following = start('barriers step --watch --json');
    await following.until('"step"');
    following.signal('SIGINT');
    expect((await following.ended).stdout).not.toContain('step-2');
    await target.namespace.put('conclave/latch/1/old/done/eu', '{}');
    const ops = operations(target.namespace);
    expect((await ops.barriers.list()).problems).toMatchObject([{ key: 'conclave/latch/1/old/' }]);
    await ops.barriers.remove('old');
    expect((await ops.barriers.list()).problems).toEqual([]);
  });

  test('opens a latch in place of a lost participant, and removes all its keys', async () => {
    const loaded = await latch(await processOn(target), 'loaded', { count: 1, ttlSeconds: 600 });
    await (await loaded.join('eu')).close();
    expect(await output('barriers')).toMatch(/loaded +latch +0 of 1 +1 missing, 1 lost/);
    expect((await start('barriers count-down loaded ue --dry-run').ended).stderr).toContain('check the name. Not done yet: eu');
    await output('barriers count-down loaded eu --yes');
    await loaded.wait();
    expect(await output('barriers count-down loaded eu --yes')).toContain('done already');
    await output('barriers remove loaded --yes');
    expect((await target.namespace.list(prefix('conclave/latch/'))).count).toBe(0);
    expect(await output('changes --kind barrier')).toMatch(/remove.*\n.*count-down/);
    await expect(operations(target.namespace).barriers.countDown('loaded', 'eu')).rejects.toMatchObject({ code: 'conflict' });
  });
});
