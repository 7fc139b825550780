import { campaign, leader, lock } from '@conclave/recipes';
import { isConclaveError, key, prefix, put } from '@conclave/sdk';
import { describe, expect, test } from 'vitest';
import { cluster, type TestCluster } from '../index.ts';

/** Records the events of a run with their times. */
async function story(seed: number): Promise<readonly string[]> {
  const events: string[] = [];
  await using c = await cluster({ size: 3, seed, delayMs: [1, 9] });
  const tell = (what: string): void => void events.push(`${c.runtime.monotonic()} ${what}`);
  await c.run(async () => {
    const client = await c.client();
    tell(`leader ${await c.leader()}`);
    client.watch(prefix('a/')).subscribe((event) => tell(`${event.key} ${event.value} ${event.revision}`));
    await c.advance(100);
    for (let n = 0; n < 5; n++) await client.put(`a/${n}`, `${n}`);
    const lease = await client.lease.grant({ ttlSeconds: 5 });
    tell(`lease ${lease.id}`);
    c.crash(await c.leader());
    await client.put('a/after', 'x').catch((error: unknown) => tell(String(error)));
    tell(`leader ${await c.leader()}`);
    await c.restart();
  });
  return events;
}

describe('a cluster in virtual time', () => {
  test('repeats a run with the same seed, and not with another', async () => {
    const first = await story(11);
    expect(await story(11)).toEqual(first);
    expect(await story(12)).not.toEqual(first);
  });

  test('starts one member without waiting for an election timeout', async () => {
    await using c = await cluster();
    expect(c.runtime.monotonic()).toBeLessThan(1_000);
    const client = await c.client();
    await c.run(client.put('a', '1'));
    expect((await c.run(client.get('a')))?.value).toBe('1');
  });

  test('releases the locks of a client that closes, without advancing time explicitly', async () => {
    await using c = await cluster();
    const lines: string[] = [];
    const log = { debug() {}, info: (_: object, line: string) => void lines.push(line), warn() {}, error() {} };
    const first = await c.client({ log });
    const second = await c.client();
    const held = await c.run(lock(first, 'a', { ttlSeconds: 600 }));
    await c.advance(61_000);
    expect(lines).toContain('a lock has been held for a minute: it keeps the process alive until it is released or the client closes');
    await first.close();
    expect(held.isHeld).toBe(false);
    const before = c.runtime.monotonic();
    await c.run(lock(second, 'a'));
    expect(c.runtime.monotonic() - before).toBeLessThan(1_000);
    // The second client is closed by the cluster, and the third after a crash.
    const third = await c.client();
    await c.run(lock(third, 'b'));
    c.crash(third);
    await third.close();
  });

  test('advances an hour at once and keeps leases', async () => {
    await using c = await cluster();
    const client = await c.client();
    const lease = await c.run(client.lease.grant({ ttlSeconds: 10 }));
    const before = c.runtime.monotonic();
    await c.advance(3_600_000);
    expect(c.runtime.monotonic() - before).toBe(3_600_000);
    expect(lease.state).toBe('held');
  });

  test('advances time for several works at once', async () => {
    await using c = await cluster();
    const client = await c.client();
    const slow = c.run(async () => {
      await c.advance(5_000);
      return c.runtime.monotonic();
    });
    const quick = c.run(() => client.put('a', '1'));
    const [end] = await Promise.all([slow, quick]);
    expect(end).toBeGreaterThanOrEqual(5_000);
  });

  test('applies the deadline of each work, also within other work', async () => {
    await using c = await cluster();
    const waited = await c.run(async () => {
      const start = c.runtime.monotonic();
      await expect(c.until(() => false, { deadlineMs: 500 })).rejects.toThrow('did not settle within 500 ms');
      return c.runtime.monotonic() - start;
    });
    expect(waited).toBe(500);
    await c.run(() => c.advance(100), { deadlineMs: 100 });
  });

  test('continues work while other work times out or ends first', async () => {
    await using c = await cluster();
    const after = (ms: number) => () => new Promise<string>((resolve) => void c.runtime.timer(ms, () => resolve(`after ${ms}`)));
    const hanging = c.run(new Promise(() => undefined), { deadlineMs: 100 });
    const beside = c.run(after(200));
    await expect(hanging).rejects.toThrow('did not settle within 100 ms');
    expect(await beside).toBe('after 200');
    expect(await Promise.all([c.run(after(50), { deadlineMs: 100 }), c.run(after(300))])).toEqual(['after 50', 'after 300']);
  });

  test('rejects pending and new work once the cluster is closed', async () => {
    const c = await cluster();
    const waiting = c.run(new Promise(() => undefined));
    await Promise.all([expect(waiting).rejects.toThrow('the cluster is closed'), c.close()]);
    await expect(c.client()).rejects.toThrow('the cluster is closed');
    await expect(c.restart()).rejects.toThrow('the cluster is closed');
    await expect(c.advance(10)).rejects.toThrow('the cluster is closed');
    await c.close();
  });

  test('rejects work that exceeds its deadline, and runs later work', async () => {
    await using c = await cluster();
    await expect(c.run(new Promise(() => undefined), { deadlineMs: 1_000 })).rejects.toThrow(
      'the work did not settle within 1000 ms of virtual time',
    );
    await expect(c.until(() => false, { deadlineMs: 500 })).rejects.toThrow('did not settle within 500 ms');
    expect(await c.run(async () => 'done')).toBe('done');
    await expect(
      c.run(() => {
        throw new Error('at once');
      }),
    ).rejects.toThrow('at once');
  });

  test.each([
    [{ size: 0 }, 'size must be an integer from 1 to 7, not 0'],
    [{ seed: 0.5 }, 'seed must be an integer, not 0.5'],
    [{ delayMs: [5, 1] as const }, 'delayMs must be'],
    [{ delayMs: [0, Number.POSITIVE_INFINITY] as const }, 'delayMs must be'],
    [{ delayMs: [Number.NaN, 1] as const }, 'delayMs must be'],
    [{ delayMs: 5 as never }, 'delayMs must be'],
    [{ electionMs: 0 }, 'election-timeout'],
    [{ heartbeatMs: Number.NaN }, 'heartbeatMs must be a number, not NaN'],
    [{ maxTxnOps: Number.NaN }, 'maxTxnOps must be a number, not NaN'],
    [{ electionMs: '1000' as never, heartbeatMs: '10' as never }, 'heartbeatMs must be a number, not a string'],
    [{ preVote: 'no' as never }, 'preVote must be a boolean, not a string'],
  ])('rejects the options %o', async (options, message) => {
    await expect(cluster(options)).rejects.toThrow(message);
  });

  test('restarts a member once that is named twice, and refuses a paused one', async () => {
    await using c = await cluster({ size: 3 });
    await c.restart(1, 1);
    c.pause(1);
    await expect(c.restart(1)).rejects.toThrow('m1 is paused');
    c.crash(1);
    await c.restart(1);
    const client = await c.client({ members: [1] });
    await c.run(client.put('a', '1'));
  });

  test('rejects unknown members, clients of other clusters and invalid arguments', async () => {
    await using c = await cluster();
    await using other = await cluster();
    const stranger = await other.client();
    expect(() => c.crash(2)).toThrow('there is no member 2: members are numbered 1 to 1');
    expect(() => c.pause(stranger)).toThrow('the client does not belong to this cluster');
    expect(() => c.partition([1], [1])).toThrow('cannot be on both sides');
    expect(() => c.partition([], [1])).toThrow('at least one member or client');
    await expect(c.moveLeader()).rejects.toThrow('there is no other running member');
    const client = await c.client();
    expect(() => c.partition([1], [client], { isOneWay: true })).toThrow('only possible between members');
    expect(() => c.disconnect(1 as never)).toThrow('disconnect is for clients');
    expect(() => c.disconnect(stranger)).toThrow('the client does not belong to this cluster');
    for (const party of [1, client])
      expect(() => c.stepWall(party, Number.NaN)).toThrow('stepWall needs a finite number of milliseconds, not NaN');
    await expect(c.advance(Number.NaN)).rejects.toThrow('time can only advance by 0 ms or more');
    await expect(c.advance(Number.POSITIVE_INFINITY)).rejects.toThrow('a timer needs a finite delay');
    await expect(c.moveLeader(7)).rejects.toThrow('there is no member 7');
    await expect(c.client({ members: [1.5] })).rejects.toThrow('there is no member 1.5');
  });
});

