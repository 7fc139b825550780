import { once } from 'node:events';
import { type Shard, type ShardBody, type ShardGroup, type ShardItems, type ShardsOptions, shards } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, type Middleware, prefix, put } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { GrantLedger } from './grant-ledger.ts';
import { toItemList } from './item-list.ts';
import type { Grant, MemberEntry } from './layout.ts';

const root = 'conclave/shards/1/tenants/';
const untilAborted: ShardBody = ({ signal }) => signal.aborted || once(signal, 'abort');

interface Member {
  readonly client: Client;
  readonly group: ShardGroup;
}

/** Members of one group in virtual time. Records their bodies, transactions and warnings. */
class Team {
  readonly c: TestCluster;
  readonly members: Member[] = [];
  readonly started: Shard[] = [];
  readonly running = new Set<Shard>();
  readonly overlaps: string[] = [];
  readonly warnings: string[] = [];
  transactions = 0;
  /** Clients whose transactions are refused. */
  readonly refused = new Set<Client>();
  /** Number of their transactions that still pass. */
  unrefused = 0;

  constructor(c: TestCluster) {
    this.c = c;
  }

  get shares(): number[] {
    return this.members.map(({ group }) => group.state.owned.length).sort((one, other) => one - other);
  }

  async connect(): Promise<Client> {
    const ignore = (): void => undefined;
    const warn = ({ code }: { code?: string }): void => void (code !== undefined && this.warnings.push(code));
    const count: Middleware = ({ method }, next) => {
      if (method === 'Txn') this.transactions++;
      if (method === 'Txn' && this.refused.has(client) && this.unrefused-- <= 0) throw new Error('not allowed');
      next();
    };
    const client: Client = await this.c.client({ log: { debug: ignore, info: ignore, warn, error: warn }, middleware: [count] });
    return client;
  }

  async join(items: ShardItems, body = untilAborted, options?: ShardsOptions): Promise<Member> {
    const client = await this.connect();
    const group = await shards(client, 'tenants', items, options, async (shard) => {
      if ([...this.running].some(({ item }) => item === shard.item)) this.overlaps.push(shard.item);
      this.started.push(shard);
      this.running.add(shard);
      try {
        await body(shard);
      } finally {
        this.running.delete(shard);
      }
    });
    this.members.push({ client, group });
    return { client, group };
  }

  async fill(count: number, items: ShardItems): Promise<void> {
    while (this.members.length < count) await this.join(items);
    await this.c.advance(6_000);
  }

  /** Removes the oldest member from the list. */
  takeOldest(): Member {
    return this.members.shift() as Member;
  }

  /** Returns the number of bodies that start during an action and the 6 s after it. */
  async movesOf(action: () => Promise<unknown>): Promise<number> {
    const before = this.started.length;
    await action();
    await this.c.advance(6_000);
    return this.started.length - before;
  }
}

function scenario(title: string, body: (team: Team, c: TestCluster) => Promise<void>, warnings: readonly string[] = []): void {
  test(title, async () => {
    await using c = await cluster({ size: 1, seed: 1 });
    const team = new Team(c);
    await c.run(() => body(team, c));
    expect(team.overlaps).toEqual([]);
    expect([...new Set(team.warnings)]).toEqual(warnings);
  });
}

scenario('shares items evenly, and moves only the share of a member that comes or goes', async (team) => {
  await team.fill(4, 62);
  expect(team.shares).toEqual([15, 15, 16, 16]);
  expect(await team.movesOf(() => team.join(62))).toBe(12);
  expect(team.shares).toEqual([12, 12, 12, 13, 13]);
  const { group } = team.takeOldest();
  const share = group.state.owned.length;
  expect(await team.movesOf(() => group.close())).toBe(share);
  expect(team.shares).toEqual([15, 15, 16, 16]);
  for (let item = 0; item < 62; item++) {
    const tokens = team.started.filter((shard) => shard.item === `${item}`).map(({ token }) => Number(token));
    expect(tokens).toEqual([...new Set(tokens)].sort((one, other) => one - other));
  }
});

