import { Watch } from '@conclave/protocol';
import { type Client, prefix, put, type WatchEvent } from '@conclave/sdk';
import { eventually, RawStream, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { beforeAll, expect, test } from 'vitest';

onEveryTarget('large watches', (target) => {
  let client: Client;

  beforeAll(async () => {
    client = await target.connect({ deadlineMs: 30_000 });
  });

  test('replays 50,000 events with 14 MB completely', async () => {
    const count = 50_000;
    const perTxn = 100;
    const value = 'x'.repeat(250);
    const { revision: before } = await client.put('before', '');
    for (let n = 0; n < count; n += perTxn * 8) {
      const txns = Array.from({ length: Math.min(8, (count - n) / perTxn) }, () =>
        client
          .txn()
          .then(...Array.from({ length: perTxn }, (_, at) => put(`replay/${at}`, value)))
          .commit(),
      );
      await Promise.all(txns);
    }
    let bytes = 0;
    const perRevision = new Map<bigint, number>();
    let received = 0;
    const replay = async (): Promise<void> => {
      for await (const { revision, kv } of client.watch(prefix('replay/'), { startRevision: before + 1n })) {
        bytes += kv.keyBytes.length + kv.valueBytes.length;
        perRevision.set(revision, (perRevision.get(revision) ?? 0) + 1);
        if (++received === count) break;
      }
    };
    await within('the replay', replay());
    expect(bytes).toBeGreaterThan(12_000_000);
    expect([...perRevision.values()].every((events) => events === perTxn)).toBe(true);
    expect([...perRevision.keys()]).toEqual(Array.from({ length: count / perTxn }, (_, at) => before + 1n + BigInt(at)));
  }, 120_000);

  test('delivers a revision that needs several messages as one', async () => {
    // The transaction has the maximum size of a request, and each event also carries the previous value.
    const perTxn = 10;
    const change = (letter: string) =>
      client
        .txn()
        .then(...Array.from({ length: perTxn }, (_, at) => put(`big/${at}`, letter.repeat(140_000))))
        .commit();
    await change('a');

    // Both watches exist before the write, because etcd does not fragment the history that it sends to a new watch at once.
    const connection = grpcTransport({ runtime: systemRuntime() })(target.server.address);
    using raw = new RawStream(connection, Watch.methods.watch, {});
    raw.send({ createRequest: { key: Buffer.from('big/'), rangeEnd: Buffer.from('big0'), prevKv: true, fragment: true } });
    expect((await raw.next()).created).toBe(true);
    const events: WatchEvent[] = [];
    const subscription = client.watch(prefix('big/'), { prevKv: true }).subscribe((event) => events.push(event));
    await eventually('the watch is created', async () => {
      await client.put('big/first', '');
      return events.length > 0;
    });
    const { revision } = await change('b');

    let first = await raw.next();
    while (first.events.every(({ kv }) => kv?.modRevision !== Number(revision))) first = await raw.next();
    expect(first.fragment).toBe(true);
    expect(first.events.length).toBeLessThan(perTxn);
    connection.close();

    const ofChange = (): WatchEvent[] => events.filter((event) => event.revision === revision);
    await eventually('all events arrive', () => ofChange().length >= perTxn);
    subscription.unsubscribe();
    expect(ofChange().map((event) => [event.key, event.value[0], event.prevKv?.value[0]])).toEqual(
      Array.from({ length: perTxn }, (_, at) => [`big/${at}`, 'b', 'a']),
    );
  });

  test('returns its progress on request, or rejects if the progress of the server is unreliable', async () => {
    await using watch = client.watch(prefix('quiet/'), { startRevision: 1n, progressNotify: true });
    const seen: string[] = [];
    watch.subscribe(({ type, revision }) => seen.push(`${type} ${revision}`));
    const { revision: first } = await client.put('quiet/a', '1');
    const { revision } = await client.put('elsewhere', '1');
    const asked = watch.requestProgress();
    // Progress is reliable from 3.4.25 on. The tests use an older 3.4.
    if (target.name === 'etcd 3.4') {
      await expect(asked).rejects.toMatchObject({ code: 'unimplemented' });
      return;
    }
    expect(await asked).toBeGreaterThanOrEqual(revision);
    expect(seen).toEqual([`put ${first}`, `progress ${revision}`]);
    const later = await client.put('elsewhere', '2');
    expect(await watch.requestProgress()).toBeGreaterThanOrEqual(later.revision);
  });
});