describe('faults of members', () => {
  test('keep acknowledged writes when all members crash and restart', async () => {
    await using c = await cluster({ size: 3 });
    const client = await c.client();
    await c.run(client.put('a', '1'));
    for (const number of [1, 2, 3]) c.crash(number);
    await c.advance(1_000);
    await c.restart();
    expect((await c.run(client.get('a')))?.value).toBe('1');
  });

  test('restart a running member gracefully', async () => {
    await using c = await cluster();
    const client = await c.client();
    await c.run(client.put('a', '1'));
    await c.restart(1);
    expect((await c.run(client.get('a')))?.value).toBe('1');
  });

  test('stop writes in a minority partition, and not in the majority', async () => {
    await using c = await cluster({ size: 3 });
    const left = await c.client({ members: [1], deadlineMs: 2_000 });
    const right = await c.client({ members: [2, 3] });
    c.partition([1], [2, 3]);
    await c.run(async () => {
      await c.advance(3_000);
      await expect(left.put('a', 'left')).rejects.toSatisfy((error) => isConclaveError(error));
      await right.put('a', 'right');
      c.heal();
      await c.until(async () => (await left.get('a'))?.value === 'right');
    });
  });

  test('depose a leader that the others do not hear', async () => {
    await using c = await cluster({ size: 3 });
    const old = await c.leader();
    const others = [1, 2, 3].filter((number) => number !== old);
    const client = await c.client({ members: [old] });
    const leaderToIt = async (): Promise<bigint> => (await c.run(client.maintenance.at(`m${old}`).status())).leader ?? 0n;
    c.partition([old], others, { isOneWay: true });
    await c.advance(5_000);
    expect(await c.leader()).not.toBe(old);
    // The old leader hears the others, and so knows the new leader.
    expect(await leaderToIt()).not.toBe(0n);
    c.partition(others, [old], { isOneWay: true });
    await c.advance(5_000);
    expect(await leaderToIt()).toBe(0n);
  });

  test('transfer leadership to a given member, and away from a paused one', async () => {
    await using c = await cluster({ size: 3 });
    const first = await c.leader();
    const second = await c.moveLeader();
    expect(second).not.toBe(first);
    expect(await c.moveLeader(first)).toBe(first);
    c.pause(first);
    const third = await c.leader();
    expect(third).not.toBe(first);
    c.resume(first);
    await c.advance(2_000);
    expect(await c.leader()).toBe(third);
  });

  test('isolate a member from later clients too', async () => {
    await using c = await cluster({ size: 3 });
    c.isolate(2);
    const connecting = c.client({ members: [2], deadlineMs: 1_000 });
    await expect(connecting).rejects.toMatchObject({ code: 'unavailable' });
    c.heal();
    const client = await c.client({ members: [2] });
    await c.run(client.put('a', '1'));
  });

  test('depose an isolated leader', async () => {
    await using c = await cluster({ size: 3 });
    const first = await c.leader();
    c.isolate(first);
    await c.advance(3_000);
    expect(await c.leader()).not.toBe(first);
  });
});

