// Tests of a member with a bad disk or a dead process, and of the healthy clusters that look most like them. In virtual time.
import { Election, type Init, KV, Lease, Lock, type MethodDescriptor, Watch } from '@conclave/protocol';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix, preload } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import type { StoreBounds } from '@conclave/server/internal';
import { Random, VirtualRuntime } from '@conclave/testing';
import { Machine, SimulatedBackend, SimulatedCalls, SimulatedDisk, SimulatedPeers } from '@conclave/testing/simulation';
import { type Metadata, silentLog } from '@conclave/wire';
import { describe, expect, test } from 'vitest';
import { DistantConnection } from '../../../sim/releases/distant-connection.ts';

await preload();

interface Member {
  readonly machine: Machine;
  readonly server: ConclaveServer;
  /** Knows only this member. */
  readonly client: Client;
  readonly disk: { flushMs: () => number; commitMs: () => number };
}

interface Setup {
  readonly size?: number;
  readonly seed?: number;
  readonly bounds?: Partial<StoreBounds>;
}

class World {
  readonly time: VirtualRuntime;
  readonly random: Random;
  readonly calls: SimulatedCalls;
  members: Member[] = [];
  /** Machines that have warned of their disks. */
  readonly warned: Machine[] = [];
  cut: Machine | undefined;
  isRefused = (_from: Machine, _to: Machine): boolean => false;
  #stockClients = 0;

  constructor(seed: number) {
    this.time = new VirtualRuntime({ seed, sharesTurns: true, log: silentLog });
    this.random = new Random(seed);
    this.calls = new SimulatedCalls(this.time, { delayMs: () => 1 });
  }

  async start({ size = 3, bounds = {} }: Setup): Promise<void> {
    const { random, time, calls } = this;
    const peers = new SimulatedPeers({
      random,
      link: (from, to) => ({
        isCut: this.cut === from || this.cut === to,
        isRefused: this.isRefused(from, to),
        loss: 0,
        duplication: 0,
        delayMs: [1, 2],
      }),
    });
    const names = Array.from({ length: size }, (_, at) => `m${at}`);
    const startMember = async (name: string): Promise<Member> => {
      const warn = (fields: object): void => void ('code' in fields && fields.code === 'CONCLAVE_DISK_SLOW' && this.warned.push(machine));
      const machine: Machine = new Machine(time, { name, seed: random.below(2 ** 32), quantumMs: 1, log: { ...silentLog, warn } });
      const disk = { flushMs: () => 1, commitMs: () => 1 };
      const files = new SimulatedDisk({ runtime: machine.asRuntime(), latencyMs: ({ kind }) => (kind === 'sync' ? disk.flushMs() : 0) });
      const state = new SimulatedBackend(machine, { random, commitMs: () => disk.commitMs() });
      const server = await startServer({
        name,
        runtime: machine.boot(),
        network: calls.networkOf(machine),
        peerNetwork: peers.networkOf(machine),
        peerUrls: [`http://${name}:2380`],
        initialCluster: Object.fromEntries(names.map((one) => [one, [`http://${one}:2380`]])),
        snapshotCatchUpEntries: 50,
        dataDir: '/data',
        storage: {
          disk: files.mount(),
          backend: () => Object.assign(state.mount(), { defragment: () => this.sleep(8_000) }),
          segmentBytes: { first: 1 << 16, max: 1 << 18 },
          bounds,
        },
      });
      return { machine, server, disk, client: await this.connect([name]) };
    };
    this.members = await Promise.all(names.map(startMember));
    await this.sleep(1_000);
  }

  connect(endpoints = this.members.map(({ machine }) => machine.name)): Promise<Client> {
    const machine = new Machine(this.time, { name: `client of ${endpoints.join()}` });
    return connect({ endpoints, runtime: machine.boot(), log: false, transport: this.calls.transportOf(machine) });
  }

