// Tests of `--stages`, within this process. The checks are real programs.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { config, register, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { blocksOf, launchServer, ScratchDir, systemHas } from '@conclave/testkit';
import { beforeAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { z } from 'zod';
import { inProcess, shell } from './conclave.ts';
import { isAlive } from './processes.ts';
import { cartSettings } from './small-shop.ts';

const patiently = { timeout: 60_000 };
const failed = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });
const PATH = process.env['PATH'] ?? '';

test.runIf(systemHas('posix')).each([
  ['config set cart a 1 --soak 1s', 2, '--soak needs --stages'],
  ['config unset cart a --also b=1', 2, '--also needs --stages'],
  ['config set cart a 1 --stages 1 --also hunter2', 2, '--also: it is not written as path=value'],
  ['config set cart a 1 --stages 1 --check=', 2, '--check: it is empty'],
  ['config set cart a 1 --stages 1 --check (true', 2, 'not a valid line for a shell'],
  ['config set cart a 1 --stages 1 --check ./no-such.sh', 127, 'there is no program "./no-such.sh"'],
  ['flags rollout shop a --stages 1% --check no-such-program', 127, 'there is no program'],
  ['flags rollout shop a --stages 1% --check ./package.json', 126, 'chmod +x'],
  ['flags rollout shop a 5 --check true', 2, '--check needs --stages'],
  ['flags rollout shop a 5 --stages 1%', 2, 'not both'],
  ['flags rollout shop a', 2, 'the percentage is missing'],
])('refuses "%s" before it connects', async (line, code, message) => {
  expect(await inProcess(line.split(' '), { env: { PATH } }).ended).toMatchObject(failed(code, message));
});