for (const [order, gapMs, movesMax] of [
  ['start first', 2_000, 60],
  ['stop first', 2_000, 60 + 2 * 12],
  ['start first', 8_000, 120],
  ['stop first', 8_000, 120],
] as const)
  scenario(`a rolling restart of 5 members (${order}, ${gapMs} ms apart) moves 60 items at most ${movesMax} times`, async (team, c) => {
    await team.fill(5, 60);
    const steps = [() => team.join(60), () => team.takeOldest().client.close()];
    const moves = await team.movesOf(async () => {
      for (let count = 0; count < 5; count++)
        for (const step of order === 'start first' ? steps : steps.toReversed()) {
          await step();
          await c.advance(gapMs);
          expect(team.running.size).toBe(60);
        }
    });
    expect(moves).toBeLessThanOrEqual(movesMax);
    expect(team.shares).toEqual([12, 12, 12, 12, 12]);
  });

scenario('a rolling restart of 20 members moves at most two shares more in each 6 settle times', async (team, c) => {
  await team.fill(20, 100);
  const moves = await team.movesOf(async () => {
    for (let count = 0; count < 20; count++) {
      await team.join(100);
      await c.advance(2_000);
      await team.takeOldest().client.close();
      await c.advance(2_000);
    }
  });
  expect(moves).toBeLessThanOrEqual(100 + 2 * 2 * 5);
});

scenario(
  'moves an item only when its slow body has ended',
  async (team, c) => {
    const slow = new AbortController();
    await team.join(2, () => once(slow.signal, 'abort'));
    await team.join(2);
    await c.advance(10_000);
    expect(team.shares).toEqual([0, 2]);
    slow.abort();
    await c.advance(100);
    expect(team.shares).toEqual([1, 1]);
  },
  ['CONCLAVE_SHARD_FAILED'],
);

scenario('evens the shares out again when a member has ended items that nobody lists', async (team, c) => {
  const slow = new AbortController();
  const { group } = await team.join(['x', 'y'], (shard) => untilAborted(shard.item >= 'x' ? { ...shard, signal: slow.signal } : shard));
  await team.join(['a', 'b']);
  await c.advance(100);
  await group.setItems(['a', 'b']);
  await c.advance(6_000);
  slow.abort();
  await c.advance(1_000);
  expect(team.shares).toEqual([1, 1]);
});

test('plans the moves once, and not again for each item that has moved', () => {
  const list = toItemList(100);
  const ledger = new GrantLedger();
  const note = (item: string, isMoving: boolean): void => ledger.set(item, { item, isMoving, kv: { key: item, lease: 1n } } as Grant);
  for (const item of list.items) note(item, false);
  let lookups = 0;
  const counting = { ...list, items: Object.assign(new Set(list.items), { has: () => ++lookups > 0 }) };
  ledger.setTakers([1n, 2n].map((lease) => ({ entry: { kv: { lease } } as MemberEntry, list: counting })));
  const moving = ledger.surplus(100);
  for (const { item } of moving) note(item, true);
  for (const { item } of moving) {
    expect(ledger.surplus(100)).toEqual([]);
    ledger.set(item, { item, isMoving: false, kv: { key: item, lease: 2n } } as Grant);
  }
  expect([moving.length, lookups < 300]).toEqual([50, true]);
});

scenario('evens the shares out although a member keeps coming and going', async (team, c) => {
  await team.fill(1, 12);
  const { group } = await team.join(12);
  for (let count = 0; count < 8; count++) {
    const visitor = await team.join(12);
    await c.advance(2_000);
    await visitor.client.close();
    await c.advance(2_000);
  }
  expect(group.state.owned.length).toBeGreaterThanOrEqual(4);
});

for (const [items, transactionsMax] of [
  [2, 3],
  [1_000, 15],
] as const)
  scenario(`moves half of ${items} items in ${transactionsMax} transactions, and makes none while nothing changes`, async (team, c) => {
    await team.fill(1, items);
    await team.join(items);
    await c.advance(1_000);
    team.transactions = 0;
    await c.advance(60_000);
    expect(team.shares).toEqual([items / 2, items / 2]);
    expect(team.transactions).toBeLessThanOrEqual(transactionsMax);
  });

