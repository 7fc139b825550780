import { AlarmRequest_AlarmAction, AlarmType, KV, Maintenance } from '@conclave/protocol';
import { captureWarnings } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { VirtualCluster } from '../../test/virtual-cluster.ts';
import { parseConfig } from '../cli/config.ts';
import type { ServerOptions } from '../member/server-options.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';

const quotaBytes = 2 ** 31;
const noSpace = 'mvcc: database space exceeded';

/** Reports each byte as 2,048, so that one MiB fills the default quota. */
class InflatedBackend extends MemoryBackend {
  override size(): { readonly total: number; readonly inUse: number } {
    const inUse = 2048 * super.size().inUse;
    return { total: inUse, inUse };
  }
}

let world: VirtualCluster;
let backends: Map<string, InflatedBackend>;
beforeEach(() => {
  world = new VirtualCluster();
  backends = new Map();
});
afterEach(() => world.close());

function start(names: readonly string[], options: ServerOptions = {}): Promise<void> {
  return world.start(names, (name) => {
    const backend = backends.get(name) ?? new InflatedBackend();
    backends.set(name, backend);
    const onDisk = world.onDisk(name);
    return { ...onDisk, storage: { ...onDisk.storage, backend: () => backend }, ...options };
  });
}

const encode = (text: string): Uint8Array => new TextEncoder().encode(text);
const share = (name = 'a'): number => backends.get(name)!.size().inUse / quotaBytes;

/** Puts ten values a second, each about a 200th of the quota. Returns the refusals and the largest share of the quota. */
async function write(count: number, keyOf = (_n: number) => 'key', bytes = 5_000): Promise<{ refusals: string[]; peak: number }> {
  const refusals = new Set<string>();
  let peak = 0;
  for (let n = 0; n < count; n++) {
    const answer = await world.call('a', KV.methods.put, { key: encode(keyOf(n)), value: new Uint8Array(bytes) });
    if (typeof answer === 'string') refusals.add(answer);
    await world.runtime.advance(100);
    peak = Math.max(peak, ...[...backends.keys()].map(share));
  }
  return { refusals: [...refusals], peak };
}

/** Returns the number of revisions that can still be read. */
async function historyLength(): Promise<number> {
  const { revision } = (await world.ask('a', KV.methods.range, { key: encode('key') })).header!;
  let length = 0;
  while (
    length < revision &&
    typeof (await world.call('a', KV.methods.range, { key: encode('x'), revision: revision - length })) !== 'string'
  )
    length++;
  return length;
}

it.each([[['a']], [['a', 'b', 'c']]])(
  'members %j write three times the default quota without a warning, and keep recent history',
  async (names) => {
    using warnings = captureWarnings();
    await start(names);
    const { refusals, peak } = await write(600);
    expect(refusals).toEqual([]);
    expect(peak).toBeGreaterThan(0.39);
    expect(peak).toBeLessThan(0.5);
    expect(await historyLength()).toBeGreaterThan(30);
    expect(warnings.all).toEqual([]);
  },
);

it('keeps all history of a small database', async () => {
  await start(['a']);
  await write(60);
  await world.runtime.advance(60_000);
  expect(await historyLength()).toBe(61);
});

describe('history that an earlier release kept', () => {
  const earlierRelease: ServerOptions = { entryVersion: 3, autoCompactionRetention: 0 };

  async function restart(names: readonly string[]): Promise<void> {
    for (const name of names) {
      await world.stop(name);
      await start([name]);
    }
    await world.runtime.advance(15_000);
  }

  it.each([[['a']], [['a', 'b', 'c']]])('stays on members %j until the quota is near, also across restarts', async (names) => {
    using _warnings = captureWarnings();
    await start(names, earlierRelease);
    await write(60);
    await restart(names);
    await restart(names);
    await write(110);
    expect(share()).toBeGreaterThan(0.8);
    expect(await historyLength()).toBe(171);
    expect((await write(400)).refusals).toEqual([]);
    expect((await write(100)).peak).toBeLessThan(0.5);
  });

  it('stays while members of that release run beside the leader', async () => {
    using _warnings = captureWarnings();
    await start(['a', 'b', 'c'], earlierRelease);
    await restart(['a', 'b']);
    await world.ask(world.leader, Maintenance.methods.moveLeader, { targetId: world.at('a').memberId });
    await write(120);
    expect(await historyLength()).toBe(121);
  });
});