  /** Connects a client with one address, behind which `choose` picks the member for each connection. */
  connectThrough(choose: () => Member): Promise<Client> {
    const client = new Machine(this.time, { name: 'balanced client' });
    const runtime = client.boot();
    const open = () => ({ connection: this.calls.transportOf(client)(choose().machine.name), hasCrashed: () => false });
    const route = { time: this.time, client, delayMs: 1, open, onSend: () => undefined };
    return connect({ endpoints: 'balancer', runtime, log: false, transport: (address) => new DistantConnection(address, route) });
  }

  /** Connects a client that repeats nothing. Its calls resolve with their status code. */
  stockClient(member: Member, metadata: Metadata = { 'user-agent': 'grpc-python' }) {
    const machine = new Machine(this.time, { name: `stock client ${++this.#stockClients}` });
    machine.boot();
    const connection = this.calls.transportOf(machine)(member.machine.name);
    const call = <I, O>({ path, input }: MethodDescriptor<I, O>, request: Init<I>, deadlineMs = Number.POSITIVE_INFINITY) => {
      const options = { metadata, deadline: this.time.monotonic() + deadlineMs };
      return new Promise<number>((resolve) => connection.unary(path, input.encode(request), options, ({ code }) => resolve(code)));
    };
    return { call, connection };
  }

  /** Opens a stream. `ask` resolves with the responses of the next 150 ms. */
  open<I, O>(member: Member, { path, input, output }: MethodDescriptor<I, O>) {
    const machine = new Machine(this.time, { name: 'raw client' });
    machine.boot();
    const responses: O[] = [];
    const ends: unknown[] = [];
    const onMessage = (message: Uint8Array): void => void responses.push(output.decode(message));
    const connection = this.calls.transportOf(machine)(member.machine.name);
    const stream = connection.stream(path, { metadata: { hasleader: 'true' } }, { onMessage, onEnd: (end) => void ends.push(end) });
    const ask = async (request: Init<I>): Promise<O[]> => {
      stream.write(input.encode(request));
      await this.sleep(150);
      return responses.splice(0);
    };
    return { ask, ends };
  }

  get leader(): Member {
    return this.members.find(({ server, machine }) => machine.isUp && server.isLeader)!;
  }

  get follower(): Member {
    return this.members.find(({ server }) => !server.isLeader)!;
  }

  besides(member: Member): Member {
    return this.members.findLast((other) => other !== member)!;
  }

  /** Returns the latency of a disk that hangs from now on. */
  hang(ms: number): () => number {
    const end = this.time.monotonic() + ms;
    return () => Math.max(1, end - this.time.monotonic());
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.time.timer(ms, resolve));
  }

  async durationOf(work: Promise<unknown>): Promise<number> {
    const from = this.time.monotonic();
    await work;
    return this.time.monotonic() - from;
  }

  /** Writes five times a second. Every write must succeed. */
  async write({ client }: Member, seconds: number): Promise<void> {
    await Promise.all(Array.from({ length: 5 * seconds }, (_, at) => this.sleep(200 * at).then(() => client.put('a', 'x'.repeat(500)))));
  }

  async term(): Promise<bigint> {
    return (await statusOf(this.leader)).raftTerm;
  }
}

async function inWorld(setup: Setup, body: (w: World) => Promise<unknown>): Promise<void> {
  const w = new World(setup.seed ?? 1);
  await w.time.run(
    w.start(setup).then(() => body(w)),
    { deadlineMs: 600_000 },
  );
}

const statusOf = ({ client, machine }: Member) => client.maintenance.at(machine.name).status();
const refused = { message: expect.stringContaining('the disk of this member') };
const smallStore = { flushBytes: 1_000, generationBytesMax: 2_000 };
const roles = ['leader', 'follower'] as const;

