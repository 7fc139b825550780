import { type Client, connect, prefix } from '@conclave/sdk';
import { TcpProxy } from '@conclave/testkit';

export interface Cuts {
  /** Bytes from the server between two cuts. */
  readonly every: number;
  /** Number of cuts. */
  readonly times: number;
}

interface CutWatch {
  /** Revisions of the received events, in order. */
  readonly revisions: readonly bigint[];
  readonly cuts: number;
}

const value = 'x'.repeat(100);

/** Writes `count` keys below `cut/`, each at its own revision and without others in between. Returns the revisions. */
async function writeHistory(client: Client, count: number): Promise<readonly bigint[]> {
  const revisions: bigint[] = [];
  for (let n = 0; n < count; n += 100) {
    const written = await Promise.all(Array.from({ length: Math.min(100, count - n) }, (_, at) => client.put(`cut/${n + at}`, value)));
    revisions.push(...written.map(({ revision }) => revision));
  }
  return revisions.sort((one, other) => Number(one - other));
}

/**
 * Watches the keys through a proxy that cuts the connection, until `count` events have arrived. Calls `onStanding` when the watch
 * is created.
 */
async function followThroughCuts(
  address: string,
  { every, times }: Cuts,
  startRevision: bigint,
  count: number,
  onStanding: () => void = () => {},
): Promise<CutWatch> {
  await using proxy = await TcpProxy.to(address);
  await using client = await connect({ endpoints: proxy.address });
  let left = times;
  proxy.cutEvery(() => (left-- > 0 ? every : Number.POSITIVE_INFINITY));
  const revisions: bigint[] = [];
  for await (const event of client.watch(prefix('cut/'), { startRevision, notifyCreated: true })) {
    if (event.type === 'created') onStanding();
    else if (revisions.push(event.revision) === count) break;
  }
  return { revisions, cuts: proxy.cuts };
}

/** Watches existing history, and then live events, once for each kind of cuts. */
export async function followHistories(
  address: string,
  kinds: readonly Cuts[],
  count: number,
): Promise<readonly { readonly written: readonly bigint[]; readonly watches: readonly CutWatch[] }[]> {
  await using client = await connect({ endpoints: address });
  const past = await writeHistory(client, count);
  const caughtUp = await Promise.all(kinds.map((kind) => followThroughCuts(address, kind, past[0] ?? 0n, count)));
  let begin: () => void = () => {};
  const stand = new Promise<void>((resolve) => {
    let left = kinds.length;
    begin = () => --left === 0 && resolve();
  });
  const next = (past.at(-1) ?? 0n) + 1n;
  const live = Promise.all(kinds.map((kind) => followThroughCuts(address, kind, next, count, begin)));
  await stand;
  const present = await writeHistory(client, count);
  return [
    { written: past, watches: caughtUp },
    { written: present, watches: await live },
  ];
}
