// `conclave lock`, `lead` and `once` as processes, with real programs.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { leader, lock, tryLock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { CertificateAuthority, eventually, TcpProxy, testTargets } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { conclave, type Ended, hasTerminal, inProcess, inTerminal, type Running, start } from './conclave.ts';
import { childrenOf, isAlive, pidsOf } from './processes.ts';
import { setUpStore } from './set-up-store.ts';

const { url, client, scratch } = await setUpStore('programs');

const sh = (script: string): string[] => ['--', 'sh', '-c', script];
const places = async (name: string): Promise<number> => Number((await client.list(prefix(`${name}/`))).count);

/** Ignores SIGTERM, as do its child, its grandchild, and a daemon that has left both its session and its parent. */
const stubborn = `trap '' TERM
sleep 600 & echo pid $!
sh -c 'sleep 600 & echo pid $!; wait' & echo pid $!
(setsid sleep 600 & echo pid $!)
echo pid $$; wait`;

/** Returns those of the processes that run at the moment when the next holder gets the lock. */
function aliveAtTakeover(name: string, pids: readonly number[]): Promise<number[]> {
  return lock(client, name, async () => pids.filter(isAlive));
}

async function release(name: string): Promise<void> {
  const { locks } = operations(client);
  await locks.release(name, { token: (await locks.list({ name })).locks[0]?.holder?.token ?? '' });
}

describe.each(testTargets())('$title', ({ skip, start: startStore }) => {
  test.skipIf(skip !== undefined)('lock, lead and once pass on token, input, output and exit code', async () => {
    await using store = await startStore();
    for (const verb of ['lock', 'lead', 'once']) {
      const program = sh('cat; echo "$CONCLAVE_TOKEN $CONCLAVE_KEY" >&2; exit 42');
      const ended = await conclave([verb, 'a b', ...(verb === 'once' ? ['--keep', '1d'] : []), ...program], {
        url: store.address,
        stdin: Buffer.from([0, 255, 27]),
      });
      expect([ended.code, [...ended.bytes]]).toEqual([42, [0, 255, 27]]);
      expect(ended.stderr).toMatch(/^\d+ .*a b\/[\da-f]+$/m);
    }
    await using other = await connect(store.address);
    expect((await other.list(prefix('a b/'))).kvs).toEqual([]);
  });
});

test('programs under one lock take turns, with rising tokens', async () => {
  const log = join(scratch.path, 'turns');
  const program = sh(`echo "$CONCLAVE_TOKEN" >> ${log}; sleep 0.3; echo "$CONCLAVE_TOKEN" >> ${log}`);
  await Promise.all([1, 2, 3].map(() => conclave(['lock', 'turns', ...program], { url })));
  const tokens = readFileSync(log, 'utf8').trim().split('\n').map(Number);
  expect([tokens.length, new Set(tokens).size]).toEqual([6, 3]);
  expect(tokens).toEqual(tokens.toSorted((one, other) => one - other));
});

test('a signal reaches the program, and one that ends it gives 128 plus its number', async () => {
  const traps = ['INT', 'TERM', 'HUP', 'USR1'].map((name) => `trap 'echo got ${name}' ${name}`).join('; ');
  const running = start(['lock', 'signals', ...sh(`${traps}; echo ready; while :; do sleep 0.05; done`)], { url });
  await running.until('ready');
  for (const name of ['INT', 'TERM', 'HUP', 'USR1'] as const) {
    running.signal(`SIG${name}`);
    await running.until(`got ${name}`);
  }
  running.signal('SIGUSR2');
  expect((await running.ended).code).toBe(140);
  expect(await places('signals')).toBe(0);
});

test('a forced release ends the program with all descendants, first by SIGTERM', async () => {
  const polite = `sh -c 'trap "echo cleaned up; exit" TERM; echo pid $$; while :; do sleep 0.05; done' & (env -i sleep 600 & echo pid $!)`;
  const running = start(['lock', 'released', ...sh(`${polite}\n${stubborn}`)], { url });
  const pids = await pidsOf(running, 7);
  await release('released');
  const { code, stdout, stderr } = await running.ended;
  expect([code, pids.filter(isAlive)]).toEqual([76, []]);
  expect(stdout).toContain('cleaned up');
  expect(stderr).toContain('the lock "released" was taken away, so the program was ended');
});