describe('faults of clients', () => {
  test('make an isolated client lose its lease before the server ends it', async () => {
    await using c = await cluster();
    const holder = await c.client();
    const other = await c.client();
    const lease = await c.run(holder.lease.grant({ ttlSeconds: 5 }));
    await c.run(holder.put('a', '1', { lease }));
    c.isolate(holder);
    await c.until(() => lease.state === 'lost');
    expect(await c.run(other.get('a'))).toBeDefined();
    await c.advance(3_000);
    expect(await c.run(other.get('a'))).toBeUndefined();
  });

  test('let a paused client report the loss of its lease when the state is read', async () => {
    await using c = await cluster();
    const client = await c.client();
    const lease = await c.run(client.lease.grant({ ttlSeconds: 5 }));
    c.pause(client);
    await c.advance(60_000);
    expect(lease.state).toBe('lost');
    c.resume(client);
    await c.run(client.put('a', '1'));
  });

  test('keep leases when the wall clock changes', async () => {
    await using c = await cluster();
    const client = await c.client();
    const lease = await c.run(client.lease.grant({ ttlSeconds: 5 }));
    for (const ms of [3_600_000, -7_200_000]) {
      c.stepWall(client, ms);
      c.stepWall(1, -ms);
      await c.advance(6_000);
      expect(lease.state).toBe('held');
    }
  });

  test('pass the lock of a crashed client to the next one', async () => {
    await using c = await cluster({ size: 3 });
    const first = await c.client();
    const second = await c.client();
    const held = await c.run(lock(first, 'jobs', { ttlSeconds: 5 }));
    const waiting = lock(second, 'jobs');
    await c.advance(1_000);
    c.crash(first);
    const next = await c.run(waiting);
    expect(next.isHeld).toBe(true);
    expect(next.key).not.toBe(held.key);
  });

  test('expire a lease on demand, and notify its holder', async () => {
    await using c = await cluster({ size: 3 });
    const client = await c.client();
    const lease = await c.run(client.lease.grant({ ttlSeconds: 60 }));
    await c.run(client.put('a', '1', { lease }));
    await c.expireLease(lease);
    expect(await c.run(client.get('a'))).toBeUndefined();
    await c.until(() => lease.state === 'lost');
    await expect(c.expireLease(lease.id)).resolves.toBeUndefined();
  });

  test('take away a lock and an election by name', async () => {
    await using c = await cluster();
    const first = await c.client({ namespace: 'app/' });
    const second = await c.client({ namespace: 'app/' });
    const held = await c.run(lock(first, 'jobs'));
    const waiting = lock(second, 'jobs');
    await c.advance(100);
    await c.evict('app/jobs');
    const next = await c.run(waiting);
    await c.until(() => !held.isHeld);
    expect(held.signal.reason).toMatchObject({ code: 'lock-lost' });
    expect(next.token).toBeGreaterThan(0n);
    const leadership = await c.run(campaign(first, 'chief', { value: 'first' }));
    expect((await c.run(leader(second, 'chief')))?.value).toBe('first');
    await c.evict('app/chief');
    await c.until(() => !leadership.isHeld);
    await expect(c.evict('nobody')).rejects.toThrow('the lock or election nobody has no holder');
  });

  test('end an interrupted watch after a compaction, and resync a view', async () => {
    await using c = await cluster();
    const reader = await c.client();
    const writer = await c.client();
    const { revision } = await c.run(writer.put('a/1', 'x'));
    const view = await c.run(reader.view(prefix('a/')));
    const changes: string[] = [];
    view.changes().subscribe((change) => changes.push(change.type));
    const errors: unknown[] = [];
    reader.watch(prefix('a/'), { startRevision: revision }).subscribe({ error: (error: unknown) => errors.push(error) });
    await c.advance(100);
    c.isolate(reader);
    c.disconnect(reader);
    await c.run(async () => {
      for (const value of ['y', 'z']) await writer.put('a/1', value);
      await writer.delete('a/1');
      await writer.put('a/2', 'new');
    });
    expect(await c.compact()).toBe(revision + 4n);
    c.heal();
    await c.until(() => view.get('a/2') !== undefined && errors.length > 0, { deadlineMs: 120_000 });
    expect(errors).toEqual([expect.objectContaining({ code: 'compacted' })]);
    expect(changes).toEqual(['resync', 'removed', 'added']);
    await expect(c.compact(revision)).rejects.toMatchObject({ code: 'compacted' });
  });

  test('partition one client from a member, and not others', async () => {
    await using c = await cluster({ size: 3 });
    const cut = await c.client({ members: [1], deadlineMs: 1_000 });
    const free = await c.client({ members: [1] });
    c.partition([cut], [1]);
    await c.run(async () => {
      await free.put('a', '1');
      await expect(cut.get('a')).rejects.toMatchObject({ outcome: 'not-applied' });
    });
    c.heal();
    expect((await c.run(cut.get('a')))?.value).toBe('1');
  });
});

