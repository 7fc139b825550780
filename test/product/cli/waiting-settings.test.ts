// Tests what the command says while a process refuses a setting.
import { prefix } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess, wordsOf } from './conclave.ts';
import { cartSettings, processOn, storeOf } from './small-shop.ts';

onEveryTarget('settings that wait', (target) => {
  const run = (line: string, stdin = '') => inProcess(wordsOf(line), { ...storeOf(target), stdin }).ended;

  /** Starts a process that uses a timeout of 800 and a password, and refuses the timeout 13. */
  async function refuse(layer = 'cart') {
    await run(`config set ${layer === 'cart' ? 'cart --env prod' : layer} http.timeoutMs 800`);
    await run('config set cart --env prod db.password hunter2');
    const settings = await cartSettings(await processOn(target));
    await eventually('the copy is saved', async () => (await target.namespace.list(prefix('conclave/last-good/'))).count === 1);
    expect((await run(`config set ${layer} http.timeoutMs 13 --wait`)).code).toBe(12);
    return settings;
  }

  test('show and why give the value in use, and the setting that holds up the others', async () => {
    await refuse();
    await run('config unset cart db.password');
    const { stdout } = await run('config show cart');
    expect(stdout).toMatch(/http.timeoutMs +800 in 1 process \(13 is refused\)/);
    expect(stdout).toMatch(/db.password +\(secret\) in 1 process \(its removal waits\)/);
    expect(stdout).toMatch(/All changes wait.*correct or delete.*\n.*\nhttp.timeoutMs +prod\/cart +1 of 1 +unlucky/);
    expect((await run('config why cart http.timeoutMs')).stdout).toMatch(/^http.timeoutMs is 800 in 1 process \(13 is refused\)\./);
    expect((await run('config show cart --json')).stdout).not.toContain('hunter2');
    expect((await run('config why cart db.password --reveal')).stdout).toContain('"hunter2" in 1 process');
  });

  test('why explains a removal from the shared layer that waits, although no layer has the path', async () => {
    await run('config set shared db.password hunter3');
    await refuse('shared');
    await run('config unset cart db.password');
    await run('config unset shared db.password');
    expect(await run('config why shared db.password')).toMatchObject({ code: 0, stdout: expect.stringContaining('its removal waits') });
    expect((await run('config show shared')).stdout).toContain('800 in 1 process (13 is refused)');
  });
});
