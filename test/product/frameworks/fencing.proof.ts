// Runs the fencing program and its guide against Debian's PostgreSQL.
import { type ChildProcess, execFile, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { startServer } from '@conclave/server';
import { blocksOf, eventually, freePort, systemHas } from '@conclave/testkit';
import pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';

const guide = 'docs/guides/locks.md';
const [sql = ''] = blocksOf(guide, ['sql']);
const output = `the first holder has the token 2, and reads 100
the first holder is paused, and its lock expires
the second holder has the token 3, and reads 100
the second holder writes 150
the first holder wakes up, and is refused: the lock accounts/42 has a newer holder than the token 2
the balance is 150
`;
const program = ['examples/fencing.ts'];
const dir = mkdtempSync(join(tmpdir(), 'conclave-postgres-'));
const database = { host: '127.0.0.1', port: await freePort(), user: 'postgres', database: 'postgres' };
let postgres: ChildProcess | undefined;

async function open(): Promise<pg.Client> {
  const db = new pg.Client(database).on('error', () => undefined);
  await db.connect();
  onTestFinished(() => db.end());
  await db.query(sql);
  return db;
}

beforeAll(async () => {
  const root = '/usr/lib/postgresql';
  if (!existsSync(root)) throw new Error('this proof needs PostgreSQL: apt-get install postgresql');
  const bin = join(root, readdirSync(root).at(-1) ?? '', 'bin');
  // PostgreSQL refuses to run as root.
  const options = { cwd: dir, ...(systemHas('root') && { uid: 65_534, gid: 65_534 }) };
  chmodSync(dir, 0o777);
  execFileSync(join(bin, 'initdb'), ['-D', 'data', '-U', database.user, '-A', 'trust', '--no-sync', '--locale=C'], options);
  postgres = spawn(join(bin, 'postgres'), ['-D', 'data', '-h', database.host, '-p', `${database.port}`, '-k', ''], {
    ...options,
    stdio: 'ignore',
  });
  const isReady = (): Promise<unknown> => promisify(execFile)(join(bin, 'pg_isready'), ['-h', database.host, '-p', `${database.port}`]);
  await eventually('PostgreSQL is ready', () => isReady().catch(() => false));
});

afterAll(async () => {
  if (postgres?.kill('SIGINT')) await once(postgres, 'exit');
  rmSync(dir, { recursive: true, force: true });
});

async function outputOf(...args: string[]): Promise<string> {
  const { host: PGHOST, port, user: PGUSER, database: PGDATABASE } = database;
  const env = { ...process.env, PGHOST, PGPORT: `${port}`, PGUSER, PGDATABASE };
  const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { env, timeout: 120_000 });
  return stdout + stderr;
}

test('the program shows a paused holder refused, with the SQL of the guide', async () => {
  expect(readFileSync('examples/fencing.sql', 'utf8')).toBe(sql);
  expect(await outputOf(...program)).toBe(output);
});

test('the program runs twice on a given store', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const url = `etcd://${server.endpoints[0]}?deadlineMs=60000`;
  const withoutTokens = (text: string): string => text.replaceAll(/token \d+/g, 'token');
  expect(await outputOf(...program, url)).toBe(output);
  expect(withoutTokens(await outputOf(...program, url))).toBe(withoutTokens(output));
});

test('the example of the guide writes, and is refused after a higher token', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const db = await open();
  mkdirSync('.cache', { recursive: true });
  const file = join('.cache', 'fencing-guide.mjs');
  writeFileSync(
    file,
    blocksOf(guide, ['js postgres'])
      .join('\n')
      .replace('127.0.0.1:2379', server.endpoints[0] ?? ''),
  );
  expect(await outputOf(file)).toBe('written\n');
  await db.query("SELECT fence('cart/invoices', 1000)");
  await expect(outputOf(file)).rejects.toThrow("code: 'ZF001'");
  expect((await db.query('SELECT total FROM invoices')).rows).toEqual([{ total: 42 }]);
});

test.for(['READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'])(
  'at %s, a new holder never misses the write of an old one',
  async (level) => {
    const old = await open();
    const next = await open();
    const observer = await open();
    await old.query('DROP TABLE IF EXISTS notes; CREATE TABLE notes (text text)');
    await old.query(`BEGIN ISOLATION LEVEL ${level}; SELECT fence('${level}', 1); INSERT INTO notes VALUES ('late')`);
    const begin = (): Promise<unknown> => next.query(`BEGIN ISOLATION LEVEL ${level}; SELECT fence('${level}', 2)`);
    const begun = begin().then(
      () => 'begun',
      (error) => error.code,
    );
    await eventually('the new holder waits', async () => (await observer.query('SELECT 1 FROM pg_locks WHERE NOT granted')).rowCount === 1);
    await old.query('COMMIT');
    expect(await begun).toBe(level === 'READ COMMITTED' ? 'begun' : '40001');
    if (level !== 'READ COMMITTED') await next.query('ROLLBACK').then(begin);
    expect((await next.query('SELECT text FROM notes')).rows).toEqual([{ text: 'late' }]);
    await next.query('COMMIT');
    await expect(old.query(`SELECT fence('${level}', 1)`)).rejects.toMatchObject({ code: 'ZF001' });
  },
);

test('a holder that is paused within its transaction loses it, and the next one goes on', async () => {
  const old = await open();
  const next = await open();
  await old.query("BEGIN; SELECT fence('paused', 1); CREATE TABLE never (text text)");
  await next.query("SELECT fence('paused', 2)");
  await expect(old.query('COMMIT')).rejects.toThrow(/connection/i);
  await expect(next.query('SELECT * FROM never')).rejects.toThrow('does not exist');
});
