// Server process that measures the delay of its own timers. Argument: data dir. Sends { address } when it is ready. Responds to
// { measure: true } with the delays since the last request, in milliseconds.
import { existsSync, readFileSync } from 'node:fs';
import { startServer } from '@conclave/server';

const [dataDir = ''] = process.argv.slice(2);
const everyMs = 5;
let late: number[] = [];
let dueAt = performance.now() + everyMs;

const schedule = `/proc/self/task/${process.pid}/schedstat`;
const hasSchedule = existsSync(schedule);
let waitedMs = cpuWaitMs();

/** Milliseconds for which the main thread was ready to run while other processes had the CPU. */
function cpuWaitMs(): number {
  return hasSchedule ? Number(readFileSync(schedule, 'utf8').split(' ')[1]) / 1e6 : 0;
}

/** Counts the lateness that the server causes itself, by its work and by waiting for the disk. */
function sample(): void {
  const now = performance.now();
  const waitedBefore = waitedMs;
  waitedMs = cpuWaitMs();
  late.push(Math.max(0, now - dueAt - (waitedMs - waitedBefore)));
  dueAt = now + everyMs;
  setTimeout(sample, everyMs);
}
setTimeout(sample, everyMs);

export interface Lateness {
  readonly samples: number;
  readonly p50: number;
  readonly p99: number;
  readonly p999: number;
  readonly max: number;
}

process.on('message', () => {
  const sorted = late.sort((a, b) => a - b);
  const at = (share: number): number => sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0;
  const lateness: Lateness = { samples: sorted.length, p50: at(0.5), p99: at(0.99), p999: at(0.999), max: at(1) };
  late = [];
  process.send?.({ lateness });
});

const server = await startServer({ dataDir, listen: '127.0.0.1:0' });
process.on('disconnect', () => {
  void server.close().finally(() => process.exit(0));
});
process.send?.({ address: server.endpoints[0] });
