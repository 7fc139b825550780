import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { cpus } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { lock, register, rollout } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix, put } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import type { Browser, Page } from 'playwright-core';
import { launchBrowser, openTab, screens, show, startCommand } from '../test/product/dashboard/browser.ts';
import { median, medianRatio, quantile } from './figures.ts';
import { fill } from './fill.ts';
import { judgeTime } from './floors.ts';

interface Figure {
  readonly name: string;
  readonly value: number;
}

/** Aims of the times, and their floors as ratios to the time in which a screen of an empty store opens. */
const goals = {
  screen: { aimMs: 2_000, ratioMax: 7 },
  updates: { aimMs: 1_000, ratioMax: 1.5 },
  frames: { aimMs: 200, ratioMax: 0.3 },
} as const;

const locks = 1_000;
const instances = 5_000;
const changesPerSecond = 2_000;
/** Screens that show a first answer early, with a selector that matches once all areas are in. */
const whenChecked: Readonly<Record<string, string>> = {
  overview: '.verdict[aria-busy=false]',
  apps: 'main:has(table):not(:has(p[role=status]))',
};

/** Measures the command's start, and the dashboard on a large and busy store. Exits with 1 if a floor is missed. */
export async function benchDashboard({ keys, ms }: { readonly keys: number; readonly ms: number }): Promise<readonly Figure[]> {
  const figures: Figure[] = [];
  const note = (name: string, value: number, limit: number): void => {
    console.log(`${name}: ${value.toFixed(value < 10 ? 2 : 0)} (floor ${limit})${value > limit ? ' MISSED' : ''}`);
    figures.push({ name, value });
    if (value > limit) process.exitCode = 1;
  };
  note('conclave --help, in starts of bare Node', helpRatio(), 2.5);

  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address, deadlineMs: 60_000, log: false });
  await using browser = await launchBrowser();
  const serve = () => startCommand('ui', '--url', `http://${server.address}`);
  const open = async (view: string): Promise<{ shownMs: number; checkedMs: number; loadedKiB: number }> => {
    // A new dashboard and a new profile for each, so that nothing is cached.
    await using ui = await serve();
    await untilQuiet();
    await using tab = await openTab(browser, `${ui.dashboard}#/${view}`);
    const { page } = tab;
    const shownMs = await timeOf(page, 'main:has(h1):not(:has(.loading))');
    const checked = whenChecked[view];
    const checkedMs = checked === undefined ? 0 : await timeOf(page, checked);
    if ((await page.locator('[role=alert] *').count()) > 0) throw new Error(`${view}: ${await page.locator('main').textContent()}`);
    const transferred = `performance.getEntries().filter((one) => one.initiatorType !== 'fetch').reduce((sum, one) => sum + (one.transferSize ?? 0), 0)`;
    return { shownMs, checkedMs, loadedKiB: (await page.evaluate<number>(transferred)) / 1_024 };
  };
  note('first load, KiB', (await open('jobs')).loadedKiB, 120);
  const onEmptyStore: number[] = [];
  for (let round = 0; round < 5; round++) onEmptyStore.push((await open('jobs')).shownMs);
  const referenceMs = median(onEmptyStore);
  console.log(`a screen of an empty store, ms, to which the ratios of times refer: ${referenceMs}`);
  const noteTime = (name: string, ms: number, goal: (typeof goals)[keyof typeof goals]): void => {
    console.log(`${name}: ${ms.toFixed(0)}${judgeTime(ms, { ...goal, referenceMs })}`);
    figures.push({ name, value: ms });
  };

  await populate(client, keys);
  for (const view of [...screens, 'services?name=service-0', 'keys?folder=users/']) {
    const rounds = [await open(view), await open(view), await open(view)];
    const times = rounds.map(({ shownMs }) => shownMs);
    noteTime(`${view}, ms from opening the link, median of ${times.join(', ')}`, median(times), goals.screen);
    if (view in whenChecked) console.log(`${view}, ms until all areas are checked: ${median(rounds.map(({ checkedMs }) => checkedMs))}`);
  }
  // The queues come last, so that they do not change the figures of the other screens.
  const queues = [100, Math.min(keys, 100_000)].map((size) => ({ size, times: [] as number[] }));
  for (const { size } of queues) await fillQueue(client, `backlog-${size}`, size);
  // Alternates, because single openings vary by more than the limit of their ratio.
  for (let round = 0; round < 9; round++)
    for (const { size, times } of queues) times.push((await open(`queues?name=backlog-${size}`)).shownMs);
  for (const { size, times } of queues)
    noteTime(`a queue of ${size} items, ms until its items and counts are shown`, median(times), goals.screen);
  note('the long queue, in openings of the short one', medianRatio(queues[1]!.times, queues[0]!.times), 1.5);
  await client.delete(prefix('conclave/queue/1/backlog-'));
  await using ui = await serve();
  const { updateMs, frameMs, growthMiB } = await underLoad(browser, client, ui, ms);
  noteTime('under load: ms between two updates of a row', updateMs, goals.updates);
  noteTime('under load: p99 of the ms until the next frame', frameMs, goals.frames);
  note('under load: growth of the heap of the page after the first quarter, MiB', growthMiB, 2);
  return figures;
}