test('all processes end before the next holder starts, if the store is cut off or conclave is killed or stopped', async () => {
  await using proxy = await TcpProxy.to(url);
  const suffer = async (name: string, address: string, fault: (running: Running) => void): Promise<object> => {
    const running = start(['lock', name, ...sh(stubborn)], { url: address });
    const pids = await pidsOf(running, 5);
    const own = childrenOf(running.pid);
    fault(running);
    const alive = await aliveAtTakeover(name, pids);
    if (address === proxy.address) proxy.heal();
    running.signal('SIGCONT');
    const { code, stderr } = await running.ended;
    await eventually('the watchdog ends', () => !own.some(isAlive));
    return { alive, code, stderr };
  };
  const lost = { alive: [], code: 76, stderr: expect.stringContaining('could not be renewed, so the program was ended') };
  expect(
    await Promise.all([
      suffer('cut', proxy.address, () => proxy.silence()),
      suffer('stopped', url, (running) => running.signal('SIGSTOP')),
      suffer('killed', url, (running) => running.signal('SIGKILL')),
    ]),
  ).toMatchObject([lost, lost, { alive: [], code: null }]);
});

test('the program does not go on without its watchdog', async () => {
  const running = start(['lock', 'unwatched', ...sh('echo pid $$; exec sleep 600')], { url });
  const pids = await pidsOf(running, 1);
  for (const pid of childrenOf(running.pid)) if (!pids.includes(pid)) process.kill(pid, 'SIGKILL');
  expect(await running.ended).toMatchObject({ code: 1, stderr: expect.stringContaining('the process that watched it was killed') });
  expect(pids.filter(isAlive)).toEqual([]);
});

test('the watchdog ignores the signals that are meant for the program', async () => {
  const running = start(['lock', 'signalled', ...sh('echo pid $$; read line')], { url });
  const pids = await pidsOf(running, 1);
  for (const pid of childrenOf(running.pid)) if (!pids.includes(pid)) process.kill(pid, 'SIGUSR2');
  running.type('\n');
  expect(await running.ended).toMatchObject({ code: 0, stderr: expect.not.stringContaining('error') });
});

test('the lock is released only after the children of a finished program have ended', async () => {
  const running = start(['lock', 'left', ...sh("trap '' TERM; sleep 600 & echo pid $!; exit 3")], { url });
  expect(await aliveAtTakeover('left', await pidsOf(running, 1))).toEqual([]);
  expect(await running.ended).toMatchObject({
    code: 3,
    stderr: expect.stringContaining('ended 1 process that the program had left running: pass --leave-running'),
  });
});

test('Ctrl-C, --wait and --no-wait leave the queue without running the program', async () => {
  await using _held = await lock(client, 'busy');
  const waiting = start(['lock', 'busy', ...sh('echo ran')], { url });
  await waiting.until('Waiting for the lock "busy".');
  await eventually('it queues', async () => (await places('busy')) === 2);
  waiting.signal('SIGINT');
  expect(await waiting.ended).toMatchObject({ signal: 'SIGINT', stdout: '' });
  for (const words of [['--no-wait'], ['--wait', '2s']]) {
    const { code, stdout, stderr } = await conclave(['lock', 'busy', ...words, ...sh('echo ran')], { url });
    expect([code, stdout]).toEqual([75, '']);
    expect(stderr).toContain(`pid ${process.pid}, so the program was not started`);
  }
  await eventually('they have left', async () => (await places('busy')) === 1);
});

test('a program that cannot start gives one message, and frees the lock', async () => {
  const text = join(scratch.path, 'text');
  writeFileSync(text, 'echo');
  for (const [program, code, message] of [
    ['echo a | cat', 127, "-- sh -c 'echo a | cat'"],
    [text, 126, 'permission denied'],
  ] as const)
    expect(await conclave(['lock', 'missing', '--', program], { url })).toMatchObject({ code, stderr: expect.stringContaining(message) });
  await using held = await tryLock(client, 'missing');
  expect(held).toBeDefined();
});

test.each([
  ['a program without the dashes', ['lock', 'a', 'ls', '--json'], 'must follow the name and two dashes'],
  ['a missing name', ['lock', '--', 'sleep', '5'], 'must follow the name and two dashes'],
  ['a time to live below that of the servers', ['once', 'a', '--ttl', '1s', '--', 'ls'], 'from 2s to 1d'],
  ['once without a time to remember it', ['once', 'a', '--', 'ls'], '--keep forever for a migration, or --keep 1d'],
])('refuses %s', async (_, words, message) => {
  expect(await inProcess(words).ended).toMatchObject({ code: 2, stderr: expect.stringContaining(message) });
});

