// Process that consumes a watch slowly and measures its memory. Arguments: address, first revision, number of events, `overflow`.
// Uses the built packages, like a service.
import { connect, prefix } from '@conclave/sdk';

const [address = '', first = '', count = '', overflow = ''] = process.argv.slice(2);
const total = Number(count);
const startRevision = BigInt(first);
/** Events between two pauses of the loop. */
const stride = 500;
const restMs = 8;
/** Pauses between two measurements of the memory. */
const restsBetween = 5;

const client = await connect({ endpoints: address });
// Loads modules that the SDK imports on first use before the measurement.
for await (const _ of client.watch(prefix('slow/'), { startRevision })) break;

/** Returns the memory in use after a garbage collection. */
function heldBytes() {
  globalThis.gc();
  const { heapUsed, external } = process.memoryUsage();
  return heapUsed + external;
}

const before = heldBytes();
let peak = before;

let received = 0;
let conflated = 0;
let disorder = 0;
let rests = 0;
let last = '';
const startedAt = performance.now();
for await (const event of client.watch(prefix('slow/'), { startRevision, overflow })) {
  received++;
  conflated += event.conflated;
  const place = `${String(event.revision).padStart(12, '0')} ${event.key}`;
  if (place <= last) disorder++;
  last = place;
  if (received + conflated === total) break;
  if (received % stride !== 0) continue;
  await new Promise((resolve) => setTimeout(resolve, restMs));
  if (rests++ % restsBetween === 0) peak = Math.max(peak, heldBytes());
}

process.send({ received, conflated, disorder, growthBytes: peak - before, seconds: (performance.now() - startedAt) / 1000 });
await client.close();
process.disconnect();
