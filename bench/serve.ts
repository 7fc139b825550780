import { setTimeout as pause } from 'node:timers/promises';
import { type ConnectOptions, connect } from '@conclave/sdk';
import { eventually, launchCluster, ScratchDir, ServeCluster, type ServeMachine, writeTlsFiles } from '@conclave/testkit';
import { cpuOf, median, spread } from './figures.ts';
import { fill } from './fill.ts';
import { openSdk } from './subjects.ts';
import { perform } from './workload.ts';

export interface ServeOptions {
  readonly rounds: number;
  /** Duration of a round of puts. */
  readonly ms: number;
  readonly keys: number;
}

const idleMs = 15_000;
const inFlight = 64;
const healingAimSeconds = 30;
/** Writers that keep the cluster busy while it heals. */
const writers = 8;

/** Measures the cost of `conclave serve` beside conclave-server, and the time that it takes to heal. */
export async function benchServe(options: ServeOptions): Promise<unknown> {
  return { cost: await cost(options), healingSeconds: await healing(options) };
}

/** Compares clusters of three with TLS and a login: their CPU time while idle, and the puts a second through their leaders. */
async function cost({ rounds, ms }: ServeOptions): Promise<unknown> {
  using dir = new ScratchDir('tls');
  const files = writeTlsFiles(dir.path);
  await using plain = await launchCluster({ kind: 'conclave', tls: files });
  await using served = new ServeCluster();
  await served.start(3);
  const tls = { ca: files.caFile, cert: files.certFile, key: files.keyFile };
  const plainLogin = await enableAuth({ endpoints: (await plain.leader()).endpoint, tls });
  const leader = await served.leader();

  const cpuMs = (processes: readonly { readonly pid: number }[]): number =>
    processes.reduce((sum, { pid }) => sum + (cpuOf(pid) ?? Number.NaN), 0) / processes.length / 1000;
  // Lets the compiler finish the work of the start.
  await pause(idleMs / 3);
  const servedBefore = cpuMs(served.machines);
  const plainBefore = cpuMs(plain.members);
  await pause(idleMs);
  const idlePercent = {
    serve: (100 * (cpuMs(served.machines) - servedBefore)) / idleMs,
    server: (100 * (cpuMs(plain.members) - plainBefore)) / idleMs,
  };
  console.log(
    `idle CPU of a member: serve ${idlePercent.serve.toFixed(1)} %, conclave-server ${idlePercent.server.toFixed(1)} % of a core`,
  );

  await using ofServe = await openSdk({ endpoints: leader.address, ...leader.root });
  await using ofServer = await openSdk(plainLogin);
  const puts = { serve: [] as number[], server: [] as number[] };
  const sides = [
    { subject: ofServe, rates: puts.serve },
    { subject: ofServer, rates: puts.server },
  ];
  for (const { subject } of sides) await perform(subject, { workload: 'put', inFlight, ms });
  for (let round = 0; round < rounds; round++) {
    for (const { subject, rates } of round % 2 === 0 ? sides : sides.toReversed()) {
      const { operations, seconds } = await perform(subject, { workload: 'put', inFlight, ms });
      rates.push(operations / seconds);
    }
  }
  const rates = `serve ${median(puts.serve).toFixed(0)}, conclave-server ${median(puts.server).toFixed(0)}`;
  console.log(`puts a second, ${inFlight} in flight: ${rates}   x${spread(puts.serve, puts.server)}`);
  return { idlePercent, puts };
}

/** Returns the options with the login of root. */
export async function enableAuth(options: ConnectOptions): Promise<ConnectOptions & Pick<ServeMachine['root'], 'credentials'>> {
  const credentials = { username: 'root', password: 'the password of root' };
  await using client = await connect(options);
  await client.users.add('root', { password: credentials.password });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
  return { ...options, credentials };
}

async function healing({ rounds, keys }: ServeOptions): Promise<unknown> {
  await using cluster = new ServeCluster();
  await cluster.start(3);
  const first = await cluster.leader();
  await using client = await connect({ endpoints: cluster.endpoints, ...first.root, log: false });
  await fill(client, 'key/', keys);
  const load = new AbortController();
  const startedAt = performance.now();
  let puts = 0;
  const writing = Array.from({ length: writers }, async (_, writer) => {
    while (!load.signal.aborted) {
      // A put that the wiped member had taken fails.
      await client.put(`load/${writer}`, 'v').then(
        () => puts++,
        () => undefined,
      );
    }
  });
  const seconds = { follower: [] as number[], leader: [] as number[] };
  for (let round = 0; round < rounds; round++) {
    for (const role of ['follower', 'leader'] as const) {
      const leader = await cluster.leader();
      const machine = cluster.machines.find((one) => (one === leader) === (role === 'leader'))!;
      seconds[role].push(await wipeAndHeal(cluster, machine));
    }
  }
  load.abort();
  await Promise.all(writing);
  const rate = `${((1000 * puts) / (performance.now() - startedAt)).toFixed(0)} puts a second`;
  for (const [role, all] of Object.entries(seconds)) {
    const times = all.map((one) => one.toFixed(1)).join(', ');
    console.log(`wiped ${role}, ${keys} keys, ${rate}: three voters after ${times} s (aim ${healingAimSeconds})`);
  }
  return seconds;
}

/** Returns the seconds from the moment at which serve runs on the empty disk until three voters serve clients. */
async function wipeAndHeal(cluster: ServeCluster, machine: ServeMachine): Promise<number> {
  await machine.wipe();
  await machine.start();
  await eventually('serve runs', () => machine.activity());
  const detectedAt = performance.now();
  await machine.until('serving');
  await cluster.whole();
  return (performance.now() - detectedAt) / 1000;
}