scenario(
  'keeps an item and its guard until the body has ended, hands the others over, and warns of a body that hangs',
  async (team, c) => {
    const hanging = new AbortController();
    const old = await team.join(['a', 'b'], (shard) => untilAborted(shard.item === 'a' ? { ...shard, signal: hanging.signal } : shard));
    const next = await team.join(['a', 'b']);
    const closing = old.group.close();
    await c.advance(31_000);
    const shard = team.started.find(({ item }) => item === 'a') as Shard;
    const write = async () => (await old.client.txn().if(shard.guard).then(put('progress', '1')).commit()).succeeded;
    expect([shard.signal.reason.code, shard.isHeld, await write()]).toEqual(['shard-released', true, true]);
    expect(old.group.state).toMatchObject({ owned: ['a'], issues: [{ code: 'body-stuck', item: 'a' }] });
    expect(next.group.state.owned).toEqual(['b']);
    expect((await operations(next.client).shards.list()).groups).toMatchObject([{ owned: 2, moving: 1 }]);
    hanging.abort();
    await closing;
    await c.advance(100);
    expect([next.group.state.owned, shard.isHeld, await write()]).toEqual([['a', 'b'], false, false]);
  },
  ['CONCLAVE_SHARD_STUCK'],
);

scenario(
  'calls a body that throws or returns early again, after growing pauses',
  async (team, c) => {
    let isBroken = true;
    const { group } = await team.join(['returns', 'throws'], async (shard) => {
      if (!isBroken) await untilAborted(shard);
      else if (shard.item === 'throws') throw new Error('no database');
    });
    await c.advance(20_000);
    expect(team.started.length).toBeGreaterThanOrEqual(2 * 5);
    expect(team.started.length).toBeLessThanOrEqual(2 * 6);
    expect(team.started.every(({ signal }) => signal.aborted)).toBe(true);
    expect(group.state.issues.toSorted((one, other) => `${one.item}`.localeCompare(`${other.item}`))).toMatchObject([
      { code: 'body-failed', item: 'returns', message: expect.stringContaining('returned before its signal aborted') },
      { code: 'body-failed', item: 'throws', message: expect.stringContaining('no database') },
    ]);
    isBroken = false;
    await c.advance(61_000);
    expect([group.state.issues, team.running.size]).toEqual([[], 2]);
  },
  ['CONCLAVE_SHARD_FAILED'],
);

scenario('takes the items from a member that is cut off, which learns of it first and joins again', async (team, c) => {
  await team.fill(2, 4);
  const [cut, other] = team.members as [Member, Member];
  const lost = [...team.running].filter(({ item }) => cut.group.state.owned.includes(item));
  c.isolate(cut.client);
  await c.until(() => lost.every(({ signal }) => signal.aborted));
  expect(lost.map(({ signal }) => signal.reason.code)).toEqual(['shard-lost', 'shard-lost']);
  expect([cut.group.state, other.group.state.owned.length]).toEqual([{ isSynced: false, owned: [], issues: [] }, 2]);
  await c.until(() => other.group.state.owned.length === 4);
  await c.compact();
  c.heal();
  await c.advance(20_000);
  expect([team.shares, cut.group.state.isSynced]).toEqual([[2, 2], true]);
  expect(cut.group.members.map(({ id }) => id)).toEqual([other.group.id, cut.group.id]);
});

