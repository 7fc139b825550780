import { setTimeout as sleep } from 'node:timers/promises';
import { embeddedStart } from './embedded-start.ts';
import { expiringKeys } from './expiring.ts';
import { largeLists } from './lists.ts';
import type { Cost, Order, Store } from './store.ts';

export const rowNames = [
  'puts',
  'paced',
  'compaction',
  'compacting',
  'gets',
  'ranges',
  'lists',
  'space',
  'locks',
  'replace',
  'memory',
  'rest',
  'start',
  'embedded',
  'expiring',
] as const;

export type RowName = (typeof rowNames)[number];

/** The stores of all subjects, with the same keys. */
export interface Scene {
  readonly stores: readonly Store[];
  readonly keys: number;
  readonly rows: readonly RowName[];
  /** Puts in which our server writes all deferred index entries once, and the number of such cycles to measure. */
  readonly cyclePuts: number;
  readonly cycles: number;
  /** Time of a key in the row `expiring`. */
  readonly ttlSeconds: number;
  /** Number and length of the short turns. */
  readonly rounds: number;
  readonly ms: number;
  /** Number of the long turns. */
  readonly passes: number;
  record(store: Store, figures: Readonly<Record<string, number>>): void;
}

/** V8 needs about 4 s to optimise the code of a workload. */
const warmUpTurns = 4;
const pacedTurns = 15;
/** In turns of one second, etcd's rate of ranges alternates between a high value and about half of it. */
const rangeTurns = 3;
/** V8 shrinks its heaps after about half a minute without work. */
const restTurns = 60;
/** Lets etcd commit its last batch, which it does every 100 ms. */
const pauseMs = 150;

/** Measures the rows of a scene. Their order matters: `locks` and `replace` add data, and `start` ends the processes. */
export async function measure(scene: Scene): Promise<void> {
  const has = (row: RowName): boolean => scene.rows.includes(row);
  if (has('puts') || has('paced') || has('compaction')) await inLongTurns(scene, (store) => putsThenCompaction(scene, store));
  if (has('compacting')) await inLongTurns(scene, (store) => putsWhileCompacting(scene, store));
  if (has('gets')) await inShortTurns(scene, 'get', 'gets a second');
  if (has('ranges')) await inShortTurns(scene, 'range', 'ranges of 500 a second', rangeTurns);
  if (has('lists')) await largeLists(scene);
  if (has('space')) for (const store of scene.stores) await space(scene, store);
  if (has('locks')) {
    await inShortTurns(scene, 'lock', 'locks a second');
    await Promise.all(scene.stores.map((store) => store.settle()));
  }
  if (has('replace')) {
    for (const store of scene.stores) await store.perform({ action: 'fill-objects' });
    // The code for each batch of events runs too seldom to be optimised within the usual warm-up.
    for (const store of scene.stores) await store.perform({ action: 'replace', count: Math.ceil(scene.cyclePuts / 15) });
    await inShortTurns(scene, 'replace', 'read and replace 2 KB, a second');
    await Promise.all(scene.stores.map((store) => store.settle()));
  }
  if (has('memory')) for (const store of scene.stores) scene.record(store, { 'peak anonymous memory, MB': store.peakMemoryBytes / 1e6 });
  if (has('rest')) {
    await sleep(restTurns * scene.ms);
    for (const store of scene.stores) scene.record(store, { 'anonymous memory at rest, MB': store.memoryBytes / 1e6 });
  }
  if (has('start')) await inLongTurns(scene, (store) => start(scene, store));
  if (has('expiring')) for (const store of scene.stores) scene.record(store, await expiringKeys(store, scene.ttlSeconds));
  if (has('embedded')) for (let round = 0; round < scene.rounds; round++) for (const store of scene.stores) embedded(scene, store);
}

/** A pause would let a server do its deferred work unmeasured, so each subject has the machine until it is quiet again. */
async function inLongTurns({ stores, passes }: Scene, turn: (store: Store) => Promise<void>): Promise<void> {
  for (let pass = 0; pass < passes; pass++) {
    for (const store of pass % 2 === 0 ? stores : [...stores].reverse()) {
      await turn(store);
      await store.settle();
    }
  }
}

