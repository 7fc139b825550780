// A program under `conclave lock` gets what it gets under `flock`. `lead` and `once` start it in the same way.
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { lock } from '@conclave/recipes';
import { describe, expect, test } from 'vitest';
import { hasTerminal, type Running, shell, shellInTerminal, start, startShell } from './conclave.ts';
import { childrenOf, isAlive, pidsOf } from './processes.ts';
import { setUpStore } from './set-up-store.ts';

const { url, client, scratch } = await setUpStore('inheritance');
const cwd = scratch.path;

const pidOf = async (running: Running): Promise<number> => Number((await pidsOf(running, 1))[0]);

describe.skipIf(!existsSync('/usr/bin/flock'))('as with flock', () => {
  const everyByte = Array.from({ length: 255 }, (_, at) => `\\${(at + 1).toString(8).padStart(3, '0')}`).join('');
  test.each([
    [
      'descriptors, umask and signals',
      `echo text > some; umask 027
       WRAP bash -c 'ls /proc/$$/fd; cat <&3; cat /dev/fd/11 "$0"; umask; grep ^Sig[IB] /proc/self/status' <(echo piped) 3<some 7>&1 11<some 40<some`,
    ],
    ['both ends of a pipe, as make passes them', `exec 8< <(:); exec 9>/dev/fd/8; WRAP sh -c 'echo job >&9; head -1 <&8'; true`],
    [
      'arguments and variables that are not UTF-8',
      `bytes=$(printf '${everyByte}'); greet() { echo hello; }; export -f greet
       WORD=$bytes env "a.b=$bytes" WRAP bash -c 'greet; { printf "%s," "$@"; printenv WORD a.b CONCLAVE_START; } | od -An -tx1' 0 "$bytes" '' 'é $x' "$bytes"$'\\n'`,
    ],
    ['the ignored hang-up of nohup', 'nohup WRAP grep ^SigIgn /proc/self/status'],
    ['the ignored hang-up of a script', `trap '' HUP; WRAP grep ^SigIgn /proc/self/status; true`],
  ])('the program gets %s', async (_, lines) => {
    const wanted = await shell(lines.replace('WRAP', 'flock -o file'), { cwd });
    expect(wanted).toMatchObject({ code: 0, stdout: expect.stringMatching(/./) });
    expect(await shell(lines.replace('WRAP', 'conclave lock a --'), { url, cwd })).toEqual(wanted);
  });
});

test.skipIf(!existsSync('/usr/bin/strace'))('no argument of any process has the value of an ordinary variable', async () => {
  const lines = `env PLAIN=hunter2 BINARY=hunter2$'\\xff' LINES=$'\\na.b=hunter2' a.b=odd \\
    strace -f --seccomp-bpf -e trace=execve -s 9999 -o calls nohup conclave lock a -- printenv PLAIN a.b`;
  expect(await shell(lines, { url, cwd })).toMatchObject({ code: 0, stdout: 'hunter2\nodd\n' });
  const calls = readFileSync(join(cwd, 'calls'), 'latin1');
  expect(calls).toContain('"a.b=odd"');
  expect(calls).not.toContain('hunter2');
});

test('a waiting command leaves a shared pipe blocking, and under nohup outlives a hang-up', async () => {
  const held = await lock(client, 'shared');
  const running = startShell('{ nohup conclave lock shared -- echo ran & echo pid $!; wait $!; } 2>&1 | cat', { url });
  const pid = await pidOf(running);
  await running.until('Waiting');
  const flags = /flags:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/fdinfo/1`, 'utf8'))?.[1] ?? '';
  expect(Number.parseInt(flags, 8) & 0o4000).toBe(0);
  process.kill(pid, 'SIGHUP');
  await held[Symbol.asyncDispose]();
  expect(await running.ended).toMatchObject({ code: 0, stdout: expect.stringContaining('ran') });
});

test('Ctrl-C stops the script that runs the command', async () => {
  const running = startShell("conclave once loop --keep 1d -- sh -c 'echo ready; exec sleep 600' || true; echo next step", { url });
  await running.until('ready');
  process.kill(-running.pid, 'SIGINT');
  expect(await running.ended).toMatchObject({ signal: 'SIGINT', stdout: 'ready\n' });
});

test('a signal to all processes of a unit reaches the program once', async () => {
  const program = "trap 'echo got TERM' TERM; trap 'exit 0' USR1; echo pid $$; while :; do sleep 0.05; done";
  const running = start(['lead', 'unit', '--', 'sh', '-c', program], { url });
  await pidOf(running);
  for (const pid of childrenOf(running.pid)) process.kill(pid, 'SIGTERM');
  running.signal('SIGTERM');
  await running.until('got TERM');
  // Signals are passed on in their order.
  running.signal('SIGUSR1');
  expect((await running.ended).stdout.match(/got TERM/g)).toHaveLength(1);
});

test.each([
  ['a daemon', [], 'setsid sleep 600'],
  ['any process, with --leave-running', ['--leave-running'], 'sleep 600'],
])('a program that ends by itself leaves %s', async (_, options, service) => {
  const running = start(['lock', 'deploy', ...options, '--', 'sh', '-c', `${service} >/dev/null 2>&1 & echo pid $!`], { url });
  const pid = await pidOf(running);
  expect(await running.ended).toMatchObject({ code: 0, stderr: '' });
  expect(isAlive(pid)).toBe(true);
});

test('a program that is told to end leaves nothing, also with --leave-running', async () => {
  const program = "trap 'exit 0' TERM; setsid sleep 600 & echo pid $!; wait";
  const running = start(['lead', 'stopped', '--leave-running', '--', 'sh', '-c', program], { url });
  const pid = await pidOf(running);
  running.signal('SIGTERM');
  await running.ended;
  expect(isAlive(pid)).toBe(false);
});

test('output that cannot be written is a failure', async () => {
  await client.put('large', 'x'.repeat(5_000));
  const lines = `for words in --version 'locks --json' 'get large' export; do conclave $words >/dev/full || echo $?; done
    ulimit -f 1; conclave get large --raw >cut || echo $?`;
  const { stdout, stderr } = await shell(lines, { url, cwd });
  expect(stdout).toBe('1\n'.repeat(5));
  expect(stderr).toMatch(/^(error: cannot write the output: the disk is full\n){4}error: cannot write the output: the file is larger.*\n$/);
});

describe.skipIf(!hasTerminal)('in a terminal', () => {
  test('a program with redirected streams can use the terminal, and its modes and its daemon stay', async () => {
    const program = 'stty -echo </dev/tty; setsid sleep 600 & echo pid $! >/dev/tty';
    const lines = `conclave lock tty -- sh -c '${program}' </dev/null &>/dev/null; conclave lock tty -- stty -icrnl; stty -a`;
    const running = shellInTerminal(lines, { url });
    const pid = await pidOf(running);
    expect((await running.ended).stdout).toMatch(/-icrnl.* -echo /s);
    expect(isAlive(pid)).toBe(true);
  });

  test('Ctrl-C at a question stops the script', async () => {
    await client.put('asked/a', '1');
    const running = shellInTerminal('conclave del asked/ --prefix || true; touch went-on', { url, cwd });
    await running.until('[y/N]');
    running.type('\x03');
    await running.ended;
    expect(existsSync(join(cwd, 'went-on'))).toBe(false);
  });
});