scenario(
  'gives an item only to members that list it, and tells all members while they disagree',
  async (team, c) => {
    const old = await team.join(['a', 'b', 'c', 'old']);
    const next = await team.join(['a', 'b', 'c', 'new', 'newer']);
    await c.advance(31_000);
    expect(team.shares).toEqual([3, 3]);
    expect(old.group.state).toMatchObject({ owned: expect.arrayContaining(['old']), issues: [{ code: 'items-differ' }] });
    expect(next.group.state.owned).toEqual(expect.arrayContaining(['new', 'newer']));
    expect(next.group.state.issues[0]?.message).toContain('this one lists 5, and test on c1, pid 1 lists 4');
    await old.group.setItems(['newer', 'new', 'c', 'b', 'a']);
    await c.advance(6_000);
    expect([...team.running].map(({ item }) => item).sort()).toEqual(['a', 'b', 'c', 'new', 'newer']);
    expect([old.group.state.issues, next.group.state.issues]).toEqual([[], []]);
    expect((await old.client.list(prefix(`${root}roster/lists/`))).count).toBe(0);
  },
  ['CONCLAVE_SHARDS_DISAGREE'],
);

scenario('a rolling deploy that adds items moves each old item once', async (team, c) => {
  await team.fill(3, 30);
  const moves = await team.movesOf(async () => {
    for (let count = 0; count < 3; count++) {
      await team.join(33);
      await c.advance(2_000);
      await team.takeOldest().client.close();
      await c.advance(2_000);
    }
  });
  expect(team.shares).toEqual([11, 11, 11]);
  // The first new member takes all 3 new items, and gives its surplus up later.
  expect(moves).toBeLessThanOrEqual(33 + 3);
});

scenario('recovers from keys that were deleted or written by hand', async (team, c) => {
  const { client, group } = await team.join(['a', 'b']);
  await c.advance(100);
  const [a, b] = (await client.list(prefix(`${root}grants/`))).kvs;
  await client.put(`${root}roster/members/stray`, 'null');
  await client.delete(`${root}roster/members/${group.id}`);
  await client.delete(a?.key ?? '');
  await client.put(b?.key ?? '', 'mine');
  await c.advance(2_000);
  const [oldA, oldB, ...again] = team.started as [Shard, Shard, ...Shard[]];
  expect([oldA.signal.reason.code, oldB.signal.reason.code]).toEqual(['shard-lost', 'shard-lost']);
  expect(again.map(({ token }) => token > oldB.token)).toEqual([true, true]);
  expect([group.state.owned, group.members.length]).toEqual([['a', 'b'], 1]);
  expect((await operations(client).shards.list()).problems).toMatchObject([{ key: `${root}roster/members/stray` }]);
});

scenario(
  'reports that it may not write grants, and goes on when it may',
  async (team, c) => {
    const client = await team.connect();
    const group = await shards(client, 'tenants', 1, untilAborted);
    team.refused.add(client);
    await c.advance(3_000);
    expect(group.state).toMatchObject({ owned: [], issues: [{ code: 'write-refused' }] });
    team.refused.clear();
    await c.advance(3_000);
    expect(group.state).toEqual({ isSynced: true, owned: ['0'], issues: [] });
  },
  ['CONCLAVE_SHARDS_REFUSED'],
);

const refusals = ['CONCLAVE_HOLD_FAILED', 'CONCLAVE_SHARDS_REFUSED'];

scenario(
  'writes a record that was refused when it may, and releases items only after that',
  async (team, c) => {
    const { client, group } = await team.join(['a', 'b']);
    await c.advance(100);
    team.refused.add(client);
    await expect(group.setItems(['a'])).rejects.toThrow('not allowed');
    await c.advance(3_000);
    team.refused.clear();
    team.transactions = 0;
    await c.advance(1_500);
    expect([group.members[0]?.listed, group.state]).toEqual([1, { isSynced: true, owned: ['a'], issues: [] }]);
    expect(team.transactions).toBe(3);
  },
  refusals,
);

scenario(
  'a lazy member joins when it may write',
  async (team, c) => {
    const client = await team.connect();
    // The first transaction writes the key of the session.
    team.unrefused = 1;
    team.refused.add(client);
    const group = await shards(client, 'tenants', 1, { lazy: true }, untilAborted);
    await c.advance(3_000);
    expect(group.members).toEqual([]);
    team.refused.clear();
    await c.advance(30_000);
    expect(group.state).toEqual({ isSynced: true, owned: ['0'], issues: [] });
  },
  refusals,
);

