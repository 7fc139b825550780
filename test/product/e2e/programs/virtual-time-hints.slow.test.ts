// Tests of what a test cluster does about work outside of virtual time. Each needs a process that has loaded nothing yet.
import { spawnSync } from 'node:child_process';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

function run(program: string): { readonly stdout: string; readonly stderr: string } {
  const start = "import { cluster } from '@conclave/testing'; const c = await cluster(); const client = await c.client();";
  return spawnSync(process.execPath, ['--input-type=module', '-e', start + program], { encoding: 'utf8', timeout: 120_000 });
}

test('no virtual time passes while a recipe loads its library or reads its file', () => {
  const { stdout, stderr } = run(`
    import { config, flags, schedule } from '@conclave/recipes';
    import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
    import { tmpdir } from 'node:os';
    const dir = mkdtempSync(tmpdir() + '/settings-');
    writeFileSync(dir + '/a.yaml', 'limit: 1');
    const schema = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } };
    const before = c.runtime.monotonic();
    await c.run(flags(client, 'shop'));
    await c.run(schedule(client, 'job', '0 3 * * *', () => {}));
    await c.run(config(client, 'cart', { schema, file: dir + '/a.yaml' }));
    console.log(c.runtime.monotonic() - before);
    rmSync(dir, { recursive: true });
    await c.close();`);
  expect(stderr).toBe('');
  expect(Number.parseFloat(stdout)).toBeLessThan(100);
});

test('a call outside of cluster.run gets a hint instead of hanging without one', () => {
  expect(run("await client.put('a', '1');").stderr).toMatch(/CONCLAVE_TIME_STANDS_STILL.*await it within cluster\.run/);
});

test('work that does not settle names deadlineMs', async () => {
  await using c = await cluster();
  await expect(c.run(new Promise(() => {}), { deadlineMs: 10 })).rejects.toThrow('raise the option deadlineMs');
});
