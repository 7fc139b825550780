import { type Client, prefix } from '@conclave/sdk';
import { TcpProxy } from '@conclave/testkit';
import { type ClientName, type Comparison, cell, ofBoth, pause } from './compared.ts';
import { connectCompared } from './connect-compared.ts';

/** Number of runs by TTL in seconds, a hundred in total. */
const runs: ReadonlyMap<number, number> = new Map([
  [2, 34],
  [5, 33],
  [10, 33],
]);

/**
 * Item 3: silences a connection, and checks that the client reports the loss of its lease before the lease expires on the server.
 */
export async function compareBlackHoles(address: string, direct: Client): Promise<readonly Comparison[]> {
  const rows: Comparison[] = [];
  for (const [ttlSeconds, count] of runs) {
    const show = (early: readonly number[]) => {
      const inTime = early.filter((ms) => ms > 0).length;
      const least = Math.min(...early);
      return cell(`${inTime} of ${count}; the latest ${seconds(Math.abs(least))} ${least > 0 ? 'before' : 'after'}`, inTime === count);
    };
    const result = await ofBoth((name) => earliness(name, address, direct, ttlSeconds, count));
    rows.push({
      item: 3,
      measure: `lease of ${ttlSeconds} s, connection silent: loss reported before it expires on the server`,
      bar: `${count} of ${count}`,
      ours: show(result.ours),
      etcd3: show(result.etcd3),
    });
  }
  return rows;
}

function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`;
}

/**
 * Returns for each run how many milliseconds before the deletion of the key the client reported the loss. Negative values mean
 * that it reported the loss too late.
 */
async function earliness(name: ClientName, address: string, direct: Client, ttlSeconds: number, count: number): Promise<readonly number[]> {
  const start = `hole/${name}/${ttlSeconds}/`;
  const goneAt = new Map<string, number>();
  const watching = direct.watch(prefix(start)).subscribe((event) => {
    if (event.type === 'delete') goneAt.set(event.key, performance.now());
  });
  try {
    return await Promise.all(Array.from({ length: count }, (_, n) => one(`${start}${n}`, n / count)));
  } finally {
    watching.unsubscribe();
  }

  async function one(key: string, share: number): Promise<number> {
    await using proxy = await TcpProxy.to(address);
    await using client = await connectCompared(name, { hosts: [proxy.address] });
    const { lost } = await client.lease(ttlSeconds, key);
    // The runs are spread evenly between two renewals.
    await pause(ttlSeconds * (1000 / 3) * (1 + share));
    proxy.silence();
    await lost;
    const lostAt = performance.now();
    while (goneAt.get(key) === undefined) await pause(10);
    // Otherwise, closing the client would wait for the silent connection.
    await proxy.refuse();
    return (goneAt.get(key) ?? 0) - lostAt;
  }
}
