// The scenario of changes.proof.ts in which certificates expire. The parent process sets the clock of this one, by messages.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:tls';
import { ProcessFaults, type ServeMachine } from '@conclave/testkit';
import { type Drill, runDrill } from './drill.ts';

const minuteMs = 60_000;
const dayMs = 86_400_000;
/** Milliseconds by which the clocks of the machines differ from that of the clients. */
const skewsMs: Readonly<Record<string, number>> = { m1: 0, m2: 4 * minuteMs, m3: -4 * minuteMs };
const clocks = new Map<string, ProcessFaults>();

function environment(name: string): ProcessFaults['environment'] {
  const clock = new ProcessFaults();
  clock.set([{ on: 'clock', offsetMs: skewsMs[name] ?? 0 }]);
  clocks.set(name, clock);
  return clock.environment;
}

async function setClocks(days: number): Promise<void> {
  process.send?.(days * dayMs);
  await once(process, 'message');
  for (const [name, clock] of clocks) clock.set([{ on: 'clock', offsetMs: days * dayMs + (skewsMs[name] ?? 0) }]);
}

/** Returns the end of the certificate that a machine shows to clients. */
async function expiryOf({ address }: ServeMachine): Promise<number> {
  const [host, port] = address.split(':');
  const socket = connect({ host, port: Number(port), rejectUnauthorized: false });
  await once(socket, 'secureConnect');
  const expiry = Date.parse(socket.getPeerCertificate().valid_to);
  socket.destroy();
  return expiry;
}

/** Restarts a machine, so that the others must show valid certificates on all their ports. */
async function restart(drill: Drill, machine: ServeMachine): Promise<void> {
  await machine.stop();
  await machine.start();
  await drill.recovered();
}

await runDrill('clocks', { environment }, async (drill) => {
  const { machines } = drill.cluster;
  await drill.start(3);
  let days = 0;
  for (const machine of machines) {
    const expiries = await Promise.all(machines.map(expiryOf));
    days += 8;
    await setClocks(days);
    assert(Math.max(...expiries) < Date.now(), 'invalid: the certificates have not expired');
    for (const other of machines) assert((await expiryOf(other)) > Date.now(), `${other.name} has not renewed its certificate`);
    await restart(drill, machine);
  }

  await drill.machine(1).stop();
  await setClocks(days + 200);
  await drill.workload.changes(20);
  await restart(drill, drill.machine(1));
  await drill.judge();

  for (const machine of machines) await machine.stop();
  await setClocks(days + 600);
  for (const machine of machines) await machine.start();
  await drill.cluster.whole();
  await drill.startLoad();
  await drill.judge();
});
process.exit(0);
