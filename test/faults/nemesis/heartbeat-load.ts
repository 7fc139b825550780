// Load process of the scenario `heartbeats`. Fills the store with a million keys, then repeatedly reads all of them and writes
// the largest allowed values until it receives `stop`. It is a separate process so that it does not delay the process that
// records the heartbeats.
import { KV } from '@conclave/protocol';
import { RawClient } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';

const [keysWanted = '0', ...endpoints] = process.argv.slice(2);
const transport = grpcTransport({ runtime: systemRuntime() });
const clients = endpoints.map((endpoint) => new RawClient(transport(endpoint)));
const encoder = new TextEncoder();
const timeoutMs = 120_000;
const opsPerTxn = 128;
/** Fits into etcd's default limit for requests, with room for the other fields. */
const largestValue = new Uint8Array(1.5 * 1024 * 1024 - 1024).fill(120);

const done = { ranges: 0, keys: 0, writes: 0, refused: 0 };
let isStopping = false;

async function fill(count: number): Promise<void> {
  let next = 0;
  const worker = async (client: RawClient): Promise<void> => {
    while (next < count) {
      const from = next;
      next += opsPerTxn;
      const size = Math.min(opsPerTxn, count - from);
      const success = Array.from({ length: size }, (_, at) => ({
        requestPut: { key: encoder.encode(`million/${String(from + at).padStart(7, '0')}`), value: encoder.encode('x') },
      }));
      const { code, message } = await client.unary(KV.methods.txn, { success }, { timeoutMs });
      if (code !== 0) throw new Error(`filling failed: ${code} ${message}`);
    }
  };
  await Promise.all(clients.flatMap((client) => [worker(client), worker(client)]));
}

/** Returns the client of the next member in turn, because leader and followers serve reads in different ways. */
function memberFor(n: number): RawClient {
  return clients[n % clients.length] as RawClient;
}

async function readAll(): Promise<void> {
  const request = { key: encoder.encode('million/'), rangeEnd: encoder.encode('million0') };
  for (let n = 0; !isStopping; n++) {
    const { response } = await memberFor(n).unary(KV.methods.range, request, { timeoutMs });
    if (response === undefined) {
      done.refused++;
      continue;
    }
    done.ranges++;
    done.keys += response.kvs.length;
  }
}

async function writeLargest(): Promise<void> {
  for (let n = 0; !isStopping; n++) {
    const { code } = await memberFor(n).unary(
      KV.methods.put,
      { key: encoder.encode(`largest/${n % 3}`), value: largestValue },
      { timeoutMs },
    );
    if (code === 0) done.writes++;
    else done.refused++;
  }
}

process.on('message', (message) => {
  if (message === 'stop') isStopping = true;
});
// Ends with the parent process.
process.on('disconnect', () => process.exit());

await fill(Number(keysWanted));
process.send?.('filled');
await Promise.all([readAll(), writeLargest()]);
for (const { connection } of clients) connection.close();
process.send?.(done);
