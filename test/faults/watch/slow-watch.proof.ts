import { connect } from '@conclave/sdk';
import { proofSize, testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { followSlowly, writeEvents } from './slow-watch.ts';

const count = proofSize(500_000, 1_000_000);
const growthMax = 64 * 1024 * 1024;

const servers = testTargets().filter(({ skip, name }) => skip === undefined && name !== 'etcd 3.4');

// The client's memory does not depend on the server, so the sample runs only on conclave-server, which is faster.
test.each(servers.slice(0, proofSize(1, servers.length)))(
  `a slow loop over ${count} events from $name loses none and takes at most 64 MB`,
  async ({ start, name }) => {
    await using server = await start();
    await using client = await connect({ endpoints: server.address });
    const first = await writeEvents(client, count);
    const report = await followSlowly(server.address, { first, count, overflow: 'pause' });
    console.log(
      `${name}: ${report.received} events in ${report.seconds.toFixed(0)} s, memory grew by ${(report.growthBytes / 2 ** 20).toFixed(1)} MB`,
    );
    expect(report).toMatchObject({ received: count, disorder: 0 });
    expect(report.growthBytes).toBeLessThanOrEqual(growthMax);
  },
);
