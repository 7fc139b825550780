// A process of a service whose setting `mode` can harm it. With a third argument, it runs a trial of that value instead.
import { writeSync } from 'node:fs';
import { config } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { z } from 'zod';

const [address, service, tried] = process.argv.slice(2);
const say = (line) => writeSync(1, `${line}\n`);
process.stdin.on('end', () => process.exit()).resume();
setInterval(() => say('alive'), 500);
const client = await connect({ endpoints: address, deadlineMs: 60_000 });

if (tried === undefined) {
  const schema = z.object({ mode: z.string().default('old') });
  const settings = await config(client, service, { schema, report: true, verify: ({ mode }) => mode !== 'unhealthy' });
  settings
    .select(({ mode }) => mode)
    .subscribe((mode) => {
      say(`value ${mode}`);
      if (mode === 'crash') throw new Error('the value has crashed the process');
      if (mode === 'block') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 120_000);
    });
  for await (const { isReported } of settings.status()) if (isReported) break;
  say('ready');
} else {
  const { operations } = await import('@conclave/recipes/operations');
  await operations(client).trials.start(service, { mode: tried }, { stages: ['50%', '100%'], soakMs: 600_000 });
}