it('trims its own history at the usual size after a restart', async () => {
  await start(['a']);
  await write(60);
  await world.stop('a');
  await start(['a']);
  expect((await write(100)).peak).toBeLessThan(0.5);
});

it('makes room when a few large values follow many small ones', async () => {
  await start(['a']);
  await write(300, () => 'small', 1);
  expect((await write(100, () => 'key', 15_000)).refusals).toEqual([]);
});

it('keeps live keys and recent history if live keys take most of the quota, and warns of them', async () => {
  using warnings = captureWarnings();
  await start(['a']);
  for (let n = 0; share() < 0.6; n++) await write(1, () => `live/${n}`);
  const all = { key: encode('live/'), rangeEnd: encode('live0'), countOnly: true };
  const { count } = await world.ask('a', KV.methods.range, all);
  expect((await write(200)).refusals).toEqual([]);
  await world.runtime.advance(10_000);
  await write(10, () => 'key', 1);
  expect(await historyLength()).toBeGreaterThanOrEqual(10);
  expect(await world.ask('a', KV.methods.range, all)).toMatchObject({ count });
  expect(warnings.codes()).toEqual(['CONCLAVE_QUOTA_FILLING']);
});

it.each<[string, ServerOptions]>([
  ['a quota', { quotaBackendBytes: quotaBytes }],
  ['a retention', { autoCompactionRetention: '24h' }],
  ['a retention of 0', { autoCompactionRetention: 0 }],
  ['the defaults of conclave-server', defaultsOfCommand()],
])('with %s keeps the history, and warns at 50 %%, at 80 %% and at the quota', async (_name, options) => {
  using warnings = captureWarnings();
  await start(['a'], options);
  expect((await write(230)).refusals).toEqual([noSpace]);
  expect(await historyLength()).toBeGreaterThan(190);
  expect(warnings.all).toEqual([
    {
      code: 'CONCLAVE_QUOTA_FILLING',
      message: expect.stringMatching(/passed 50 % of its quota of 2147483648 bytes.*autoCompactionRetention/),
    },
    { code: 'CONCLAVE_QUOTA_FILLING', message: expect.stringContaining('passed 80 %') },
    { code: 'CONCLAVE_NO_SPACE', message: expect.stringMatching(/reached its quota.*quotaBackendBytes.*disarm/) },
  ]);
});

function defaultsOfCommand(): ServerOptions {
  const command = parseConfig([], {});
  if (command.kind !== 'serve') throw new Error('no options');
  const { quotaBackendBytes, autoCompactionRetention } = command.options;
  return { quotaBackendBytes, autoCompactionRetention };
}

it('accepts writes again when it starts on data whose history had filled the quota', async () => {
  await start(['a'], { autoCompactionRetention: 0 });
  expect((await write(230)).refusals).toEqual([noSpace]);
  await world.stop('a');
  await start(['a']);
  await world.runtime.advance(5_000);
  expect((await write(1)).refusals).toEqual([]);
});

it('accepts writes again after the live keys that filled the quota were deleted', async () => {
  await start(['a', 'b', 'c']);
  expect((await write(230, (n) => `live/${n}`)).refusals).toEqual([noSpace]);
  await world.ask('a', KV.methods.deleteRange, { key: encode('live/'), rangeEnd: encode('live0') });
  await world.runtime.advance(10_000);
  expect((await write(1)).refusals).toEqual([]);
});

it('leaves an alarm that an operator has raised', async () => {
  await start(['a']);
  const { memberId } = world.at('a');
  await world.ask('a', Maintenance.methods.alarm, { action: AlarmRequest_AlarmAction.ACTIVATE, memberId, alarm: AlarmType.NOSPACE });
  await world.runtime.advance(10_000);
  expect((await write(1)).refusals).toEqual([noSpace]);
});
