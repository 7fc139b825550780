/** Measures lists of all keys of a prefix, one list at a time, through etcd's Go client and through our SDK. */
import { type Client, connect, prefix } from '@conclave/sdk';
import type { List, Store } from './store.ts';

/** Every store is opened with these keys: random order, 256 bytes. */
const usual = '/registry/pods/';
const small = '/registry/small/';
const large = '/registry/large/';
const replaced = '/registry/replaced/';

interface Kind extends List {
  /** Reads the revision before all keys were replaced. */
  readonly isOld?: boolean;
}

const restarted = 'after a restart';
const kinds: Readonly<Record<string, Kind>> = {
  '256 B': { prefix: usual },
  '16 B, written in order': { prefix: small },
  '1 KB': { prefix: large },
  '100 B, overwritten': { prefix: replaced },
  '100 B, old revision': { prefix: replaced, isOld: true },
  'keys only': { prefix: usual, keysOnly: true },
  // The page size of Kubernetes' watch cache. The SDK's `scan` chooses its own.
  paged: { prefix: usual, pageSize: 10_000 },
  [restarted]: { prefix: usual },
};
const clientNames = ['Go', 'SDK'] as const;

const rateTitle = (kind: string, client: string): string => `lists a second, ${kind}, ${client}`;
export const listRateTitles: readonly string[] = Object.keys(kinds).flatMap((kind) => clientNames.map((name) => rateTitle(kind, name)));

interface Scene {
  readonly stores: readonly Store[];
  /** Number of keys in each list. */
  readonly keys: number;
  readonly rounds: number;
  record(store: Store, figures: Readonly<Record<string, number>>): void;
}

export async function largeLists(scene: Scene): Promise<void> {
  const oldRevisions = new Map<Store, number>();
  for (const store of scene.stores) oldRevisions.set(store, await fill(store));
  await Promise.all(scene.stores.map((store) => store.settle()));
  for (const [name, kind] of Object.entries(kinds)) {
    if (name === restarted) await restart(scene);
    await using clients = new AsyncDisposableStack();
    const readers: Reader[] = [];
    for (const store of scene.stores) {
      const client = clients.use(await connect({ endpoints: store.endpoints, deadlineMs: 60_000 }));
      readers.push({ store, client, list: { ...kind, revision: kind.isOld ? (oldRevisions.get(store) ?? 0) : 0 } });
    }
    await inTurns(scene, name, readers);
  }
}

/** Returns the revision before the keys of one prefix were replaced. */
async function fill(store: Store): Promise<number> {
  await store.perform({ action: 'fill-list', list: { prefix: small, valueBytes: 16, isOrdered: true } });
  await store.perform({ action: 'fill-list', list: { prefix: large, valueBytes: 1_024 } });
  await store.perform({ action: 'fill-list', list: { prefix: replaced, valueBytes: 100 } });
  const { revision } = await store.perform({ action: 'status' });
  await store.perform({ action: 'fill-list', list: { prefix: replaced, valueBytes: 100 } });
  return revision;
}

/** Measures the memory of lists here, because a new process has no garbage of the puts. */
async function restart(scene: Scene): Promise<void> {
  for (const store of scene.stores) {
    await store.stop('SIGTERM');
    await store.start();
    store.peakMemoryBytes = 0;
    for (let time = 0; time < 3; time++) await store.perform({ action: 'list', list: { prefix: large } });
    scene.record(store, { 'peak anonymous memory in lists of 1 KB values, MB': store.peakMemoryBytes / 1e6 });
  }
}

interface Reader {
  readonly store: Store;
  readonly client: Client;
  readonly list: List;
}

/** A turn is one list, which is long enough for V8 to optimise its code. So the first is the warm-up. */
async function inTurns(scene: Scene, kind: string, readers: readonly Reader[]): Promise<void> {
  for (const { store, list } of readers) await store.perform({ action: 'list', list });
  for (let round = 0; round < scene.rounds; round++) {
    for (const reader of readers) {
      const { store, list } = reader;
      const [{ seconds }, { cpuUs }] = await store.costOf(() => store.perform({ action: 'list', list }));
      scene.record(store, {
        [rateTitle(kind, 'Go')]: 1 / seconds,
        [rateTitle(kind, 'SDK')]: 1 / (await sdkSeconds(reader, scene.keys)),
        [`server's CPU ms a list, ${kind}, Go`]: cpuUs / 1_000,
      });
    }
  }
}

async function sdkSeconds({ client, list }: Reader, expected: number): Promise<number> {
  const target = prefix(list.prefix);
  const options = { keysOnly: list.keysOnly, revision: list.revision || undefined };
  const startedAt = performance.now();
  let keys = 0;
  if (list.pageSize === undefined) keys = (await client.list(target, options)).kvs.length;
  else for await (const _ of client.scan(target, options)) keys++;
  if (keys !== expected) throw new Error(`read ${keys} keys at ${list.prefix} instead of ${expected}`);
  return (performance.now() - startedAt) / 1_000;
}
