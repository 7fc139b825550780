import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { etcdApiVersion, KV } from '@conclave/protocol';
import { eventually, freePort, RawClient, systemHas } from '@conclave/testkit';
import { conclaveVersion, systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { afterEach, beforeEach, expect, test } from 'vitest';

// Tests the built command. `npm test` builds it first.
const script = join(import.meta.dirname, '../../dist/cli/main.js');
const children: ChildProcess[] = [];
let folder: string;

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'main-'));
});
afterEach(() => {
  for (const child of children.splice(0)) child.kill('SIGKILL');
  rmSync(folder, { recursive: true });
});

interface Run {
  readonly child: ChildProcess;
  readonly lines: string[];
  readonly out: () => string;
  /** Resolves with the exit code, or the signal that ended the process. */
  readonly ended: Promise<number | NodeJS.Signals>;
}

function run(args: readonly string[], env: Record<string, string> = {}): Run {
  const command = [script, ...args];
  const child = spawn(process.execPath, command, { cwd: folder, env: { ...process.env, ...env }, stdio: ['ignore', 'pipe', 'pipe'] });
  children.push(child);
  const lines: string[] = [];
  let out = '';
  child.stdout.on('data', (data: Buffer) => {
    out += data.toString();
  });
  createInterface({ input: child.stderr }).on('line', (line) => lines.push(line));
  const ended = once(child, 'close').then(([code, signal]: (number | NodeJS.Signals | null)[]) => code ?? signal ?? -1) as Run['ended'];
  return { child, lines, out: () => out, ended };
}

const anyAddress = 'http://127.0.0.1:0';
const anyPort = ['--listen-client-urls', anyAddress, '--advertise-client-urls', anyAddress, '--listen-peer-urls', anyAddress];

/** Waits until the server is ready, and returns its address. */
async function ready(started: Run): Promise<string> {
  return (await addressesIn(started, 'ready to serve client requests', 1))[0]!;
}

/** Waits for `count` log lines with this message, and returns their addresses. */
async function addressesIn({ lines, ended }: Run, words: string, count: number): Promise<string[]> {
  const runtime = systemRuntime();
  let exit: number | NodeJS.Signals | undefined;
  void ended.then((code) => {
    exit = code;
  });
  const deadline = runtime.monotonic() + 20_000;
  for (;;) {
    const said = lines.filter((line) => line.includes(words));
    if (said.length >= count) return said.map((line) => (JSON.parse(line) as { address: string }).address);
    if (exit !== undefined || runtime.monotonic() > deadline) throw new Error(`never "${words}" (${exit}):\n${lines.join('\n')}`);
    await new Promise<void>((resolve) => runtime.timer(10, resolve));
  }
}

function put(address: string, value: Uint8Array): Promise<number> {
  const connection = grpcTransport({ runtime: systemRuntime() })(address);
  const request = KV.methods.put.input.encode({ key: new Uint8Array([97]), value });
  return new Promise((resolve) => {
    connection.unary(KV.methods.put.path, request, {}, (end) => {
      connection.close();
      resolve(end.code);
    });
  });
}

test('prints the version of the API first, then the release', async () => {
  const { ended, out } = run(['--version']);
  expect(await ended).toBe(0);
  expect(out().split('\n').slice(0, 2)).toEqual([`etcd Version: ${etcdApiVersion}`, `Conclave Version: ${conclaveVersion}`]);
  const manifest = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8')) as { version: string };
  expect(conclaveVersion).toBe(manifest.version);
});

test('exits with 2 for an unknown flag and with 1 for contradictory values', async () => {
  const unknown = run(['--nope']);
  expect(await unknown.ended).toBe(2);
  expect(unknown.lines[0]).toBe('flag provided but not defined: -nope');
  const contradiction = run(['--election-timeout', '100']);
  expect(await contradiction.ended).toBe(1);
  expect(contradiction.lines[0]).toMatch(/should be at least as 5 times/);
});

test.runIf(systemHas('posix'))('shuts down on SIGTERM, ends by that signal, and starts again with its data', async () => {
  const first = run(['--data-dir', join(folder, 'd'), ...anyPort]);
  expect(await put(await ready(first), new Uint8Array([1]))).toBe(0);
  first.child.kill('SIGTERM');
  expect(await first.ended).toBe('SIGTERM');
  for (const line of first.lines)
    expect(JSON.parse(line)).toMatchObject({ level: expect.any(String), ts: expect.any(String), msg: expect.any(String) });

  const second = run(anyPort, { ETCD_DATA_DIR: join(folder, 'd') });
  const address = await ready(second);
  const client = new RawClient(grpcTransport({ runtime: systemRuntime() })(address));
  const { response } = await client.unary(KV.methods.range, { key: new Uint8Array([97]) });
  client.connection.close();
  expect(response?.kvs.map(({ value }) => [...value])).toEqual([[1]]);
  expect(await put(address, new Uint8Array([2]))).toBe(0);
  second.child.kill('SIGINT');
  expect(await second.ended).toBe('SIGINT');
});

