// PostgreSQL refuses a holder that was paused until it had lost its lock. Needs a scratch database,
// which the variables PGHOST, PGUSER and PGDATABASE name. Does not run on Windows.
// npm run example -- fencing [URL]
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { lock } from '@conclave/recipes';
import pg from 'pg';
import { connectTo, openStore, type Place } from './store.ts';

const name = 'accounts/42';
const db = new pg.Client();
await db.connect();

/** Runs a statement in a transaction that fails if the database has seen a higher token. */
async function fenced(token: bigint, text: string, values: number[] = []): Promise<number> {
  await db.query('BEGIN');
  try {
    await db.query('SELECT fence($1, $2)', [name, token]);
    const { rows } = await db.query(text, values);
    await db.query('COMMIT');
    return rows[0].balance;
  } catch (error) {
    await db.query('ROLLBACK');
    throw error;
  }
}

/** Reads the balance, and raises it. Without the fence, a late write would erase a deposit. */
async function deposit(store: Place, who: 'first' | 'second', amount: number): Promise<void> {
  await using client = await connectTo(store);
  await lock(client, name, { ttlSeconds: 5 }, async ({ token }) => {
    const balance = await fenced(token, 'SELECT balance FROM fencing_demo');
    console.log(`the ${who} holder has the token ${token}, and reads ${balance}`);
    if (who === 'first') await freeze();
    const update = 'UPDATE fencing_demo SET balance = $1 RETURNING balance';
    console.log(`the ${who} holder writes ${await fenced(token, update, [balance + amount])}`);
  });
}

/** Stands for a long garbage collection, or a suspended machine. */
async function freeze(): Promise<void> {
  await new Promise((resolve) => process.send?.('freezing', undefined, undefined, resolve));
  process.kill(process.pid, 'SIGSTOP');
}

// The first holder runs this file in a child process.
const [role, url = '', namespace = ''] = process.argv.slice(2);
if (role === '--first') {
  await deposit({ url, namespace }, 'first', 1).catch((error: unknown) => {
    if (!(error instanceof pg.DatabaseError && error.code === 'ZF001')) throw error;
    console.log(`the first holder wakes up, and is refused: ${error.message}`);
  });
  process.disconnect?.();
} else {
  await using store = await openStore();
  await db.query(readFileSync(new URL('fencing.sql', import.meta.url), 'utf8'));
  await db.query('DROP TABLE IF EXISTS fencing_demo');
  await db.query('CREATE TABLE fencing_demo AS SELECT 100 AS balance');
  // A new store counts its tokens from the start.
  await db.query('DELETE FROM fences WHERE name = $1', [name]);

  const first = fork(import.meta.filename, ['--first', store.url, store.namespace]);
  await once(first, 'message');
  console.log('the first holder is paused, and its lock expires');
  await deposit(store, 'second', 50).finally(() => first.kill('SIGCONT'));
  [process.exitCode] = await once(first, 'exit');

  const { rows } = await db.query('SELECT balance FROM fencing_demo');
  console.log(`the balance is ${rows[0].balance}`);
  await db.query('DROP TABLE fencing_demo');
}
await db.end();