describe('a bad disk', () => {
  test.for(roles.flatMap((role) => [1_000, 2_000, 60_000].map((flushMs) => ({ role, flushMs }))))(
    'makes a $role stand aside whose flushes take $flushMs ms, and costs no lease',
    ({ role, flushMs }) =>
      inWorld({}, async (w) => {
        const sick = w[role];
        const lease = await sick.client.lease.grant({ ttlSeconds: 5 });
        sick.disk.flushMs = () => flushMs;
        await w.write(w.besides(sick), 1);
        await w.sleep(300);
        expect(sick.server.isLeader).toBe(false);
        await w.sleep(10_000);
        if (flushMs < 3_000) await sick.client.put('b', '');
        else await expect(sick.client.put('b', '', { deadlineMs: 500 })).rejects.toMatchObject({ ...refused, outcome: 'not-applied' });
        expect(w.warned).toHaveLength(1);
        expect(lease.signal.aborted).toBe(false);
      }),
  );

  test.for(roles)('makes a %s stand aside whose database commits hang', (role) =>
    inWorld({ bounds: smallStore }, async (w) => {
      const sick = w[role];
      sick.disk.commitMs = w.hang(20_000);
      await w.write(w.besides(sick), 4);
      expect(sick.server.isLeader).toBe(false);
      await w.write(w.besides(sick), 14);
      expect((await statusOf(sick)).errors).toEqual([refused.message]);
      await w.sleep(8_000);
      await w.write(sick, 1);
    }),
  );

  test.for(roles)('ends a write in flight at a %s with an unknown outcome', (role) =>
    inWorld({}, async (w) => {
      const sick = w[role];
      sick.disk.flushMs = w.hang(60_000);
      await expect(sick.client.put('a', '1', { deadlineMs: 10_000 })).rejects.toMatchObject({ outcome: 'unknown' });
      expect(await w.besides(sick).client.get('a')).toBeDefined();
    }),
  );

  test('is found in an idle cluster, is named by the doctor, and is forgotten when it is well', () =>
    inWorld({}, async (w) => {
      const sick = w.leader;
      const { doctor } = operations(await w.connect());
      sick.disk.flushMs = w.hang(10_000);
      await w.sleep(7_000);
      expect(sick.server.isLeader).toBe(false);
      expect((await doctor.check()).findings).toMatchObject([{ code: 'member-behind', subject: sick.machine.name }]);
      await w.sleep(7_000);
      expect((await doctor.check()).findings).toEqual([]);
    }));

  test('is found by the doctor from the age of one entry, while the member still serves', () =>
    inWorld({}, async (w) => {
      const { doctor } = operations(await w.connect());
      for (const { disk } of w.members) disk.flushMs = () => 900;
      w.follower.disk.flushMs = w.hang(10_000);
      await w.leader.client.put('a', '1');
      const { findings } = await doctor.check();
      expect(findings.flatMap(({ evidence }) => evidence)).toContainEqual(expect.stringContaining('did not catch up'));
    }));

  test('does not keep a member from serving once the majority needs it', () =>
    inWorld({}, async (w) => {
      const sick = w.follower;
      sick.disk.flushMs = () => 900;
      await w.write(w.leader, 2);
      expect(w.warned).toHaveLength(1);
      w.leader.machine.kill();
      await w.sleep(15_000);
      await w.write(sick, 1);
    }));

  test('does not delay a renewal, unless a revoke of the lease is committed', () =>
    inWorld({}, async (w) => {
      const { client } = w.follower;
      const { id } = await client.lease.grant({ ttlSeconds: 60 });
      w.leader.disk.flushMs = w.hang(600);
      await client.put('a', '1');
      const renewals = w.open(w.follower, Lease.methods.leaseKeepAlive);
      expect(await renewals.ask({ id })).toMatchObject([{ ttl: 60 }]);
      await client.lease.revoke(id);
      expect(await renewals.ask({ id })).toEqual([]);
    }));

  test('stops the progress of watches, and then ends them', () =>
    inWorld({}, async (w) => {
      const watches = w.open(w.follower, Watch.methods.watch);
      await watches.ask({ createRequest: { key: Uint8Array.of(1) } });
      expect(await watches.ask({ progressRequest: {} })).toHaveLength(1);
      for (const { disk } of w.members) disk.flushMs = () => 1_200;
      w.follower.disk.flushMs = w.hang(60_000);
      await w.write(w.leader, 4);
      expect(await watches.ask({ progressRequest: {} })).toEqual([]);
      expect(watches.ends).toEqual([]);
      await w.sleep(8_000);
      expect(watches.ends).toMatchObject([refused]);
    }));
});