test.runIf(systemHas('posix'))('keeps serving after SIGHUP without a terminal, and logs it', async () => {
  const member = run(['--data-dir', join(folder, 'd'), ...anyPort]);
  const address = await ready(member);
  member.child.kill('SIGHUP');
  await addressesIn(member, 'ignored the signal', 1);
  expect(await put(address, new Uint8Array([1]))).toBe(0);
});

test.runIf(systemHas('linux'))('shuts down in order when its terminal is closed', async () => {
  const log = join(folder, 'log');
  const flags = ['--data-dir', join(folder, 'd'), '--log-outputs', `stderr,${log}`, ...anyPort];
  const command = ['exec', process.execPath, script, ...flags].map((word) => `'${word}'`).join(' ');
  const terminal = spawn('script', ['--quiet', '--command', command, '/dev/null'], { stdio: ['pipe', 'ignore', 'ignore'] });
  children.push(terminal);
  const logged = (words: string) => eventually(words, () => readFileSync(log, { encoding: 'utf8', flag: 'a+' }).includes(words));
  await logged('ready to serve client requests');
  terminal.kill('SIGKILL');
  await logged('"msg":"received signal; shutting down","signal":"SIGHUP"');
  await eventually(
    'the data dir is free',
    async () => (await run(['restore', join(folder, 'd'), `--data-dir=${join(folder, 'restored')}`]).ended) === 0,
  );
  expect(readFileSync(log, 'utf8')).not.toContain('"level":"error"');
});

test('answers health checks but no clients while it waits for the other members', async () => {
  const [own, second, third] = [await freePort(), await freePort(), await freePort()].map((port) => `http://127.0.0.1:${port}`);
  const founders = `m1=${own},m2=${second},m3=${third}`;
  const clients = ['--listen-client-urls', anyAddress, '--advertise-client-urls', anyAddress, '--listen-metrics-urls', anyAddress];
  const peers = ['--listen-peer-urls', `${own}`, '--initial-advertise-peer-urls', `${own}`, '--initial-cluster', founders];
  const member = run(['--name', 'm1', ...clients, ...peers]);
  const [client, metrics] = await addressesIn(member, 'answering health checks', 2);
  const get = async (address: string | undefined, path: string): Promise<[number, string]> => {
    const response = await fetch(`http://${address}${path}`);
    return [response.status, await response.text()];
  };
  for (const address of [client, metrics]) {
    expect(await get(address, '/livez')).toEqual([200, 'ok\n']);
    expect(await get(address, '/health')).toEqual([503, '{"health":"false","reason":"RAFT NO LEADER"}\n']);
  }
  expect([(await get(client, '/version'))[0], (await get(metrics, '/version'))[0]]).toEqual([200, 404]);
  expect(await put(client!, new Uint8Array([1]))).toBe(14);
});

test('starts again after SIGKILL', async () => {
  const dataDir = join(folder, 'd');
  const first = run(['--data-dir', dataDir, ...anyPort]);
  expect(await put(await ready(first), new Uint8Array([1]))).toBe(0);
  first.child.kill('SIGKILL');
  await first.ended;
  const second = run(['--data-dir', dataDir, ...anyPort]);
  expect(await put(await ready(second), new Uint8Array([2]))).toBe(0);
});

test('refuses a data directory that another process uses', async () => {
  const dataDir = join(folder, 'd');
  const first = run(['--data-dir', dataDir, ...anyPort]);
  const address = await ready(first);
  const second = run(['--data-dir', dataDir, ...anyPort]);
  expect(await second.ended).toBe(1);
  expect(second.lines.join('\n')).toContain('is in use by another process');
  expect(await put(address, new Uint8Array([1]))).toBe(0);
});

test.runIf(systemHas('posix'))('exits with 4 for damaged data', async () => {
  const dataDir = join(folder, 'd');
  const first = run(['--data-dir', dataDir, ...anyPort]);
  expect(await put(await ready(first), new Uint8Array([1]))).toBe(0);
  first.child.kill('SIGTERM');
  await first.ended;
  writeFileSync(join(dataDir, 'member', 'state', 'data.mdb'), Buffer.alloc(1 << 16, 0xee));
  const second = run(['--data-dir', dataDir, ...anyPort]);
  expect(await second.ended).toBe(4);
  expect(JSON.parse(second.lines.at(-1)!).cure).toContain('conclave members remove');
});

test('logs a refused setting without a stack, and an ignored TLS setting at every log level', async () => {
  const file = join(folder, 'etcd.yml');
  writeFileSync(file, 'log-level: error\nlisten-client-urls: https://127.0.0.1:0\npeer-transport-security:\n  ca-file: ca.pem');
  const refused = run(['--config-file', file]);
  expect(await refused.ended).toBe(1);
  expect(refused.lines.map((line) => JSON.parse(line))).toMatchObject([
    { msg: expect.stringMatching(/^SECURITY: .*ca-file is unknown/) },
    { msg: 'the server could not start', error: expect.stringMatching(/^TLS key\/cert .* with HTTPS scheme$/) },
  ]);
});