scenario(
  'publishes a list that it returns to before its record has changed',
  async (team, c) => {
    await team.join(['x']);
    const publisher = await team.join(['a']);
    const { client, group } = await team.join(['a']);
    team.refused.add(client);
    await expect(group.setItems(['b'])).rejects.toThrow('not allowed');
    await publisher.group.close();
    await c.advance(100);
    team.refused.clear();
    await group.setItems(['a']);
    await c.advance(1_000);
    expect((await client.list(prefix(`${root}roster/lists/`))).count).toBe(1);
  },
  refusals,
);

scenario('setItems resolves when the group closes before the store has answered', async (team, c) => {
  const { client, group } = await team.join(1);
  c.isolate(client);
  const [changed] = await Promise.allSettled([group.setItems(2), client.close()]);
  expect(changed.status).toBe('fulfilled');
});

scenario(
  'waits for the oldest body of an item that it lost twice, and warns of its error',
  async (team, c) => {
    const slow = new AbortController();
    const { client } = await team.join(1, async (shard) => {
      if (slow.signal.aborted) return await untilAborted(shard);
      await once(slow.signal, 'abort');
      throw new Error('not saved');
    });
    for (let count = 0; count < 2; count++) {
      await c.advance(100);
      await client.delete((await client.list(prefix(`${root}grants/`))).kvs[0]?.key ?? '');
    }
    await c.advance(1_000);
    expect(team.started).toHaveLength(1);
    slow.abort();
    await c.advance(100);
    expect(team.started).toHaveLength(2);
  },
  ['CONCLAVE_SHARD_FAILED'],
);

scenario('does not count the list of a leaving member as items without an owner', async (team, c) => {
  const slow = new AbortController();
  const { group } = await team.join(['a', 'b', 'c'], (shard) =>
    untilAborted(shard.item === 'a' ? { ...shard, signal: slow.signal } : shard),
  );
  const { client } = await team.join(['a']);
  const closing = group.close();
  await c.advance(1_000);
  expect((await operations(client).shards.list()).groups).toMatchObject([{ listed: 1, unowned: 0 }]);
  slow.abort();
  await closing;
});

scenario('a start that cannot read the members in time recommends no option that it refuses', async (_, c) => {
  const client = await c.client({ middleware: [({ method }, next) => void (method === 'Range' || next())] });
  await expect(shards(client, 'tenants', 1, { timeoutMs: 500 }, untilAborted)).rejects.toThrow('in time; check that the store');
});

scenario('starts without the store only if it is lazy, and leaves only its record after a timeout or a cancel', async (team, c) => {
  const client = await team.connect();
  const stop = new AbortController();
  c.isolate(client);
  await expect(shards(client, 'tenants', 2, { timeoutMs: 500 }, untilAborted)).rejects.toMatchObject({ code: 'deadline-exceeded' });
  const cancelled = shards(client, 'tenants', 2, { signal: stop.signal }, untilAborted);
  stop.abort();
  await expect(cancelled).rejects.toMatchObject({ code: 'cancelled' });
  const life = new AbortController();
  const group = await shards(client, 'tenants', 2, { lazy: true, signal: life.signal }, untilAborted);
  const states = [] as boolean[];
  const members = [] as number[];
  group.status().subscribe(({ isSynced }) => states.at(-1) === isSynced || states.push(isSynced));
  group.watchMembers().subscribe(({ length }) => members.push(length));
  c.heal();
  await c.until(() => group.state.owned.length === 2);
  life.abort();
  await c.advance(15_000);
  expect([states, members.slice(0, 2)]).toEqual([
    [false, true, false],
    [0, 1],
  ]);
  expect((await client.list(prefix('conclave/'))).kvs.map(({ key }) => key)).toEqual(['conclave/presence/1/shards/tenants/record']);
});