/** The order is fixed, so that no subject waits long enough to begin the work that it does when idle. */
async function inShortTurns(scene: Scene, action: Order['action'], title: string, turns = 1): Promise<void> {
  for (let round = -Math.ceil(warmUpTurns / turns); round < scene.rounds; round++) {
    for (const store of scene.stores) {
      const { calls, seconds } = await store.perform({ action, ms: turns * scene.ms });
      if (round >= 0) scene.record(store, { [title]: calls / seconds });
      await sleep(pauseMs);
    }
  }
}

/** The paced puts follow the others at once, so that they meet a full backlog of deferred work. */
async function putsThenCompaction(scene: Scene, store: Store): Promise<void> {
  const { rows, cyclePuts, cycles, ms } = scene;
  await store.perform({ action: 'put', count: cyclePuts, ms: warmUpTurns * ms });
  if (rows.includes('puts') || rows.includes('compaction')) await puts(scene, store, { action: 'put', count: cycles * cyclePuts });
  if (rows.includes('paced')) {
    await store.perform({ action: 'paced', ms: warmUpTurns * ms });
    const { p99Ms } = await store.perform({ action: 'paced', ms: pacedTurns * ms });
    scene.record(store, { 'p99 of 1,000 paced puts a second, ms': p99Ms });
  }
  if (rows.includes('compaction')) {
    await store.settle();
    const versions = store.replacedVersions;
    const [, cost] = await store.costOf(() => store.perform({ action: 'compact' }).then(() => store.settle()));
    scene.record(store, each(cost, versions, 'a removed version'));
  }
}

/**
 * Our server removes compacted versions in batches of about four cycles. The warm-up passes one, and the window holds two. etcd would
 * fall behind for minutes with more frequent compactions, because each of them passes all its keys.
 */
async function putsWhileCompacting(scene: Scene, store: Store): Promise<void> {
  const { cyclePuts, cycles, ms } = scene;
  const compactEvery = Math.ceil((2 * cyclePuts) / 3);
  if (store.replacedVersions > 0) await store.perform({ action: 'compact' });
  await store.perform({ action: 'put', count: 2 * cycles * compactEvery, ms: warmUpTurns * ms, compactEvery });
  await puts(scene, store, { action: 'put', count: 4 * cycles * compactEvery, compactEvery });
  // Shows a compaction that falls behind the puts.
  scene.record(store, { 'space in use, compacting, MB': (await store.perform({ action: 'status' })).inUseBytes / 1e6 });
  await store.perform({ action: 'compact' });
}

async function puts(scene: Scene, store: Store, order: Order): Promise<void> {
  const [{ calls, seconds }, cost] = await store.costOf(() => store.perform(order));
  const mode = order.compactEvery === undefined ? '' : ', compacting';
  scene.record(store, { [`puts a second${mode}`]: calls / seconds, ...each(cost, calls, `a put${mode}`) });
}

function each({ cpuUs, bytes, requests }: Cost, count: number, what: string): Record<string, number> {
  return { [`CPU µs ${what}`]: cpuUs / count, [`disk bytes ${what}`]: bytes / count, [`disk requests ${what}`]: requests / count };
}

async function space(scene: Scene, store: Store): Promise<void> {
  await store.perform({ action: 'compact' });
  await store.settle();
  const compacted = await store.perform({ action: 'status' });
  await store.perform({ action: 'defragment' });
  await store.settle();
  const defragmented = await store.perform({ action: 'status' });
  scene.record(store, {
    'space in use after compaction, MB': compacted.inUseBytes / 1e6,
    'file after defragmentation, MB': defragmented.fileBytes / 1e6,
  });
}

function embedded(scene: Scene, store: Store): void {
  const { library } = store.subject;
  if (library === undefined) return;
  for (const place of ['in memory', 'on disk'] as const)
    scene.record(store, { [`start of an empty embedded server ${place}, ms`]: embeddedStart(library, place) });
}

async function start(scene: Scene, store: Store): Promise<void> {
  await store.perform({ action: 'put', count: scene.cyclePuts });
  await store.crash();
  scene.record(store, { 'first answer after SIGKILL, ms': await store.start() });
  await store.stop('SIGTERM');
  scene.record(store, { 'first answer after a clean stop, ms': await store.start() });
}
