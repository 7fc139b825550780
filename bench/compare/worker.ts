// Runs a task with one client in a separate process, to measure its CPU time and memory. Arguments: task, client, address of the
// server, arguments of the task.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { RangeResponse } from '@conclave/protocol';
import { rangeOf } from './canned-server.ts';
import { type ClientName, pause } from './compared.ts';
import { connectCompared } from './connect-compared.ts';

const [what = '', name = '', address = '', ...rest] = process.argv.slice(2);

const tasks: Readonly<Record<string, () => Promise<unknown>>> = { replay, slow, heap, list, decode, stand };

/** Watches from the first revision of a history until all events have arrived. */
async function replay(): Promise<unknown> {
  const [prefix = '', first = '', count = '', isUnlimited] = rest;
  await using client = await connectCompared(name as ClientName, { hosts: [address], isUnlimited: isUnlimited === 'unlimited' });
  await client.get('warm-up');
  let events = 0;
  const startedAt = performance.now();
  const cpu = process.cpuUsage();
  const watching = await client.watch(prefix, Number(first), () => (events += 1));
  for (const until = startedAt + 20_000; events < Number(count) && performance.now() < until && watching.failure === undefined;)
    await pause(1);
  const seconds = (performance.now() - startedAt) / 1000;
  const { user, system } = process.cpuUsage(cpu);
  return { events, seconds, cpuSeconds: (user + system) / 1e6 };
}

/** Consumes a history much slower than the server sends it. Measures the memory, and checks that all events arrive in order. */
async function slow(): Promise<unknown> {
  const [prefix = '', first = '', count = ''] = rest;
  await using client = await connectCompared(name as ClientName, { hosts: [address], isUnlimited: true });
  await client.get('warm-up');
  globalThis.gc?.();
  const before = residentBytes();
  let most = before;
  let events = 0;
  let lastRevision = 0;
  let disordered = 0;
  const watching = await client.consume(prefix, Number(first), async ({ revision }) => {
    if (revision < lastRevision) disordered += 1;
    lastRevision = revision;
    events += 1;
    if (events % 2_000 !== 0) return;
    most = Math.max(most, residentBytes());
    // Simulates a consumer that writes each batch to another system.
    await pause(100);
  });
  for (let seen = -1, since = performance.now(); events < Number(count) && watching.failure === undefined; await pause(50)) {
    most = Math.max(most, residentBytes());
    if (events !== seen) [seen, since] = [events, performance.now()];
    else if (performance.now() - since > 20_000) break;
  }
  await watching.stop();
  return { events, disordered, grownBytes: most - before };
}

/** Measures the heap per watcher, with ten thousand watchers of different keys. */
async function heap(): Promise<unknown> {
  const watchers = 10_000;
  await using client = await connectCompared(name as ClientName, { hosts: [address] });
  const open = async (first: number, count: number): Promise<void> => {
    for (let n = first; n < first + count; n += 100) await client.watchEach(Array.from({ length: 100 }, (_, at) => `heap/${n + at}`));
  };
  const heapUsed = (): number => {
    for (let round = 0; round < 3; round++) globalThis.gc?.();
    return process.memoryUsage().heapUsed;
  };
  // The first watchers allocate what all of them share.
  await open(0, 100);
  const before = heapUsed();
  await open(100, watchers);
  return { bytesEach: (heapUsed() - before) / watchers };
}

/** Reads ranges of a thousand small values, four at a time. */
async function list(): Promise<unknown> {
  const [prefix = '', ms = ''] = rest;
  await using client = await connectCompared(name as ClientName, { hosts: [address] });
  for (let n = 0; n < 50; n++) await client.list(prefix);
  let kvs = 0;
  const startedAt = performance.now();
  const cpu = process.cpuUsage();
  const worker = async (): Promise<void> => {
    while (performance.now() - startedAt < Number(ms)) kvs += await client.list(prefix);
  };
  await Promise.all(Array.from({ length: 4 }, worker));
  const { user, system } = process.cpuUsage(cpu);
  return { kvs, seconds: (performance.now() - startedAt) / 1000, cpuSeconds: (user + system) / 1e6 };
}

/** Holds registrations and candidacies until the process is killed. */
async function stand(): Promise<unknown> {
  const [present = '', registrations = '', elections = '', candidacies = '', ttlSeconds = ''] = rest;
  // An unhandled rejection in the client library must not end the process.
  process.on('unhandledRejection', () => undefined);
  const client = await connectCompared(name as ClientName, { hosts: [address] });
  for (let n = 0; n < Number(registrations); n++) await client.register(`${present}${n}`, 'here', Number(ttlSeconds));
  for (let n = 0; n < Number(candidacies); n++) await client.stand(`${elections}${n}`, 'me', Number(ttlSeconds));
  return new Promise(() => undefined);
}

/** Decodes the bytes of a range response, without any network. */
async function decode(): Promise<unknown> {
  const [ms = ''] = rest;
  const bytes = Buffer.from(rangeOf(1_000, 256));
  const once = name === 'ours' ? () => RangeResponse.decode(bytes).kvs.length : await etcd3Decoder(bytes);
  const during = (time: number): number => {
    let kvs = 0;
    for (const until = performance.now() + time; performance.now() < until;) kvs += once();
    return kvs;
  };
  during(Number(ms) / 3);
  const startedAt = performance.now();
  const kvs = during(Number(ms));
  return { kvs, seconds: (performance.now() - startedAt) / 1000 };
}

/** Returns the decoder of etcd3, with the options that etcd3 passes to its message loader. */
async function etcd3Decoder(bytes: Buffer): Promise<() => number> {
  const fromEtcd3 = createRequire(createRequire(import.meta.url).resolve('etcd3'));
  const { loadSync } = fromEtcd3('@grpc/proto-loader') as {
    loadSync(file: string, options: object): Record<string, Record<string, unknown>>;
  };
  const loaded = loadSync(fromEtcd3.resolve('../proto/rpc.proto'), {
    keepCase: true,
    longs: String,
    enums: String,
    defaults: true,
    oneofs: true,
  });
  const range = loaded['etcdserverpb.KV']?.['Range'] as { responseDeserialize(bytes: Buffer): { kvs: unknown[] } };
  return () => range.responseDeserialize(bytes).kvs.length;
}

function residentBytes(): number {
  return Number(/VmRSS:\s+(\d+) kB/.exec(readFileSync('/proc/self/status', 'utf8'))?.[1] ?? Number.NaN) * 1024;
}

const task = tasks[what];
if (task === undefined) throw new Error(`unknown task: ${what}`);
process.stdout.write(`${JSON.stringify(await task())}\n`);
process.exit(0);
