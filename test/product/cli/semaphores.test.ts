import { lock } from '@conclave/recipes';
import { readLock, semaphore } from '@conclave/recipes/kit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';
import { storeOf } from './small-shop.ts';

const patiently = { timeout: 60_000 };

onEveryTarget('conclave', (target) => {
  const run = (line: string) => inProcess(line.split(' '), storeOf(target)).ended;
  const output = async (line: string): Promise<string> => (await run(line)).stdout;

  test('semaphores shows holders and waiters, sets and resets the limit, and releases a permit', async () => {
    expect(await output('semaphores')).toContain('No semaphore is in use.');
    expect((await run('semaphores exports')).code).not.toBe(0);
    await using first = await semaphore(target.namespace, 'exports', { limit: 1 });
    const waiting = semaphore(target.namespace, 'exports', { limit: 1 });
    await expect.poll(() => output('semaphores exports'), patiently).toMatch(/Limit: 1.*holder.*waiter 1/s);
    expect(await output('semaphores set exports 2')).toContain('Set the limit of "exports" to 2');
    await using _second = await waiting;
    expect(await output('semaphores')).toMatch(/exports\s+2 \(set; the code says 1\)\s+2\s+0/);
    expect(await output('changes --kind semaphore')).toContain('(none) → 2');
    expect((await run('semaphores set exprots 0 --dry-run')).stderr).toContain('check the name');
    expect((await run('semaphores set exports 1001')).stderr).toContain('from 0 to 1000');
    expect(await output('semaphores reset exports')).toContain('Reset the limit');
    expect(await output('semaphores reset exports')).toContain('nothing was changed');
    expect((await run('semaphores release exports 1 --yes')).stderr).toContain('no holder of "exports" has the token 1');
    const { signal, token } = first;
    expect(await output(`semaphores release exports ${token} --yes`)).toContain('Released a permit');
    await expect.poll(() => signal.aborted, patiently).toBe(true);
  });

  test('locks shows an owner with its time left, and releases all its names', async () => {
    await lock(target.namespace, ['cart/1', 'cart/2'], { owner: 'checkout-7', ttlSeconds: 60 });
    await lock(target.namespace, ['cart/1', 'cart/2'], { owner: 'checkout-7', ttlSeconds: 7_000 });
    expect(await output('locks')).toMatch(/cart\/2\s+the owner checkout-7 \(1h\d+m left\)/);
    expect(await output('locks cart/1')).toMatch(/holder\s+the owner checkout-7 \(1h\d+m left\)/);
    for (const wait of ['--no-wait', '--wait 300ms'])
      expect((await run(`lock cart/1 ${wait} -- true`)).stderr).toContain('held by the owner checkout-7');
    expect(await output('locks release cart/1 --yes')).toMatch(/from the owner checkout-7.*also loses "cart\/2", at the same moment/s);
    expect(await output('locks')).toContain('No lock is held.');
    expect(await output('changes --kind lock')).toContain('taken from the owner checkout-7');
  });

  test('locks release names the names that a holder keeps, who stays blocked, and all readers that come next', async () => {
    const one = target.namespace;
    const other = (await target.connect()).namespace(target.space);
    const held = await lock(one, ['left', 'right']);
    const both = lock(other, ['left', 'right']);
    await expect.poll(() => output('locks left'), patiently).toContain('waiter 1');
    const plan = await output('locks release left --dry-run');
    expect(plan).toMatch(/no new holder.*Still blocked.*waits for "right".*keeps "right"/s);
    expect(plan).toContain(`locks release right --token ${held.token}`);
    await held.release();

    await using writer = await both;
    const readers = [one, other].map((reader) => readLock(reader, 'left', async () => undefined));
    await expect.poll(() => output('locks left'), patiently).toContain('waiter 2');
    expect((await output('locks release left --dry-run')).match(/The next holder of "left"/g)).toHaveLength(2);
    await writer.release();
    await Promise.all(readers);
  });

  test('locks shows the readers of a lock as its holders', async () => {
    const one = target.namespace;
    const other = (await target.connect()).namespace(target.space);
    await readLock(one, 'catalog', () =>
      readLock(other, 'catalog', async () => {
        expect(await output('locks')).toContain('(2 readers)');
        expect((await output('locks catalog')).match(/^reader/gm)).toHaveLength(2);
      }),
    );
  });
});
