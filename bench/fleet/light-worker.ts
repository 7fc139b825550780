// A process with light clients, which repeat a recording.
import { readFileSync } from 'node:fs';
import { systemRuntime } from '@conclave/wire';
import { http2Transport } from '@conclave/wire/http2-client';
import { type Crowd, LightClient } from './light-client.ts';
import { chooseCurve, inParallel, type Order, type Share } from './orders.ts';

chooseCurve();
const share = JSON.parse(process.argv[2] ?? '') as Share;
const runtime = systemRuntime();
const transport = http2Transport({ runtime, tls: { ca: readFileSync(share.caFile) } });
const report: Crowd['report'] = { ready: 0, runs: 0, failedStarts: {}, warnings: {}, requests: {} };
const arrivals = new Map<number, number[]>();
let crowd: Crowd | undefined;

process.on('disconnect', () => process.exit());
process.on('message', (order: Order) => {
  if (order.kind === 'report') process.send?.({ ...report, arrivals: arrivals.get(order.setting) ?? [] });
  else if (order.kind === 'learn')
    crowd = {
      share,
      transport,
      report,
      onSetting,
      recording: order.recording,
      connections: order.connections,
      now: () => runtime.monotonic(),
    };
  else if (order.kind === 'start') void inParallel(share.clients, share.atOnce, start);
});
process.send?.('loaded');

async function start(number: number): Promise<void> {
  if (crowd === undefined) throw new Error('the light clients have no recording');
  await new LightClient(crowd, number).start();
  report.ready++;
}

function onSetting(value: number): void {
  arrivals.getOrInsert(value, []).push(Date.now());
}