/** Returns the time since the page was opened at which it draws an element. The browser's driver would look too seldom. */
function timeOf(page: Page, selector: string): Promise<number> {
  return page.evaluate(`new Promise(function look(resolve) {
    requestAnimationFrame(() => (document.querySelector('${selector}') ? resolve(Math.round(performance.now())) : look(resolve)));
  })`);
}

/** Waits until the machine has finished the work of the step before, for 20 s at most. */
async function untilQuiet(): Promise<void> {
  const busyMs = (): number => cpus().reduce((sum, { times }) => sum + times.user + times.sys, 0);
  for (let round = 0; round < 40; round++) {
    const before = busyMs();
    await sleep(500);
    if (busyMs() - before < 100) return;
  }
}

function helpRatio(): number {
  const durationOf = (...args: string[]): number => {
    const startedAt = performance.now();
    // Extra authorities would slow down both starts, and flatter the ratio.
    if (spawnSync(process.execPath, args, { env: {} }).status !== 0) throw new Error(`node ${args.join(' ')} has failed`);
    return performance.now() - startedAt;
  };
  return median(Array.from({ length: 31 }, () => durationOf('packages/cli/bin/conclave.js', '--help') / durationOf('-e', '0')));
}

/** Gives every lock and instance its own lease, as in a real fleet. */
async function populate(client: Client, keys: number): Promise<void> {
  await fill(client, 'users/', keys / 2);
  for (let folder = 0; folder < 100; folder++) await fill(client, `orders/${folder}/`, keys / 200);
  const ttlSeconds = 900;
  await Promise.all(Array.from({ length: locks }, (_, at) => lock(client, `accounts/${at}`, { ttlSeconds })));
  await Promise.all(
    Array.from({ length: instances }, async (_, at) => {
      const session = await client.session({ ttlSeconds });
      await register(client, `service-${at % 5}`, { address: `10.0.${at >> 8}.${at & 255}:8080`, zone: `zone-${at % 3}`, session });
    }),
  );
  const ops = operations(client, { by: 'bench' });
  for (let at = 0; at < 50; at++) {
    await ops.flags.set('shop', `flag-${at}`, rollout({ percent: at }));
    await ops.config.set(`service-${at % 5}`, `limit${at}`, at, { force: true });
  }
}

async function fillQueue(client: Client, name: string, size: number): Promise<void> {
  const backlog = await queue(client, name, { maxItems: 1_000_000 });
  let added = 0;
  const producer = async (): Promise<void> => {
    while (added < size) await backlog.add({ to: `customer-${added++}@example.com` });
  };
  await Promise.all(Array.from({ length: 32 }, producer));
}

/** Changes the weights of the instances that the page shows, and measures how long it takes to draw a frame after an event. */
async function underLoad(
  browser: Browser,
  client: Client,
  ui: { dashboard: string; pid: number },
  ms: number,
): Promise<Record<'updateMs' | 'frameMs' | 'growthMiB', number>> {
  const view = 'services?name=service-0';
  await using tab = await openTab(browser, `${ui.dashboard}#/${view}`);
  const { page } = tab;
  await show(page, view);
  const entries = (await client.list(prefix('conclave/services/1/service-0/instances/'))).kvs;
  const tools = await page.context().newCDPSession(page);
  const heapMiB = async (): Promise<number> => {
    await tools.send('HeapProfiler.collectGarbage');
    return (await tools.send('Runtime.getHeapUsage')).usedSize / 2 ** 20;
  };
  const residentMiB = (): number => Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${ui.pid}/status`, 'utf8'))?.[1]) / 1_024;
  await page.evaluate(`globalThis.updates = 0;
    new MutationObserver(() => updates++).observe(document.querySelector('tbody td.number'), { subtree: true, characterData: true, childList: true })`);

  const startedAt = performance.now();
  const elapsed = (): number => performance.now() - startedAt;
  let changes = 0;
  const writing = (async () => {
    while (elapsed() < ms) {
      if (changes > (elapsed() * changesPerSecond) / 1_000) await sleep(5);
      else {
        const puts = Array.from({ length: 100 }, () => {
          const { key, value, lease } = entries[changes % entries.length] as (typeof entries)[number];
          return put(key, JSON.stringify({ ...JSON.parse(value), weight: ++changes }), { lease });
        });
        await Promise.all(
          Array.from({ length: 10 }, (_, at) =>
            client
              .txn()
              .then(...puts.slice(10 * at, 10 * at + 10))
              .commit(),
          ),
        );
      }
    }
  })();
  await page.evaluate(`globalThis.delays = [];
    (function probe() {
      const dueAt = performance.now() + 100;
      setTimeout(() => requestAnimationFrame(() => probe(delays.push(performance.now() - dueAt))), 100);
    })()`);
  await sleep(ms / 4);
  const early = { heap: await heapMiB(), resident: residentMiB() };
  await writing;
  const updates = await page.evaluate<number>('updates');
  console.log(
    `${Math.round((1_000 * changes) / ms)} changes a second; the first row changed ${updates} times; the dashboard's process went from ${early.resident.toFixed(0)} to ${residentMiB().toFixed(0)} MiB`,
  );
  const frameMs = quantile(await page.evaluate<number[]>('delays'), 0.99);
  return { updateMs: ms / updates, frameMs, growthMiB: (await heapMiB()) - early.heap };
}