describe('a pause of one disk', () => {
  const { lock } = Lock.methods;
  const name = Buffer.from('job');
  const keysOf = ({ client }: Member) => client.list(prefix('job/')).then(({ count }) => Number(count));

  test.for(roles)('of 1.5 s fails no call at a %s', (role) =>
    inWorld({}, async (w) => {
      const sick = w[role];
      const { call, connection } = w.stockClient(sick);
      const holder = await sick.client.lease.grant({ ttlSeconds: 60 });
      const { id: lease } = await sick.client.lease.grant({ ttlSeconds: 60 });
      await call(lock, { name, lease: holder.id });
      const calls = [call(lock, { name, lease })];
      await w.sleep(100);
      sick.disk.flushMs = w.hang(1_500);
      const writes = w.write(sick, 5);
      for (let at = 0; at < 10; at++) {
        const key = Buffer.from(`free-${at}`);
        calls.push(call(lock, { name: key, lease }), call(KV.methods.put, { key }), call(KV.methods.range, { key }));
        await w.sleep(450);
        expect(connection.state).toBe('ready');
      }
      await writes;
      await holder.revoke();
      expect(new Set(await Promise.all(calls))).toEqual(new Set([0]));
    }),
  );

  test.for(roles.flatMap((role) => [500, 2_000, 30_000].map((deadlineMs) => ({ role, deadlineMs }))))(
    'of a minute leaves no key of a Lock or Campaign at a $role, with a deadline of $deadlineMs ms',
    ({ role, deadlineMs }) =>
      inWorld({}, async (w) => {
        const sick = w[role];
        const other = w.besides(sick);
        const { call } = w.stockClient(sick);
        const first = await other.client.lease.grant({ ttlSeconds: 60 });
        const second = await other.client.lease.grant({ ttlSeconds: 60 });
        await w.sleep(200);
        sick.disk.flushMs = w.hang(60_000);
        const calls = [
          call(lock, { name, lease: first.id }, deadlineMs),
          call(Election.methods.campaign, { name, lease: second.id }, deadlineMs),
        ];
        await w.sleep(200);
        expect(await keysOf(other)).toBe(2);
        expect(await Promise.all(calls)).not.toContain(0);
        await w.sleep(100);
        expect(await keysOf(other)).toBe(0);
      }),
  );

  test.for(['before the pause', 'during the pause', 'after the failure'])('keeps the key that the same lease got elsewhere %s', (when) =>
    inWorld({}, async (w) => {
      const { leader, follower } = w;
      const { id: lease } = await leader.client.lease.grant({ ttlSeconds: 60 });
      const lockIf = async (now: string): Promise<void> => {
        await w.sleep(200);
        if (now === when) await w.stockClient(leader).call(lock, { name, lease });
        await w.sleep(100);
      };
      await lockIf('before the pause');
      follower.disk.flushMs = w.hang(4_000);
      await lockIf('during the pause');
      expect(await w.stockClient(follower).call(lock, { name, lease }, 2_000)).not.toBe(0);
      await lockIf('after the failure');
      await w.sleep(10_000);
      expect(await keysOf(leader)).toBe(1);
    }),
  );
});

describe('a Lock that is retried at another member with the same lease', () => {
  const { lock } = Lock.methods;
  const name = Buffer.from('n');
  const keysOf = async ({ client }: Member) => (await client.list(prefix('n/'))).kvs;

  test.for(['leader', 'follower'] as const)('keeps its key, at whichever step the first call froze with its %s', (role) =>
    inWorld({}, async (w) => {
      for (let afterMs = 2; afterMs < 16; afterMs++) {
        const frozen = w[role];
        const other = w.besides(frozen);
        const lease = await other.client.lease.grant({ ttlSeconds: 60 });
        const failed = w.stockClient(frozen).call(lock, { name, lease: lease.id }, 3_000);
        await w.sleep(afterMs);
        frozen.machine.pause();
        await failed;
        expect(await w.stockClient(other).call(lock, { name, lease: lease.id })).toBe(0);
        frozen.machine.resume();
        await w.sleep(8_000);
        expect(await keysOf(other), `frozen after ${afterMs} ms`).toHaveLength(1);
        await lease.revoke();
      }
    }),
  );

  test('writes its key once more, however often it is repeated', () =>
    inWorld({}, async (w) => {
      const { id: lease } = await w.leader.client.lease.grant({ ttlSeconds: 60 });
      for (const member of w.members) await w.stockClient(member).call(lock, { name, lease });
      expect(await keysOf(w.leader)).toMatchObject([{ version: 2n, lease }]);
    }));
});

