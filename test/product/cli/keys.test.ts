// Runs the commands for keys within this process. command.proof.ts runs them as processes.
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { operations } from '@conclave/recipes/operations';
import { allKeys, ConclaveError, type Namespace } from '@conclave/sdk';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, onTestFinished, test, vi } from 'vitest';
import { hasTerminal, inProcess, inTerminal, wordsOf } from './conclave.ts';
import { storeOf } from './small-shop.ts';

const everyByte = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));

async function contentOf(namespace: Namespace): Promise<string[]> {
  const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex');
  return (await namespace.list(allKeys())).kvs.map(({ keyBytes, valueBytes, lease }) => `${hex(keyBytes)} ${hex(valueBytes)} ${lease}`);
}

onEveryTarget('conclave', (target) => {
  const run = (line: string, stdin?: string | Uint8Array) =>
    inProcess(wordsOf(line), { ...storeOf(target), ...(stdin !== undefined && { stdin }) }).ended;
  const fails = (code: number, message: string) => ({ code, stderr: expect.stringContaining(message) });

  test('writes and reads any bytes, and escapes them unless asked for the raw ones', async () => {
    await run('put a/\\xff\\x00 --escaped', everyByte);
    expect((await run('get a/\\xff\\x00 --escaped --raw')).bytes).toEqual(everyByte);
    expect(await run('get a/\\xff\\x00 --escaped')).toMatchObject({
      stdout: expect.stringMatching(/^[ -~]+\n$/),
      stderr: expect.stringContaining('--raw'),
    });
    expect((await run('tree a')).stdout).toContain('a/\\xff\\x00');
    await run('put a/empty ');
    expect(await run('get a/empty --raw')).toMatchObject({ code: 0, stdout: '' });
    expect(await run('put a/empty')).toMatchObject(fails(2, 'the value is missing'));
    expect(await run('put a/empty x --if-revision 0')).toMatchObject(fails(6, 'nothing was written'));
    expect(await run('get a/emtpy')).toMatchObject(fails(3, 'did you mean "a/empty"?'));
    await run('put a/short on --ttl 10m');
    await run('put a/short off');
    expect((await target.namespace.get('a/short'))?.lease).toBeTruthy();
  });

  test('writes a key that expires only if it is absent, and leaves no lease otherwise', async () => {
    expect(await run('put cooldown first --ttl 10m --if-revision 0')).toMatchObject({ code: 0 });
    const leases = new Set(await target.client.lease.list());
    expect(await run('put cooldown second --ttl 10m --if-revision 0')).toMatchObject(fails(6, 'nothing was written'));
    expect((await target.client.lease.list()).filter((id) => !leases.has(id))).toEqual([]);
    const stored = await target.namespace.get('cooldown');
    expect(stored?.value).toBe('first');
    expect((await target.client.lease.timeToLive(stored?.lease ?? 0n))?.grantedTtlSeconds).toBe(600);
  });

  test('shows the time that is left on a lease, but makes no call for each key of a long list', async () => {
    const left = /\d+m(\d+s)?/.source;
    await run('put timed/a on --ttl 10m');
    await run('put timed/b on');
    expect((await run('put timed/a off')).stdout).toMatch(new RegExp(`keeps its lease. Time left: ${left}`));
    expect((await run('get timed/ --prefix')).stdout).toMatch(new RegExp(`LEFT\\n.*timed/a.* ${left}\\n`));
    expect(await run('get timed/a')).toMatchObject({ stdout: 'off\n', stderr: '' });
    await Promise.all(Array.from({ length: 20 }, (_, at) => target.namespace.put(`timed/${at}`, '', { ttlSeconds: 600 })));
    expect((await run('get timed/ --prefix')).stdout).not.toContain('LEFT');
  });

  test.runIf(hasTerminal)('tells a person how long a key has left', async () => {
    await run('put timed/seen on --ttl 10m');
    expect((await inTerminal(['get', 'timed/seen'], storeOf(target)).ended).stdout).toMatch(/Time left on its lease: \d+m/);
  });

  test('masks a secret in every command until it is asked for', async () => {
    const watching = inProcess(['watch', 'db/', '--prefix'], storeOf(target));
    await watching.until('Watching');
    await run('put db/password hunter2');
    await run('put db/host a');
    for (const line of [
      'get db/password',
      'get db/password --json',
      'get db/ --prefix',
      'history db/password',
      'tree --search hunter --values',
    ]) {
      const { stdout, stderr } = await run(line);
      expect(stdout + stderr, line).not.toContain('hunter2');
    }
    expect((await run('get db/password --reveal')).stdout).toBe('hunter2\n');
    await run('del db/host --yes');
    await watching.until(/put {2}db\/password {2}\(secret\)\n.*put {2}db\/host {2}a\n.*del {2}db\/host\n/);
  });

  test('deletes only when told to, and brings keys and earlier values back', async ({ skip }) => {
    skip(target.name === 'etcd 3.4', 'etcd 3.4 cannot tell when its history has ended, so a slow one seems to have no deleted keys');
    const { revision } = await target.namespace.put('a/1', 'old');
    await Promise.all(Array.from({ length: 120 }, (_, at) => target.namespace.put(`a/${at}`, `${at}`)));
    const before = await contentOf(target.namespace);
    expect(await run('del a/ --prefix')).toMatchObject(fails(7, 'This deletes 120 keys'));
    expect(await run('del  --prefix --yes')).toMatchObject(fails(2, 'the key is empty'));
    expect(JSON.parse((await run('del --all --dry-run --json')).stdout)).toMatchObject({ count: 120, isDryRun: true });
    expect(await contentOf(target.namespace)).toEqual(before);

    await run('del a/ --prefix --yes');
    expect((await run('history a/1')).stdout).toMatch(/deleted.*changed +1 .*created +old/s);
    expect((await run('tree a/ --deleted')).stdout).toContain('a/119');
    await run('undelete a/1');
    expect((await run('undelete a/ --prefix')).stdout).toContain('Brought back 119 keys');
    expect(await contentOf(target.namespace)).toEqual(before);
    expect(await run(`undelete a/1 --revision ${revision}`)).toMatchObject(fails(7, 'This replaces'));
    await run(`undelete a/1 --revision ${revision} --yes`);
    expect((await run('get a/1')).stdout).toBe('old\n');
  });

  test('exports and imports exactly, without the keys that have a lease', async () => {
    using dir = new ScratchDir('export');
    const { namespace, client, space } = target;
    const file = join(dir.path, 'keys.jsonl');
    const values = [everyByte, '', '\ufeffa\r\n\u2028', '{"end":true}', Buffer.alloc(700_000, 0xff), 'é'.repeat(400_000)];
    for (const [at, value] of values.entries()) await namespace.put(`k${at}`, value);
    await namespace.put(everyByte, '__proto__');
    const expected = await contentOf(namespace);
    await namespace.put('leased', '', { lease: await client.lease.grant({ ttlSeconds: 600 }) });

    expect(await run(`export -o ${file}`)).toMatchObject(fails(0, 'Left out 1 key with a lease'));
    expect(readdirSync(dir.path)).toEqual(['keys.jsonl']);
    if (systemHas('posix')) expect(statSync(file).mode & 0o777).toBe(0o600);
    expect(await run(`export -o ${file}`)).toMatchObject(fails(7, 'This replaces the file'));
    const copy = client.namespace(`copy${space}`);
    await run(`import ${file} --namespace copy${space}`);
    expect(await contentOf(copy)).toEqual(expected);

    await copy.put('k1', 'mine');
    expect(await run(`import ${file} --namespace copy${space}`)).toMatchObject(fails(7, 'replaces 1:\n  k1'));
    await run(`import ${file} --namespace copy${space} --keep-existing`);
    expect((await copy.get('k1'))?.value).toBe('mine');
    // PowerShell saves redirected output in this way.
    writeFileSync(file, Buffer.from(`\ufeff${readFileSync(file, 'utf8').replaceAll('\n', '\r\n')}`, 'utf16le'));
    await run(`import ${file} --namespace copy${space} --yes`);
    expect(await contentOf(copy)).toEqual(expected);
  });

  test('writes nothing of a file that has a fault', async () => {
    const good = '{"key":"a","value":"1"}\n';
    for (const [text, message] of [
      ['', 'is empty'],
      [`{"format":"conclave-keys/1"}\n${good}`, 'is cut off'],
      [`${good}{"key":"b","val`, 'line 2: expected one JSON object'],
      [`${good}{"key":"b","value":1}`, 'line 2: expected either "value"'],
      [`${good}{"key":"b","valueBase64":"%"}`, 'is not valid base64'],
      [`${good}{"key":"b","value":"\\ud800"}`, 'is not valid Unicode'],
      [`${good}${good}`, 'the key "a" on line 1 and on line 2'],
    ] as const)
      expect(await run('import - --yes', text)).toMatchObject(fails(2, message));
    expect(await contentOf(target.namespace)).toEqual([]);
  });

  test('names the folder if it cannot copy the input of an import', async () => {
    using dir = new ScratchDir('import');
    const missing = join(dir.path, 'missing');
    for (const name of ['TMPDIR', 'TEMP']) vi.stubEnv(name, missing);
    const ended = await run('import - --yes', '{"key":"a","value":"1"}\n').finally(() => vi.unstubAllEnvs());
    expect(ended).toMatchObject(fails(2, `to the folder ${missing}`));
  });

  test('names a key that is too large for the store before it imports any', async () => {
    const lines = ['1', 'x'.repeat(3_000_000), '3'].map((value, at) => JSON.stringify({ key: `k${at}`, value }));
    for (const line of ['import -', 'import - --dry-run'])
      expect(await run(line, lines.join('\n'))).toMatchObject(fails(2, 'the store refuses "k1" (2.9 MiB)'));
    expect(await contentOf(target.namespace)).toEqual([]);
  });

  test('names the store before it deletes, and takes nothing from an unset variable', async () => {
    await run('put a 1');
    const place = `The store is ${target.server.address}, with the namespace "${target.space}".`;
    expect(await run('del --all')).toMatchObject(fails(7, place));
    expect(await run('del --all --dry-run')).toMatchObject(fails(0, place));
    expect(await run('del --all --namespace  --dry-run')).toMatchObject(fails(2, '--namespace is empty'));
    for (const stdin of ['\n', '\ufeff\r\n']) expect(await run('put a', stdin)).toMatchObject(fails(2, 'the value is missing'));
  });

  test('pages through a folder that is named without its slash', async () => {
    for (const name of 'abc') await target.namespace.put(`app/${name}`, '');
    expect(JSON.parse((await run('tree app --limit 1 --after app/a --json')).stdout).entries).toMatchObject([{ key: 'app/b' }]);
  });

  test('takes /dev/stdout for the standard output, and ends an export quietly if that is closed', async () => {
    await run('put a 1');
    expect((await run('export -o /dev/stdout')).stdout).toMatch(/^\{"format.*\{"end":true\}\n$/s);
    expect(await inProcess(['export'], { ...storeOf(target), isOutputClosed: true }).ended).toMatchObject({
      code: 141,
      stderr: expect.stringContaining('The output is incomplete'),
    });
  });

  test('keeps watching through an outage that begins while it looks for secrets', async () => {
    const { config } = operations(target.namespace);
    await config.set('cart', 'limit', 1);
    const outage = new ConclaveError({ code: 'deadline-exceeded', message: 'no answer', outcome: 'not-applied' });
    const lookUp = vi.spyOn(Object.getPrototypeOf(config), 'findSecrets').mockRejectedValueOnce(outage);
    onTestFinished(() => lookUp.mockRestore());
    const watching = inProcess(['watch', 'a'], storeOf(target));
    await watching.until('Watching');
    await run('put a 1');
    await watching.until('put  a  1');
    await run('del a --yes');
    await watching.until('del  a');
    expect(lookUp).toHaveBeenCalledTimes(2);
  });
});
