import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { Election, Lock } from '@conclave/protocol';
import { campaign, leader, lock, type OwnerLock, tryLock, unlock } from '@conclave/recipes';
import { readLock } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, type KeyValue, prefix } from '@conclave/sdk';
import { type EtcdLine, etcdBinary, eventually, RawClient, type RunningProcess, testTargets, within } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest';

const lines: readonly EtcdLine[] = ['3.5', '3.4'];
const tools = lines.filter((line) => etcdBinary(line, 'etcdctl') !== undefined);

/** Running etcdctl process, with its output. */
class Tool {
  readonly #process: ChildProcess;
  output = '';

  constructor(line: EtcdLine, address: string, args: readonly string[]) {
    const env = { ...process.env, ETCDCTL_API: '3' };
    this.#process = spawn(etcdBinary(line, 'etcdctl') ?? '', [`--endpoints=${address}`, ...args], {
      stdio: ['ignore', 'pipe', 'pipe'],
      env,
    });
    const onOutput = (chunk: Buffer): void => {
      this.output += chunk.toString();
    };
    this.#process.stdout?.on('data', onOutput);
    this.#process.stderr?.on('data', onOutput);
  }

  async prints(text: string): Promise<void> {
    await eventually(`etcdctl prints ${text}`, () => this.output.includes(text));
  }

  /** Sends SIGINT, like Ctrl-C. etcdctl then releases its locks. */
  async interrupt(): Promise<void> {
    if (this.#process.exitCode !== null || this.#process.signalCode !== null) return;
    const exited = once(this.#process, 'exit');
    this.#process.kill('SIGINT');
    await within('etcdctl ends', exited);
  }
}

describe.each(testTargets())('recipes and etcdctl on $name', (target) => {
  if (target.skip !== undefined) {
    it(`needs ${target.name}`, () => expect.fail(target.skip ?? ''));
    return;
  }
  describe.each(tools)('%s', (line) => {
    let server: RunningProcess;
    let client: Client;
    let raw: RawClient;
    let running: Tool[] = [];
    let mine = '';

    const etcdctl = (...args: string[]): Tool => {
      const tool = new Tool(line, server.address, args);
      running.push(tool);
      return tool;
    };
    const contenders = async (count: number): Promise<void> => {
      await eventually(`${count} contenders`, async () => (await client.list(prefix(`${mine}/`))).count === count);
    };

    beforeAll(async () => {
      server = await target.start();
      client = await connect({ endpoints: server.address });
      raw = new RawClient(grpcTransport({ runtime: systemRuntime() })(server.address));
    });
    afterAll(async () => {
      raw?.connection.close();
      await client?.close();
      await server?.[Symbol.asyncDispose]();
    });
    beforeEach(({ task }) => {
      mine = `interop/${task.id}`;
    });
    afterEach(async () => {
      for (const tool of running) await tool.interrupt();
      running = [];
    });

    it('lock() waits for etcdctl lock', async () => {
      const holder = etcdctl('lock', mine);
      await holder.prints(`${mine}/`);
      expect(await tryLock(client, mine)).toBeUndefined();
      await expect(lock(client, mine, { timeoutMs: 200 })).rejects.toMatchObject({ code: 'lock-timeout' });
      const waiting = lock(client, mine);
      await contenders(2);
      await holder.interrupt();
      const held = await within('the lock', waiting);
      expect(held.isHeld).toBe(true);
      await held.release();
    });

    it('the lock of an owner shares its queue with etcdctl lock, and ends by unlock or by its time', async () => {
      const owner = { owner: 'checkout', ttlSeconds: 600 };
      const first = etcdctl('lock', mine);
      await first.prints(`${mine}/`);
      expect(await tryLock(client, mine, owner)).toBeUndefined();
      const calls = Promise.all([lock(client, mine, owner), lock(client, mine, owner)]);
      await contenders(3);
      const second = etcdctl('lock', mine);
      await contenders(4);
      await first.interrupt();
      const [one, other] = await within('the lock', calls);
      expect(other.token).toBe(one.token);
      expect((await lock(client, mine, { ...owner, ttlSeconds: 900 })).token).toBe(one.token);
      expect(second.output).toBe('');
      expect(await unlock(client, mine, { owner: 'checkout' })).toBe(true);
      await second.prints(`${mine}/`);
      await second.interrupt();
      await lock(client, mine, { ...owner, ttlSeconds: 2 });
      await etcdctl('lock', mine).prints(`${mine}/`);
      expect(await unlock(client, mine, { owner: 'checkout' })).toBe(false);
    });

    it('calls of one owner get one token at a free name, and a higher one among 50 strangers before and between them', async () => {
      await using other = await connect({ endpoints: server.address });
      const ada = { owner: 'ada', ttlSeconds: 600 };
      const free = await Promise.all([client, other, client].map((own) => lock(own, mine, ada)));
      const { createRevision } = (await client.list(prefix(`${mine}/`))).kvs[0] as KeyValue;
      expect(free.map(({ token }) => token)).toEqual(Array(3).fill(createRevision));
      expect(await unlock(other, mine, ada)).toBe(true);

      const checkOut = async (own: Client, owner: string): Promise<void> => {
        await lock(own, mine, { owner, ttlSeconds: 600 });
        await unlock(own, mine, { owner });
      };
      const bob = { owner: 'bob', ttlSeconds: 600 };
      const { guard } = await lock(client, mine, bob);
      expect((await other.txn().if(guard).commit()).succeeded).toBe(true);
      const strangers: Promise<void>[] = [];
      const calls: Promise<OwnerLock>[] = [];
      for (const caller of [client, other, client]) {
        for (let at = 0; at < 50; at++) strangers.push(checkOut(at % 2 === 0 ? client : other, `stranger-${strangers.length}`));
        await contenders(1 + strangers.length + calls.length);
        calls.push(lock(caller, mine, ada));
        await contenders(1 + strangers.length + calls.length);
      }
      await unlock(other, mine, bob);
      const held = await within('the lock', Promise.all(calls));
      const { token } = held[0] as OwnerLock;
      expect(token).toBeGreaterThan(createRevision);
      expect(held).toMatchObject([{ token }, { token }, { token }]);
      expect(await tryLock(other, mine, { ...ada, token: createRevision })).toBeUndefined();
      expect(await tryLock(other, mine, { ...ada, token })).toMatchObject({ token });
      expect(await unlock(other, mine, { ...ada, token })).toBe(true);
      await within('the strangers', Promise.all(strangers));
    });

    it('the operations list the locks and elections of etcdctl, and release its lock for a waiter', async () => {
      const holder = etcdctl('lock', mine);
      const elected = etcdctl('elect', `${mine}-boss`, 'go-1');
      await holder.prints(`${mine}/`);
      await elected.prints('go-1');
      const waiting = lock(client, mine);
      await contenders(2);
      const ops = operations(client);
      const found = (await ops.locks.list()).locks.find(({ name }) => name === mine);
      expect(found).toMatchObject({ holder: { process: null, key: holder.output.trim() }, waiters: [{ process: { pid: process.pid } }] });
      expect((await ops.leaders.list({ prefix: [`${mine}-`] })).elections).toMatchObject([{ leader: { value: 'go-1' } }]);
      await ops.locks.release(mine, { token: found?.holder?.token ?? '' });
      await (await within('the lock', waiting)).release();
    });

    it('a lock of several names and a read lock wait for etcdctl lock, which waits for them', async () => {
      const takers = [
        (body: () => Promise<void>) => lock(client, [`${mine}-other`, mine], body),
        (body: () => Promise<void>) => readLock(client, mine, body),
      ];
      for (const take of takers) {
        const first = etcdctl('lock', mine);
        await first.prints(`${mine}/`);
        let hasRun = false;
        let last = first;
        const taken = take(async () => {
          hasRun = true;
          last = etcdctl('lock', mine);
          await contenders(2);
          expect(last.output).toBe('');
        });
        await contenders(2);
        expect(hasRun).toBe(false);
        await first.interrupt();
        await within('the body', taken);
        await last.prints(`${mine}/`);
        await last.interrupt();
      }
    });

    it('etcdctl lock waits for lock()', async () => {
      const held = await lock(client, mine);
      const waiter = etcdctl('lock', mine);
      await contenders(2);
      expect(waiter.output).toBe('');
      await held.release();
      await waiter.prints(`${mine}/`);
    });

    it('lock() and etcdctl lock get the lock in the order in which they queued', async () => {
      const first = await lock(client, mine);
      const second = etcdctl('lock', mine);
      await contenders(2);
      const third = lock(client, mine);
      await contenders(3);
      await first.release();
      await second.prints(`${mine}/`);
      await contenders(2);
      await second.interrupt();
      await (await within('the lock', third)).release();
    });

    it('the Lock service waits for etcdctl lock, and lock() for the service', async () => {
      const first = etcdctl('lock', mine);
      await first.prints(`${mine}/`);
      const second = raw.unary(Lock.methods.lock, { name: Buffer.from(mine) }, { timeoutMs: 60_000 });
      await contenders(2);
      const { revision } = await client.list(prefix(mine));
      await first.interrupt();
      const { header, key } = (await second).response!;
      expect(header?.revision).toBeGreaterThan(revision);
      expect(await tryLock(client, mine)).toBeUndefined();
      await raw.unary(Lock.methods.unlock, { key });
      await (await lock(client, mine)).release();
    });

    it('the Election service waits for campaign(), and etcdctl elect for the service', async () => {
      const first = await campaign(client, mine, { value: 'recipe' });
      const second = raw.unary(
        Election.methods.campaign,
        { name: Buffer.from(mine), value: Buffer.from('service') },
        { timeoutMs: 60_000 },
      );
      await contenders(2);
      const third = etcdctl('elect', mine, 'their-proposal');
      expect(await Promise.race([second, contenders(3)])).toBeUndefined();
      await first.resign();
      const { response } = await second;
      expect([(await leader(client, mine))?.value, third.output]).toEqual(['service', '']);
      await raw.unary(Election.methods.resign, { leader: response?.leader });
      await third.prints('their-proposal');
    });

    it('campaign() waits for etcdctl elect, and leader() returns its proposal', async () => {
      const theirs = etcdctl('elect', mine, 'their-proposal');
      await theirs.prints('their-proposal');
      expect((await leader(client, mine))?.value).toBe('their-proposal');
      const waiting = campaign(client, mine, { value: 'ours' });
      await contenders(2);
      await theirs.interrupt();
      const leadership = await within('the election', waiting);
      expect((await leader(client, mine))?.token).toBe(leadership.token);
      await leadership.resign();
    });

    it('etcdctl elect waits for campaign(), and etcdctl elect -l prints its values', async () => {
      const leadership = await campaign(client, mine, { value: 'ours' });
      const observer = etcdctl('elect', '-l', mine);
      await observer.prints('ours');
      await leadership.proclaim('still-ours');
      await observer.prints('still-ours');
      const theirs = etcdctl('elect', mine, 'their-proposal');
      await contenders(2);
      expect(theirs.output).toBe('');
      await leadership.resign();
      await theirs.prints('their-proposal');
      await observer.prints('their-proposal');
    });
  });
});