describe('beside a member that stands aside', () => {
  async function slowDown(w: World, flushMs = 900): Promise<void> {
    w.follower.disk.flushMs = () => flushMs;
    await w.write(w.leader, 8);
  }

  test.for([900, 60_000])('a client behind a load balancer leaves flushes of %i ms, also if it is sent there twice', (flushMs) =>
    inWorld({}, async (w) => {
      const turns = [w.follower, w.follower];
      await using client = await w.connectThrough(() => turns.shift() ?? w.leader);
      const lease = await client.lease.grant({ ttlSeconds: 5 });
      const view = await client.view(prefix('b'));
      await slowDown(w, flushMs);
      await w.write({ ...w.follower, client }, 13);
      expect(await w.durationOf(client.put('b', ''))).toBeLessThan(100);
      await w.sleep(100);
      expect(view.get('b')).toBeDefined();
      expect(lease.signal.aborted).toBe(false);
    }),
  );

  test('a client that can reach no other member is served, and seldom connects again', () =>
    inWorld({}, async (w) => {
      let connections = 0;
      await using client = await w.connectThrough(() => {
        connections++;
        return w.follower;
      });
      const lease = await client.lease.grant({ ttlSeconds: 5 });
      const view = await client.view(prefix('b'));
      await slowDown(w);
      for (let at = 0; at < 15; at++) {
        await client.put(`b${at}`, '');
        await client.get('a');
        await w.sleep(500);
        expect(view.get(`b${at}`)).toBeDefined();
        expect(view.state).toEqual({ state: 'synced' });
      }
      expect(lease.signal.aborted).toBe(false);
      expect(connections).toBeLessThan(8);
    }));

  test.for(['different', 'equal'])('a client with all addresses stays quick, with %s writes', (kind) =>
    inWorld({}, async (w) => {
      await slowDown(w);
      await using client = await w.connect();
      for (let at = 0; at < 60; at++) {
        expect(await w.durationOf(client.put('b', kind === 'equal' ? '' : `${at}`))).toBeLessThan(100);
        await w.sleep(200);
      }
    }),
  );

  test('a client that repeats nothing is served, and is asked to connect again', () =>
    inWorld({}, async (w) => {
      const { call, connection } = w.stockClient(w.follower);
      connection.connect();
      await slowDown(w);
      expect(await call(KV.methods.put, { key: Uint8Array.of(1) })).toBe(0);
      expect(connection.state).toBe('failed');
    }));
});

