// Processes wait for their turns on a real etcd, and are killed and paused while they hold them.
import { type ChildProcess, spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import { connect, prefix } from '@conclave/sdk';
import { etcdBinary, eventually, launchEtcd, proofSize } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** Stay of a body between two guarded writes, which the store has ordered. */
interface Stay {
  readonly mode: string;
  readonly from: number;
  readonly until: number;
}

/** Ways to take a turn as source text, and the stays that may overlap. */
const recipes = {
  semaphore: {
    take: "(body) => kit.semaphore(client, 'turns', { ...options, limit: 2 }, (held) => body(held, 'permit'))",
    allows: (modes: readonly string[]) => modes.length <= 2,
  },
  'read-write lock': {
    take: `(body) => Math.random() < 0.6
      ? kit.readLock(client, 'turns', options, (held) => body(held, 'read'))
      : kit.writeLock(client, 'turns', options, (held) => body(held, 'write').then(() => held.downgrade()).then(() => body(held, 'read')))`,
    allows: (modes: readonly string[]) => modes.length === 1 || !modes.includes('write'),
  },
  'lock of several names': {
    take: `(body) => {
      const names = ['ab', 'ba', 'bc', 'cb', 'cd', 'da', 'd'][Math.floor(Math.random() * 7)];
      return lock(client, [...names].map((name) => 'turns/' + name), options, (held) => body(held, names));
    }`,
    allows: (modes: readonly string[]) => new Set(modes.join('')).size === modes.join('').length,
  },
};

/** Program that stops itself within a body when it reads a line, and says whether its guard holds afterwards. */
const program = (address: string, take: string): string => `
  import { lock } from '@conclave/recipes';
  import * as kit from '@conclave/recipes/kit';
  import { connect, put } from '@conclave/sdk';
  import { retry } from '@conclave/sdk/internal';
  const client = await connect({ endpoints: '${address}', log: false, deadlineMs: 60_000 });
  const options = { ttlSeconds: 2 };
  let isToStop = false;
  process.stdin.on('data', () => (isToStop = true)).on('end', () => process.exit());
  const say = (message) => console.log(JSON.stringify(message));
  async function body({ guard }, mode) {
    const write = () => client.txn().if(guard).then(put('work', mode)).commit();
    const first = await write();
    const stops = isToStop && first.succeeded;
    if (stops) {
      isToStop = false;
      say({ stops });
      process.kill(process.pid, 'SIGSTOP');
    }
    await new Promise((resolve) => setTimeout(resolve, 10));
    const last = await retry(client, {}, write);
    if (stops) say({ isGuardKept: last.succeeded });
    if (first.succeeded && last.succeeded) say({ mode, from: Number(first.revision), until: Number(last.revision) });
  }
  for (;;) await (${take})(body).catch((error) => error.code || Promise.reject(error));
`;

test.concurrent.for(Object.entries(recipes))('a %s holds on etcd while its holders are paused and killed', async ([, { take, allows }]) => {
  await using etcd = await launchEtcd({ version: etcdBinary('3.5', 'etcd') === undefined ? '3.4' : '3.5' });
  await using client = await connect({ endpoints: etcd.address, deadlineMs: 60_000 });
  const stays: Stay[] = [];
  const workers: { readonly child: ChildProcess; readonly said: { stops?: boolean; isGuardKept?: boolean } }[] = [];
  const start = (): void => {
    const child = spawn(process.execPath, ['--input-type=module', '-e', program(etcd.address, take)], {
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    const said = {};
    createInterface(child.stdout).on('line', (line) => {
      const message = JSON.parse(line);
      if ('mode' in message) stays.push(message);
      else Object.assign(said, message);
    });
    workers.push({ child, said });
  };
  const goesOn = async (): Promise<void> => {
    const before = stays.length;
    await eventually('the others have their turns', () => stays.length > before + 20);
  };
  try {
    for (let at = 0; at < 3; at++) start();
    for (let round = 0; round < proofSize(2, 20); round++) {
      const { child, said } = workers[round] as (typeof workers)[number];
      await goesOn();
      child.stdin?.write('stop\n');
      await eventually('a holder stops', () => said.stops === true);
      if (round % 2 === 1) child.kill('SIGKILL');
      const isItsKey = ({ value }: { value: string }): boolean => value.includes(`"pid":${child.pid},`);
      await eventually('its lease expires', async () => !(await client.list(prefix(''))).kvs.some(isItsKey));
      await goesOn();
      if (child.kill('SIGCONT') && round % 2 === 0) {
        await eventually('the holder wakes up', () => said.isGuardKept !== undefined);
        expect(said.isGuardKept).toBe(false);
      }
      child.kill('SIGKILL');
      start();
    }
  } finally {
    for (const { child } of workers) child.kill('SIGKILL');
  }
  const together = stays.map((stay) => stays.filter(({ from, until }) => from <= stay.from && stay.from < until).map(({ mode }) => mode));
  expect(together.filter((modes) => !allows(modes))).toEqual([]);
  await eventually('no place stays', async () => (await client.list(prefix(''))).count === 1);
});