test('lead publishes its value, and the next candidate runs when the leader is deposed', async () => {
  const first = start(['lead', 'boss', '--value', 'one', ...sh('echo pid $$; exec sleep 600')], { url });
  await pidsOf(first, 1);
  const second = start(['lead', 'boss', ...sh('echo leading')], { url });
  await eventually('it campaigns', async () => (await places('boss')) === 2);
  const elected = await leader(client, 'boss');
  expect([elected?.value, second.stdout]).toEqual(['one', '']);
  await operations(client).leaders.depose('boss', { token: `${elected?.token}` });
  expect((await first.ended).code).toBe(76);
  expect(await second.ended).toMatchObject({ code: 0, stdout: 'leading\n' });
});

test('once remembers a success, but neither a failure nor a run that lost its turn', async () => {
  expect((await conclave(['once', 'work', '--keep', '1d', ...sh('exit 9')], { url })).code).toBe(9);
  const cut = start(['once', 'work', '--keep', '1d', ...sh("trap 'exit 0' TERM; echo pid $$; while :; do sleep 0.05; done")], { url });
  await pidsOf(cut, 1);
  await client.delete(prefix('conclave/once/queue/work/'));
  expect((await cut.ended).code).toBe(76);
  const racing = await Promise.all([1, 2].map(() => conclave(['once', 'work', '--keep', '1d', ...sh('echo ran')], { url })));
  expect(racing.map(({ code, stdout }) => `${code} ${stdout}`).sort()).toEqual(['0 ', '0 ran\n']);
  const late = await conclave(['once', 'work', '--keep', '1d', ...sh('echo ran')], { url });
  expect(late).toMatchObject({ code: 0, stdout: '', stderr: expect.stringContaining('has run already') });
});

test('with TLS, a user runs a program under the locks of its role, and under no other', async () => {
  const authority = new CertificateAuthority('programs');
  const { cert, key } = authority.issue('store', ['127.0.0.1']);
  const [ca = '', certFile = '', keyFile = ''] = Object.entries({ ca: authority.pem, cert, key }).map(([name, pem]) => {
    writeFileSync(join(scratch.path, name), pem, { mode: 0o600 });
    return join(scratch.path, name);
  });
  await using server = await startServer({ listen: 'https://127.0.0.1:0', certFile, keyFile, bcryptCost: 4 });
  const [secure = ''] = server.clientUrls;
  await using root = await connect({ endpoints: 'memory', transport: server.transport });
  await root.roles.add('shop');
  await root.roles.grantPermission('shop', { type: 'readwrite', target: prefix('shop/') });
  for (const name of ['shop', 'root']) {
    await root.users.add(name, { password: 'secret' });
    await root.users.grantRole(name, name);
  }
  await root.auth.enable();
  const asShop = (name: string): Promise<Ended> =>
    conclave(['lock', name, '--user', 'shop', '--cacert', ca, ...sh('echo ran')], { url: secure, env: { CONCLAVE_PASSWORD: 'secret' } });
  expect(await asShop('shop/deploy')).toMatchObject({ code: 0, stdout: 'ran\n' });
  expect(await asShop('bank/deploy')).toMatchObject({ code: 5, stdout: '', stderr: expect.stringContaining('bank/deploy') });
});

describe.skipIf(!hasTerminal)('in a terminal', () => {
  test('the program reads the terminal, and gets Ctrl-C once', async () => {
    const program = `let count = 0;
      process.on('SIGINT', () => count++ || setTimeout(() => process.exit(10 + count), 500));
      console.log('name?');
      const typed = Buffer.alloc(3);
      fs.readSync(fs.openSync('/dev/tty'), typed);
      console.log('hello ' + typed);
      setInterval(() => {}, 1000);`;
    const running = inTerminal(['lock', 'terminal', '--', process.execPath, '-e', program], { url });
    await running.until('name?');
    running.type('ada\r');
    await running.until('hello ada');
    running.type('\x03');
    expect((await running.ended).code).toBe(11);
  });

  test('a lost lock ends all descendants', async () => {
    const running = inTerminal(['lock', 'typed', ...sh(`trap '' HUP; ${stubborn}`)], { url });
    const pids = await pidsOf(running, 5);
    await release('typed');
    expect([(await running.ended).code, pids.filter(isAlive)]).toEqual([76, []]);
  });
});
