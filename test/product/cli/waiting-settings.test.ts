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

  test.each([
    ['config set cart db.password hunter3', 'hunter3'],
    ['config set cart db.password hunter3 --wait', 'hunter3'],
    ['config unset cart db.password', ''],
    ['config import cart - --yes --overwrite', 'hunter3'],
    ['config import cart - --yes --overwrite --wait', 'hunter3'],
    ['changes undo REVISION --yes', ''],
  ])('"%s" says that its change is stored and waits, which then arrives with the correction', async (line, password) => {
    const settings = await refuse();
    const key = 'conclave/config/1/service/prod/cart/db.password';
    const words = line.replace('REVISION', `${(await target.namespace.get(key))?.modRevision}`);
    const { code, stdout, stderr } = await run(`${words} --json`, 'db: { password: hunter3 }');
    const { revision, ...result } = JSON.parse(stdout);
    expect([code, result]).toMatchObject([12, { isStored: true, progress: { refused: 1 } }]);
    expect(stderr).toMatch(/http.timeoutMs: unlucky. Correct or delete the invalid setting/);
    expect(stderr).toContain(`There is no need to repeat it. To take it back: conclave changes undo ${revision}`);
    expect(settings.value.db.password).toBe('hunter2');
    expect((await run('config set cart http.timeoutMs 900')).code).toBe(0);
    expect(settings.value.db.password).toBe(password);
  });

  test('a change that waits still says what it has deleted', async () => {
    await refuse();
    const { stderr } = await run('config set cart db {} --force');
    expect(stderr).toMatch(/It has deleted db.password.*the change is stored as revision \d+, but waits/s);
  });

  test('the progress of a change has only the reasons that concern it', async () => {
    await cartSettings(await processOn(target));
    expect((await run('config set cart retired 1 --force --wait')).stdout).toMatch(/accepted +retired: the schema has no name/);
    const { revision } = JSON.parse((await run('config set cart db.password hunter2 --wait --json')).stdout);
    await run('config set cart http.timeoutMs 13 --wait');
    const { stdout } = await run(`config progress cart ${revision}`);
    expect(stdout).toMatch(/Accepted by 1 of 1 process\.\n$/);
    expect((await run('config progress cart')).stdout).toMatch(/refused +http.timeoutMs: unlucky; retired/);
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