scenario('refuses wrong arguments before it writes', async (team) => {
  const client = await team.connect();
  const long = Array.from({ length: 3_000 }, (_, at) => `${at}`.padEnd(500, 'x'));
  for (const [rest, message] of [
    [['', 1, untilAborted], 'needs a name'],
    [['a', { items: 3 }, untilAborted], 'array of strings or a whole number'],
    [['a', 1.5, untilAborted], 'not 1.5'],
    [['a', 50_001, untilAborted], 'at most 50000 items'],
    [['a', long, untilAborted], 'bytes as JSON'],
    [['a', ['x', 'x'], untilAborted], 'listed twice'],
    [['a', [1], untilAborted], 'must be a string'],
    [['a', [''], untilAborted], '1 to 512 bytes'],
    [['a', ['\ud800'], untilAborted], 'half a character'],
    [['a', 1, {}], 'needs a function'],
    [['a', 1, untilAborted, { settleMs: -1 }], 'settleMs must be'],
    [['a', 1, untilAborted, { ttlSeconds: 0.5 }], 'ttlSeconds must be'],
    [['a', 1, untilAborted, { value: 1 }], 'value must be'],
  ] as const)
    await expect(Reflect.apply(shards, undefined, [client, ...rest])).rejects.toMatchObject({
      code: 'invalid-argument',
      message: expect.stringContaining(message),
    });
  expect((await client.list(prefix(''))).revision).toBe(1n);
});

test('a fixed group owns all its items without a client', async () => {
  const events: string[] = [];
  const group = await shards(undefined, 'tenants', ['a', 'b'], { fixed: true }, async (shard) => {
    events.push(`+${shard.item}`);
    await untilAborted(shard);
    events.push(`-${shard.item}`);
  });
  expect([events, group.state, group.members.length]).toEqual([['+a', '+b'], { isSynced: true, owned: ['a', 'b'], issues: [] }, 1]);
  await group.setItems(['b', 'c']);
  await group.close();
  expect(events.sort()).toEqual(['+a', '+b', '+c', '-a', '-b', '-c']);
  await expect(group.setItems(1)).rejects.toMatchObject({ code: 'invalid-argument' });
});

onEveryTarget('shards', (target) => {
  test('moves more items than fit in a transaction, lists them, and leaves only its record', async () => {
    const { namespace } = target;
    const first = await shards(namespace, 'a/b', 300, { settleMs: 0, value: 'first' }, untilAborted);
    await eventually('the first member owns all', () => first.state.owned.length === 300);
    const second = await shards(namespace, 'a/b', 300, untilAborted);
    await eventually('the second member owns half', () => second.state.owned.length === 150);
    const { groups, problems } = await operations(namespace).shards.list({ name: 'a/b' });
    const members = [{ id: first.id, value: 'first', owned: 150 }, { id: second.id }];
    expect([groups, problems]).toMatchObject([[{ name: 'a/b', listed: 300, unowned: 0, isDisputed: false, members }], []]);
    expect(groups[0]?.items.map(({ item }) => item)).toEqual(Array.from({ length: 300 }, (_, at) => `${at}`));
    await first.close();
    await eventually('the second member owns all', () => second.state.owned.length === 300);
    await second.close();
    await eventually('the end of the marks', async () => (await namespace.list(prefix(''))).count === 1);
    expect((await namespace.list(prefix(''))).kvs[0]?.key).toMatch(/^conclave\/presence\/1\/shards\/[^/]+\/record$/);
  });
});

test('many small groups spread over all processes', async () => {
  // The ids are random, so about one seed in 25 gives a process no more than two items.
  await using c = await cluster({ size: 1, seed: 2 });
  const untilAborted = ({ signal }: { signal: AbortSignal }) => new Promise((resolve) => signal.addEventListener('abort', resolve));
  const team = [];
  for (let member = 0; member < 3; member++) {
    const client = await c.client();
    team.push(await c.run(Promise.all(Array.from({ length: 12 }, (_, at) => shards(client, `topic-${at}`, 2, untilAborted)))));
  }
  await c.advance(30_000);
  const shares = team.map((groups) => groups.flatMap(({ state }) => state.owned).length);
  expect(Math.min(...shares)).toBeGreaterThan(2);
});