test('reports an unknown outcome for a write whose connection breaks, and completes the next one', async () => {
  await using c = await cluster();
  const client = await c.client();
  const writing = client.put('a', '1');
  // The request is sent and not answered yet.
  await c.advance(1);
  c.disconnect(client);
  await expect(c.run(writing)).rejects.toMatchObject({ outcome: 'unknown' });
  await c.run(client.put('a', '2'));
});

test('a lock’s guard holds exactly as long as the lock', async () => {
  await using c: TestCluster = await cluster();
  const client = await c.client();
  await c.run(async () => {
    const held = await lock(client, 'jobs');
    const { guard } = held;
    const write = (): Promise<{ succeeded: boolean }> => client.txn().if(guard).then(put('report', 'done')).commit();
    expect((await write()).succeeded).toBe(true);
    await c.evict('jobs');
    expect((await write()).succeeded).toBe(false);
    expect(await client.txn().if(key('report').exists()).then().commit()).toMatchObject({ succeeded: true });
  });
});

describe('as over TCP', () => {
  test.for(['pause', 'isolate'] as const)('a put that times out after %s has an unknown outcome, and is applied later', async (fault) => {
    await using c = await cluster({ size: 1 });
    await c.run(async () => {
      const client = await c.client();
      await client.put('a', '1');
      c[fault](1);
      await expect(client.put('a', '2')).rejects.toMatchObject({ outcome: 'unknown' });
      if (fault === 'pause') c.resume(1);
      else c.heal();
      await c.advance(3_000);
      expect(await client.get('a')).toMatchObject({ value: '2', version: 2n });
    });
  });

  test('a put is lost with the paused member that it was sent to, and one without a connection is not applied', async () => {
    await using c = await cluster({ size: 1 });
    await c.run(async () => {
      const client = await c.client();
      c.pause(1);
      await expect(client.put('a', '1')).rejects.toMatchObject({ outcome: 'unknown' });
      c.crash(1);
      await expect(client.put('a', '2')).rejects.toMatchObject({ outcome: 'not-applied' });
      await c.restart();
      expect(await client.get('a', { deadlineMs: 30_000 })).toBeUndefined();
    });
  });

  test('a lock can have an infinite timeout', async () => {
    await using c = await cluster({ size: 1 });
    expect(await c.run(lock(await c.client(), 'a', { timeoutMs: Number.POSITIVE_INFINITY }, async () => 'held'))).toBe('held');
  });
});