describe('no member stands aside, and the leader stays,', () => {
  const slow = (flushMs: (w: World, member: Member) => number) => (w: World) => {
    for (const member of w.members) member.disk.flushMs = () => flushMs(w, member);
    return w.write(w.follower, 20);
  };
  const calm: Record<string, Setup & { act(w: World): Promise<unknown> }> = {
    'when all disks are slow': { act: slow(() => 1_200) },
    'when the leader has the slowest of three slow disks': { act: slow((_, { server }) => (server.isLeader ? 1_200 : 500)) },
    'when the flushes of the leader take 400 ms': { act: slow((_, { server }) => (server.isLeader ? 400 : 1)) },
    'when all disks vary': { act: slow(({ random }) => 200 + random.below(1_300)) },
    'when all disks are slow and have spikes': { act: slow(({ random }) => (random.chance(0.1) ? 1_500 : 300)) },
    'when quick disks have short spikes': { act: slow(({ random }) => (random.chance(0.05) ? 500 : 2)) },
    'when all disks of an idle cluster hang': {
      act(w) {
        for (const { disk } of w.members) disk.flushMs = w.hang(15_000);
        return w.sleep(20_000);
      },
    },
    'when the disk of the only member hangs': {
      size: 1,
      act(w) {
        w.leader.disk.flushMs = w.hang(4_000);
        return w.write(w.leader, 6);
      },
    },
    'under a load that fills all databases': {
      bounds: smallStore,
      act(w) {
        for (const { disk } of w.members) disk.commitMs = () => 500 + w.random.below(1_000);
        return w.write(w.leader, 8);
      },
    },
    'when a process is paused during a flush': {
      async act(w) {
        const { machine, disk } = w.follower;
        disk.flushMs = () => 250;
        await w.write(w.leader, 1);
        machine.pause();
        await w.write(w.leader, 5);
        machine.resume();
      },
    },
    'while a member slowly restores a snapshot': {
      async act(w) {
        const { machine, disk } = w.follower;
        w.cut = machine;
        for (let at = 0; at < 200; at++) await w.leader.client.put(`k/${at}`, '');
        await w.sleep(3_000);
        disk.commitMs = () => 2_000;
        w.cut = undefined;
        await w.write(w.leader, 12);
      },
    },
    'while a defragmentation slows the disk of the leader': {
      async act(w) {
        const { client, machine, disk } = w.leader;
        const done = client.maintenance.at(machine.name).defragment({ deadlineMs: 60_000 });
        await w.sleep(500);
        disk.flushMs = () => 1_200;
        await w.write(w.follower, 4);
        disk.flushMs = () => 1;
        await done;
      },
    },
    'during a large deletion': {
      // A step deletes one key, and takes a millisecond.
      bounds: { deferredChanges: 512 },
      async act(w) {
        const { client } = w.leader;
        await Promise.all(Array.from({ length: 3_000 }, (_, at) => client.put(`k/${at}`, '')));
        const [ms] = await Promise.all([w.durationOf(client.delete(prefix('k/'))), w.write(w.follower, 3)]);
        expect(ms).toBeGreaterThan(2_500);
      },
    },
    'when a firewall rejects the connections of one follower': {
      act(w) {
        const { leader, follower } = w;
        w.isRefused = (from, to) => from === follower.machine && to === leader.machine;
        return w.write(leader, 5);
      },
    },
  };

  test.for(Object.entries(calm))('%s', ([, setup]) =>
    inWorld(setup, async (w) => {
      const term = await w.term();
      await setup.act(w);
      await w.sleep(2_000);
      expect(w.warned.map(({ name }) => name)).toEqual([]);
      expect(await w.term()).toBe(term);
    }),
  );
});

test.for([3, 5].flatMap((size) => [1, 2, 3, 4].map((seed) => ({ size, seed }))))(
  'calls that were forwarded to a killed leader of $size are answered within 100 ms (seed $seed)',
  (setup) =>
    inWorld(setup, async (w) => {
      const { leader, follower } = w;
      const term = await w.term();
      // Leaves one member with a shorter log.
      if (setup.seed % 2 === 0) w.cut = follower.machine;
      await leader.client.put('a', '1');
      w.cut = undefined;
      const calls = Promise.all([follower.client.put('a', '2'), follower.client.get('a')]);
      leader.machine.kill();
      expect(await w.durationOf(calls)).toBeLessThan(100);
      expect(await w.term()).toBe(term + 1n);
    }),
);

test.for(['dies', 'hands over'])('a watch that requires a leader is accepted just after the leader %s', (how) =>
  inWorld({}, async (w) => {
    const { leader, follower } = w;
    for (const { disk } of w.members) disk.flushMs = () => 80;
    if (how === 'dies') leader.machine.kill();
    else void leader.server.close();
    await w.sleep(30);
    expect((await statusOf(follower)).leader).toBeUndefined();
    const watches = w.open(follower, Watch.methods.watch);
    expect(await watches.ask({ createRequest: { key: Uint8Array.of(1) } })).toMatchObject([{ created: true }]);
  }),
);
