import { once } from 'node:events';
import { watch } from 'node:fs';
import { join } from 'node:path';
import { type Client, connect, isConclaveError, prefix, put } from '@conclave/sdk';
import { launchServer, proofSize, type RunningProcess, within } from '@conclave/testkit';
import { describe, expect, it } from 'vitest';
import { Crossings, indexStages } from '../../../packages/server/test/index-check.ts';
import { checkNoAlarm } from '../damage/false-alarm.ts';
import { returnToFormat1 } from './format-1.ts';
import { checkStoredIndex, smallBounds } from './stored-index.ts';

const rounds = proofSize(25, 200);
const writers = 8;
/** Keys that only make a conversion take many steps. */
const ballastKeys = 2_000;
/** Names that appear in the folder of the state when a defragmentation begins, and when it replaces the files. */
const moments = ['defragment', 'data.mdb', 'lock.mdb'];

/** Record of a writer, which writes increasing numbers to its own key. */
interface Ledger {
  /** Highest acknowledged number. */
  acknowledged: number;
  /** Revision of its write. */
  revision: bigint;
  /** Highest number that was sent. */
  sent: number;
}

describe('a server that is killed under load', () => {
  it(`keeps all acknowledged writes and its revision over ${rounds} kills`, async () => {
    await using server = await launchServer({ environment: smallBounds({ flushDelayMs: 5 }) });
    const crossings = new Crossings();
    const ledgers = Array.from({ length: writers }, (): Ledger => ({ acknowledged: 0, revision: 0n, sent: 0 }));
    let highest = 0n;
    let acknowledgements = 0;
    let restartMs = 0;
    let round = 0;
    // Goes on until the kills have met each kind of unfinished work on the index of keys.
    for (; round < rounds || (round < 10 * rounds && crossings.missing(indexStages).length > 0); round++) {
      const client = await connect({ endpoints: server.address });
      if (round === 0) await Promise.all(Array.from({ length: ballastKeys }, (_, at) => client.put(`ballast/${at}`, 'x')));
      const before = ledgers.map(({ acknowledged }) => acknowledged);
      const load = ledgers.map((ledger, at) => write(client, `kill/${at}`, ledger));
      // Kills the server during writes, after a different number of acknowledgements in each round.
      const quota = 20 + ((round * 37) % 180);
      while (ledgers.reduce((sum, { acknowledged }, at) => sum + acknowledged - (before[at] ?? 0), 0) < quota) {
        checkNoAlarm(server.output.slice(-4_000));
        await new Promise((resolve) => setImmediate(resolve));
      }
      if (round % 5 === 4) await defragmentUntil(server, client, moments[round % moments.length]!);
      else if (round % 5 >= 2) await beginCompaction(client, round);
      await server.kill();
      await client.close();
      await Promise.all(load);
      checkNoAlarm(server.output);
      await checkStoredIndex(server.dataDir, crossings);
      if (round % 5 === 0) {
        await returnToFormat1(server.dataDir, 'crash');
        await killInConversion(server, 20 + ((round * 53) % 80));
        await checkStoredIndex(server.dataDir, crossings);
      }
      const startedAt = performance.now();
      await server.restart();
      restartMs += performance.now() - startedAt;
      acknowledgements += ledgers.reduce((sum, { acknowledged }, at) => sum + acknowledged - (before[at] ?? 0), 0);
      for (const { revision } of ledgers) highest = revision > highest ? revision : highest;
      highest = await check(server, ledgers, highest, round);
    }
    console.log(
      `${round} kills, ${acknowledgements} acknowledged writes, none lost; ready after ${(restartMs / round).toFixed(0)} ms on average`,
    );
    console.log(`kills that met unfinished work on the index: ${crossings}`);
    expect(crossings.missing(indexStages)).toEqual([]);
    expect(acknowledgements).toBeGreaterThan(rounds * 20);
  });
});

/** Starts a server with data of format 1, and kills it so long after its conversion has begun. */
async function killInConversion(server: RunningProcess, delayMs: number): Promise<void> {
  const watcher = watch(join(server.dataDir, 'FORMAT'));
  const raised = once(watcher, 'change');
  // The start fails if the kill comes first.
  const starting = server.restart().catch(() => undefined);
  await within('FORMAT is raised', raised, 60_000).finally(() => watcher.close());
  await new Promise((resolve) => setTimeout(resolve, delayMs));
  await server.kill();
  await starting;
}

/** Starts a compaction, and resolves at some moment of it. */
async function beginCompaction(client: Client, round: number): Promise<void> {
  await client.compact((await client.list(prefix('kill/'))).revision);
  await new Promise((resolve) => setTimeout(resolve, (round * 53) % 150));
}

/** Starts a defragmentation, and resolves at the moment in which it creates or replaces this name. */
async function defragmentUntil(server: RunningProcess, client: Client, name: string): Promise<void> {
  const watcher = watch(join(server.dataDir, 'member', 'state'));
  const reached = new Promise<void>((resolve, reject) => {
    watcher.on('change', (event, changed) => {
      if (event === 'rename' && changed === name) resolve();
    });
    client.maintenance.at(server.address).defragment({ deadlineMs: 60_000 }).catch(reject);
  });
  await within(`a defragmentation reaches ${name}`, reached, 60_000).finally(() => watcher.close());
}

/** Writes increasing numbers, each to two keys in one transaction, until the connection ends. */
async function write(client: Client, name: string, ledger: Ledger): Promise<void> {
  for (;;) {
    ledger.sent += 1;
    const number = String(ledger.sent);
    try {
      const { revision } = await client
        .txn()
        .then(put(name, number), put(`${name}/twin`, number))
        .commit();
      ledger.acknowledged = ledger.sent;
      ledger.revision = revision;
    } catch (error) {
      if (isConclaveError(error) && error.outcome !== 'applied') return;
      throw error;
    }
  }
}

/** Compares the store with the records of the writers. Returns the current revision. */
async function check(server: RunningProcess, ledgers: readonly Ledger[], highest: bigint, round: number): Promise<bigint> {
  await using client = await connect({ endpoints: server.address });
  const { kvs, revision } = await client.list(prefix('kill/'));
  expect(revision, `round ${round}: the revision`).toBeGreaterThanOrEqual(highest);
  const values = new Map(kvs.map((kv) => [kv.key, Number(kv.value)]));
  for (const [at, ledger] of ledgers.entries()) {
    const value = values.get(`kill/${at}`) ?? 0;
    expect(value, `round ${round}, writer ${at}: acknowledged`).toBeGreaterThanOrEqual(ledger.acknowledged);
    expect(value, `round ${round}, writer ${at}: never sent`).toBeLessThanOrEqual(ledger.sent);
    expect(values.get(`kill/${at}/twin`) ?? 0, `round ${round}, writer ${at}: half a transaction`).toBe(value);
    ledger.sent = value;
    ledger.acknowledged = value;
  }
  return revision;
}