// One server is enough, because the tests of the operations cover what they ask of the store.
describe('conclave with --stages', () => {
  let server: Awaited<ReturnType<typeof launchServer>>;
  let tests = 0;
  beforeAll(async () => {
    server = await launchServer();
    return () => server[Symbol.asyncDispose]();
  });
  beforeEach(() => void tests++);

  const url = (): string => `etcd://${server.address}/test-${tests}`;
  const processOn = async (host: string): Promise<Client> => {
    const client = await connect(url(), { identity: { application: 'cart', host, pid: 41 }, log: false });
    onTestFinished(() => client.close());
    return client;
  };
  const start = (line: string, ...more: string[]) =>
    inProcess([...line.split(' '), ...more], { url: url(), env: { CONCLAVE_BY: 'ada', PATH } });
  const run = (line: string, ...more: string[]) => start(line, ...more).ended;

  /** Starts two processes of cart, which are unhealthy with the limit 13. */
  async function carts() {
    const schema = z.object({ limit: z.number().default(10), login: z.string().default('') });
    const all = [];
    for (const host of ['web-1', 'web-2']) {
      const settings = await config(await processOn(host), 'cart', {
        schema,
        environment: 'prod',
        report: true,
        verify: (): unknown => settings.value.limit !== 13 || new Error('no database'),
      });
      await expect.poll(() => settings.state.isReported, patiently).toBe(true);
      all.push(settings);
    }
    return all;
  }

  test.runIf(systemHas('posix'))('tries several settings stage by stage, and shows no secret to the check or the reader', async () => {
    using dir = new ScratchDir('stages');
    const log = join(dir.path, 'log');
    const [, second] = await carts();
    await register(await processOn('web-9'), 'cart', { address: '127.0.0.1:8001' });
    const line = 'config set cart login hunter2 --secret --also limit=20 --stages 1,100% --soak 0s';
    const dry = await run(`${line} --dry-run`);
    expect(dry.stdout).toContain('Stages: 1 (1 process), 100% (2 processes).');
    expect(dry.stdout).toContain('only at the end, for want of a report: 1 process (cart on web-9, pid 41)');

    const { code, stdout, stderr } = await run(`${line} --json --wait --check`, `echo noise; env >> ${log}`);
    expect(code, stderr).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject({ outcome: 'completed', stage: 2, progress: { accepted: 2 } });
    expect(stderr).toContain(
      'Stage 1 of 2 (1): tried by 1 of 2 processes (cart on web-1, pid 41). Soaking for 0ms.\nStage 1 of 2 (1): passed.',
    );
    expect(second?.value).toEqual({ limit: 20, login: 'hunter2' });
    const variables = readFileSync(log, 'utf8');
    for (const one of ['STAGE=1', 'STAGE_SIZE=100%', 'SERVICE=cart', 'ENVIRONMENT=prod']) expect(variables).toContain(`CONCLAVE_${one}\n`);
    expect(stdout + stderr + variables).not.toContain('hunter2');
    expect(await run('config unset cart limit --stages 1 --soak 0s')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('completed'),
    });
  });

  test('fails with the process and its reason, and leaves an entry that no undo passes over', async () => {
    await carts();
    await run('config set cart limit 11');
    expect(await run('config set cart limit 13 --stages 1,100%')).toMatchObject(failed(12, 'web-1, pid 41 fails verify: no database'));
    const [, revision] = /^(\d+) .* trial-failed .* limit: tried 13 .*no database$/m.exec((await run('config history cart')).stdout) ?? [];
    expect((await run(`changes ${revision}`)).stdout).toMatch(/limit\n +Tried +13/);
    expect(await run('config undo cart --yes')).toMatchObject(failed(2, 'a trial that has changed nothing'));
    expect((await run('config progress cart')).stdout).toMatch(/The latest is .* → 11/);
    expect(await run('config set cart limit 12 --stages 1 --if-revision 1')).toMatchObject({ code: 6 });
    expect(await run('config set cart limit many --stages 1')).toMatchObject(failed(2, '--force'));
  });

  test.runIf(systemHas('posix'))('warns of a value that has failed its trial, in any layer, until it passes one', async () => {
    await carts();
    await run('config set cart limit 20 --stages 1 --soak 0s --check', 'echo too slow; false');
    const warning = /failed a trial.*too slow/s;
    expect((await run('config set shared limit 20 --dry-run')).stderr).toMatch(warning);
    expect(await run('config set cart limit 20.0')).toMatchObject({ code: 0, stderr: expect.stringMatching(warning) });
    expect((await run('config set cart limit 21')).stderr).not.toContain('trial');
    expect((await run('config set cart limit 20 --stages 1 --dry-run')).stdout).toContain('limit: 21 → 20');
    await run('config set cart limit 20 --stages 1 --soak 0s');
    expect((await run('config set cart limit 20 --dry-run')).stderr).not.toContain('trial');
  });

  test.runIf(systemHas('posix'))('fails a check if the first program of its pipe fails', async () => {
    await carts();
    const ended = await run('config set cart limit 20 --stages 1,100% --soak 0s --check', '{ echo no metrics >&2; false; } | cat');
    expect(ended).toMatchObject({ code: 12, stderr: expect.stringContaining('no metrics') });
  });

  test.runIf(systemHas('posix'))('shows the error output of a check that passes, once, unless the value is secret', async () => {
    await carts();
    const stages = '--stages 1,100% --soak 0s --check';
    const check = 'echo no metrics >&2';
    const { code, stderr } = await run(`config set cart limit 20 ${stages}`, check);
    expect(code).toBe(0);
    expect(stderr.match(/no metrics/g)).toHaveLength(1);
    expect((await run(`config set cart limit 21 ${stages}`, 'echo fine | cat')).stderr).not.toMatch(/fine|error output/);
    expect((await run(`config set cart login a --secret ${stages}`, check)).stderr).not.toContain('no metrics');
  });

  test('shows a trial to others, who can abort or promote it', async () => {
    await carts();
    expect(await run('config abort cart')).toMatchObject(failed(3, 'service/prod/cart has no trial'));
    const first = start('config set cart limit 20 --stages 1,100% --reason faster');
    await first.until('Soaking for 1m');
    for (const line of ['config show cart', 'config why cart limit'])
      expect((await run(line)).stdout).toMatch(
        /is at stage 1 of 2 .* by ada.*: faster\nIt tries limit = 20 in 1 of 2 processes:\n.*\n.*web-1/,
      );
    expect(await run('config abort cart --by bob --reason slow')).toMatchObject({ code: 0 });
    expect(await first.ended).toMatchObject(failed(12, 'bob has ended it: slow'));

    const second = start('config set cart limit 30 --stages 1,100%');
    await second.until('Soaking');
    expect(await run('config promote cart')).toMatchObject(failed(7, 'for all processes'));
    expect(await run('config promote cart --yes')).toMatchObject({ code: 0 });
    expect(await second.ended).toMatchObject({ code: 0 });
  });

  test.runIf(systemHas('posix'))('aborts a trial on SIGTERM, and ends its check with all that it has started', async () => {
    using dir = new ScratchDir('stages');
    const file = join(dir.path, 'pid');
    writeFileSync(file, '');
    const [first] = await carts();
    const trial = start('config set cart limit 20 --stages 1 --soak 0s --check', `sleep 600 & echo $! > ${file}; wait`);
    await expect.poll(() => readFileSync(file, 'utf8'), patiently).toMatch(/\n/);
    trial.signal('SIGTERM');
    expect(await trial.ended).toMatchObject(failed(143, 'was aborted at stage 1 of 1'));
    expect(isAlive(Number(readFileSync(file, 'utf8')))).toBe(false);
    await expect.poll(() => first?.value.limit, patiently).toBe(10);
  });

  test.runIf(systemHas('posix'))('rolls a flag out, takes it back for a failed check, and goes on after Ctrl-C', async () => {
    const { flags } = operations(await processOn('laptop'));
    await flags.set('shop', 'dark', rollout());
    const line = 'flags rollout shop dark --stages 1%,10%,100% --soak 0s';
    const check = 'test $CONCLAVE_STAGE = 1 || { echo first; echo "$CONCLAVE_FLAG breaks at $CONCLAVE_STAGE_SIZE" >&2; exit 3; }';
    const ended = await run(`${line} --json --check`, check);
    expect(ended).toMatchObject(failed(12, 'the check has failed: dark breaks at 10%. The flag is back at 0%'));
    expect(JSON.parse(ended.stdout)).toMatchObject({ outcome: 'failed', percent: 0 });

    const stopped = start(`${line} --check`, 'test $CONCLAVE_STAGE = 1 || sleep 600');
    await stopped.until('dark is at 10%');
    stopped.signal('SIGINT');
    expect(await stopped.ended).toMatchObject(failed(130, 'The flag stays at 10%'));
    expect(await run(line)).toMatchObject({ ...failed(0, 'It skips 1%'), stdout: expect.stringContaining('in shop to 100%') });
  });

  test.runIf(systemHas('posix'))('runs the lines of the guide as a process, without their soak', async () => {
    using dir = new ScratchDir('stages');
    writeFileSync(join(dir.path, 'error-rate.sh'), '#!/bin/sh\n', { mode: 0o755 });
    const client = await processOn('web-1');
    await Promise.all([cartSettings(client), operations(client).flags.set('shop', 'new-checkout', rollout())]);
    const lines = blocksOf('docs/guides/trials.md', ['sh'])
      .join('')
      .replaceAll(/--soak \w+/g, '--soak 0s');
    const ended = await shell(lines, { url: url(), cwd: dir.path });
    expect(ended).toMatchObject({ code: 0, stdout: expect.stringMatching(/has completed.*in shop to 100%/s) });
  });
});
