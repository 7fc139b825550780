import { Cluster, KV } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { type Logger, silentLog } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { startCluster } from './cluster.ts';
import { startServer } from './server.ts';
import { checkedSettings, type ServerOptions } from './server-options.ts';

const key = Uint8Array.of(1);

let world: VirtualCluster;
let warnings: ReturnType<typeof captureWarnings>;
beforeEach(() => {
  world = new VirtualCluster();
  warnings = captureWarnings();
});
afterEach(async () => {
  warnings[Symbol.dispose]();
  await world.close();
});

function recordingLog(): Logger & { readonly codes: unknown[] } {
  const codes: unknown[] = [];
  const record = (fields: object): void => void ('code' in fields && codes.push(fields.code));
  return { ...silentLog, warn: record, error: record, codes };
}

describe('a server without the option log', () => {
  it('prints nothing while it is healthy, or while its leader restarts', async () => {
    await world.start(['a', 'b', 'c'], (name) => world.onDisk(name));
    const { leader } = world;
    await world.stop(leader);
    await world.runtime.advance(20_000);
    await world.start([leader], (name) => world.onDisk(name));
    await world.runtime.advance(60_000);
    expect(warnings.all).toEqual([]);
  });

  it('warns once a minute of a missing leader and of unreachable members, from 30 s on', async () => {
    await world.start(['a', 'b', 'c']);
    const lost = world.at('b').memberId.toString(16);
    await world.stop('b');
    await world.stop('c');
    await world.runtime.advance(20_000);
    expect(warnings.all).toEqual([]);
    await world.runtime.advance(90_000);
    expect(warnings.all.filter(({ code }) => code === 'CONCLAVE_NO_LEADER')).toHaveLength(2);
    expect(warnings.all).toContainEqual({
      code: 'CONCLAVE_MEMBER_UNREACHABLE',
      message: expect.stringContaining(`member ${lost} cannot be reached at http://b:2380`),
    });
  });

  it('warns of a member whose data differs', async () => {
    await world.start(['a', 'b', 'c'], (name) => ({ ...world.onDisk(name), corruptCheckMs: 5_000 }));
    await world.ask('a', KV.methods.put, { key, value: key });
    await world.runtime.advance(1_000);
    await world.rot(world.follower);
    await world.runtime.advance(10_000);
    expect(warnings.codes()).toEqual(['CONCLAVE_DATA_CORRUPT']);
    expect(warnings.all[0]?.message).toContain(`the data of member ${world.at(world.follower).memberId.toString(16)} differs`);
  });

  it('warns when it fails, with the cause', async () => {
    const backend = new MemoryBackend();
    await world.start(['a'], () => ({ storage: { backend: () => backend } }));
    backend.commit = () => Promise.reject(new Error('the disk is gone'));
    await world.call('a', KV.methods.put, { key });
    await expect(world.runtime.run(world.at('a').failed)).rejects.toThrow();
    await world.runtime.advance(1);
    world.servers.clear();
    expect(warnings.all).toEqual([{ code: 'CONCLAVE_MEMBER_FAILED', message: expect.stringContaining('the disk is gone') }]);
  });

  it('warns when the cluster removes it', async () => {
    await world.start(['a', 'b', 'c'], () => ({ strictReconfigCheck: false }));
    await world.ask(world.leader, Cluster.methods.memberRemove, { id: world.at(world.follower).memberId });
    await world.runtime.advance(60_000);
    expect(warnings.codes()).toEqual(['CONCLAVE_MEMBER_REMOVED']);
  });
});

describe('the option log', () => {
  const odd = { autoCompactionRetention: -1 };

  async function startBoth(options: Pick<ServerOptions, 'log'>): Promise<void> {
    for (const start of [startServer, startCluster]) {
      const runtime = new VirtualRuntime();
      await runtime.run((await runtime.run<{ close(): Promise<void> }>(start({ ...odd, ...options, runtime }))).close());
    }
  }

  it('is not needed for one warning of a server, and one of a whole cluster', async () => {
    await startBoth({});
    expect(warnings.all.map(({ code }) => code)).toEqual(['CONCLAVE_ODD_RETENTION', 'CONCLAVE_ODD_RETENTION']);
  });

  it('receives the warnings of every member instead of the process', async () => {
    const log = recordingLog();
    await startBoth({ log });
    expect([log.codes.length, warnings.all]).toEqual([4, []]);
  });

  it('silences servers and clusters with false', async () => {
    await startBoth({ log: false });
    expect(warnings.all).toEqual([]);
  });

  it.each([true, null, 'debug', { warn() {} }])('refuses %j', async (log) => {
    await expect(startBoth({ log: log as never })).rejects.toThrow(
      'log must be false, or a logger with the methods debug, info, warn, error',
    );
  });
});

describe('the option autoCompactionRetention', () => {
  it.each<[ServerOptions['autoCompactionMode'] & string, string | number, number, boolean]>([
    ['periodic', '1h', 3_600_000, false],
    ['periodic', '1', 3_600_000, false],
    ['periodic', '1h30m', 5_400_000, false],
    ['periodic', '500ms', 500, false],
    ['periodic', '0', 0, false],
    ['periodic', 0, 0, false],
    ['periodic', 1_000, 1_000, false],
    ['periodic', 3_600_000, 3_600_000, false],
    ['periodic', -1, -1, true],
    ['revision', '1000', 1_000, false],
    ['revision', 1, 1, false],
    ['revision', '1h', 3.6e12, true],
  ])('in the mode %s reads %j as %d, with a warning: %s', (autoCompactionMode, autoCompactionRetention, amount, isOdd) => {
    const log = recordingLog();
    expect(checkedSettings({ autoCompactionMode, autoCompactionRetention }, log).autoCompactionRetention).toBe(amount);
    expect(log.codes).toEqual(isOdd ? ['CONCLAVE_ODD_RETENTION'] : []);
  });

  it.each([1, 0.5, 168, 3_600, 86_400])('refuses the number %d, and accepts the text that it offers', async (amount) => {
    for (const start of [startServer, startCluster])
      await expect(start({ autoCompactionRetention: amount })).rejects.toThrow(`'${amount}ms'`);
    const runtime = new VirtualRuntime();
    await runtime.run((await runtime.run(startServer({ runtime, autoCompactionRetention: `${amount}ms` }))).close());
  });

  it('accepts a small number of revisions', async () => {
    await (await startServer({ autoCompactionMode: 'revision', autoCompactionRetention: 1 })).close();
    expect(warnings.all).toEqual([]);
  });

  it.each(['1d', 'an hour', '1.5', '-1h', ''])('refuses %j, and shows a valid text', async (autoCompactionRetention) => {
    await expect(startServer({ autoCompactionRetention })).rejects.toThrow(/^autoCompactionRetention must be .*'30m'/);
  });
});
