// A process with real clients. Each registers, discovers two services, follows settings and flags, and shares a schedule.
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';
import type * as Recipes from '@conclave/recipes';
import type * as Sdk from '@conclave/sdk';
import type * as Wire from '@conclave/wire';
import type * as Http2 from '@conclave/wire/http2-client';
import { z } from 'zod';
import { observedTransport, type Sent } from './observed-transport.ts';
import { chooseCurve, count, credentialsOf, inParallel, type Order, type Report, type Share, serviceName } from './orders.ts';

interface Instance {
  readonly client: Sdk.Client;
  readonly service: string;
  readonly recorded: readonly Sent[];
  schedule: { close(): Promise<void> };
}

const schema = z.object({ limit: z.number().default(0) });
const report: Omit<Report, 'arrivals'> = { ready: 0, runs: 0, failedStarts: {}, warnings: {}, requests: {} };
const arrivals = new Map<number, Map<number, number>>();
const instances: Instance[] = [];
const log: Wire.Logger = { debug() {}, info() {}, warn: countWarning, error: countWarning };

chooseCurve();
const share = JSON.parse(process.argv[2] ?? '') as Share;
const sdk = await load<typeof Sdk>('@conclave/sdk');
const recipes = await load<typeof Recipes>('@conclave/recipes');
const wire = await load<typeof Wire>('@conclave/wire');
const http2 = await load<typeof Http2>('@conclave/wire/http2-client');
await sdk.preload();

process.on('disconnect', () => process.exit());
process.on('message', (order: Order) => {
  if (order.kind === 'report') {
    process.send?.({ ...report, arrivals: [...(arrivals.get(order.setting)?.values() ?? [])] });
    return;
  }
  report.ready = 0;
  if (order.kind === 'start') void inParallel(share.clients, share.atOnce, (number) => supervise(number, order.isTicking));
  else if (order.kind === 'hand over') void handOver();
  else if (order.kind === 'schedule') void inParallel(instances, share.atOnce, (instance) => replaceSchedule(instance, order.isTicking));
});
process.send?.('loaded');

function load<T>(name: string): Promise<T> {
  return import(pathToFileURL(createRequire(join(share.tree, 'package.json')).resolve(name)).href) as Promise<T>;
}

function countWarning(fields: object): void {
  if ('code' in fields && String(fields.code).startsWith('CONCLAVE_')) count(report.warnings, String(fields.code));
}

function codeOf(error: unknown): string {
  return error instanceof Error && 'code' in error ? String(error.code) : String(error);
}

/** Repeats a failed start after one to three seconds, as a supervisor of processes does. */
async function supervise(number: number, isTicking: boolean): Promise<void> {
  for (;;) {
    try {
      instances.push(await start(number, isTicking));
      report.ready++;
      return;
    } catch (error) {
      count(report.failedStarts, codeOf(error));
      await sleep(1_000 + 2_000 * Math.random());
    }
  }
}

async function start(number: number, isTicking: boolean): Promise<Instance> {
  const service = serviceName(number, share.services);
  const recorded: Sent[] = [];
  const transport = observedTransport(http2.http2Transport({ runtime: wire.systemRuntime(), tls: { ca: share.caFile } }), (sent) => {
    count(report.requests, sent.name);
    if (share.isRecording === true) recorded.push(sent);
  });
  const client = await sdk.connect({ endpoints: share.endpoints, transport, credentials: credentialsOf(service), log });
  try {
    const settings = await recipes.config(client, service, { schema, report: true });
    settings.select(({ limit }) => limit).subscribe((limit) => noteArrival(number, limit));
    await recipes.flags(client, 'shop');
    for (const step of [1, 2]) await recipes.discover(client, serviceName(number + step, share.services));
    const schedule = await openSchedule(client, service, isTicking);
    await recipes.register(client, service, { address: `host-${number}.example:8080` });
    return { client, service, recorded, schedule };
  } catch (error) {
    await client.close();
    throw error;
  }
}

function noteArrival(number: number, setting: number): void {
  arrivals.getOrInsertComputed(setting, () => new Map()).getOrInsert(number, Date.now());
}

function openSchedule(client: Sdk.Client, service: string, isTicking: boolean): Promise<Instance['schedule']> {
  const run = (): void => void report.runs++;
  return isTicking
    ? recipes.schedule(client, `report-${service}`, '*/10 * * * * *', run)
    : recipes.schedule(client, `leap-day-${service}`, '0 0 29 2 *', run);
}

async function replaceSchedule(instance: Instance, isTicking: boolean): Promise<void> {
  for (;;) {
    try {
      await instance.schedule.close();
      instance.schedule = await openSchedule(instance.client, instance.service, isTicking);
      report.ready++;
      return;
    } catch (error) {
      count(report.warnings, `schedule not replaced: ${codeOf(error)}`);
      await sleep(1_000);
    }
  }
}

/** Answers with the recordings, after closing the clients so that their registrations go. */
async function handOver(): Promise<void> {
  const recordings = instances.map(({ recorded }) => [...recorded]);
  await Promise.all(instances.map(({ client }) => client.close()));
  process.send?.(recordings);
}
