// `npm start`: a tour of Conclave on a cluster of real processes. It checks every result that it prints, and exits with 1 if a
// check fails.
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { performance } from 'node:perf_hooks';
import { observe } from '@conclave/recipes';
import { type Client, connect, isConclaveError, prefix } from '@conclave/sdk';
import type { CandidateMessage } from './candidate.ts';
import { Cluster } from './cluster.ts';
import type { CounterMessage } from './counter.ts';
import type { Member } from './member.ts';
import { changingSettings, type Fleet, findingServices, rollingOut, runningJobs } from './recipes.ts';
import { Timeline, until } from './timeline.ts';
import { TourProcess } from './tour-process.ts';

const keep = process.argv.includes('--keep');
const timeline = new Timeline();
const nextStep = '\nNext, see all of this in the dashboard, with a small shop to play with:\n\n  npx conclave dev --demo\n';

async function counting(cluster: Cluster, client: Client): Promise<void> {
  timeline.chapter('Locks: four processes take turns at adding 1 to a counter, 25 times each');
  const workers = Array.from({ length: 4 }, () => new TourProcess<CounterMessage>('./counter.js', [cluster.endpoints.join(), '25']));
  const messages = await Promise.all(workers.map((worker) => worker.receive((message): message is CounterMessage => 'tokens' in message)));
  const value = (await client.get('tour/counter'))?.value;
  timeline.check(value === '100', `the counter is ${value}: no addition was lost`);
  const tokens = messages.flatMap((message) => message.tokens);
  const rising = messages.every((message) =>
    message.tokens.every((token, at) => at === 0 || BigInt(token) > BigInt(message.tokens[at - 1] ?? 0)),
  );
  timeline.check(
    new Set(tokens).size === 100 && rising,
    'each turn had a new and higher token, by which a database can refuse a late writer',
  );
  const left = await client.list(prefix('tour/counter-lock/'));
  timeline.check(left.count === 0, 'the lock left no keys behind');
}

async function electing(cluster: Cluster, client: Client): Promise<void> {
  timeline.chapter('Elections: three processes want to lead, and the leader is killed');
  const seen: (string | undefined)[] = [];
  const observation = observe(client, 'tour/leader').subscribe((leader) => seen.push(leader?.value));
  const isWaiting = (message: CandidateMessage): message is { is: 'waiting' } => message.is === 'waiting';
  const isLeading = (message: CandidateMessage): message is { is: 'leading'; token: string } => message.is === 'leading';
  const candidates: TourProcess<CandidateMessage>[] = [];
  for (const name of ['ada', 'bob', 'cyd']) {
    const candidate = new TourProcess<CandidateMessage>('./candidate.js', [cluster.endpoints.join(), name]);
    candidates.push(candidate);
    await candidate.receive(isWaiting);
    // Candidates lead in the order in which they queue. The next one starts when this one is in the queue.
    while ((await client.list(prefix('tour/leader/'))).count < candidates.length) await new Promise((resolve) => setImmediate(resolve));
  }
  const [ada, bob, cyd] = candidates as [TourProcess<CandidateMessage>, TourProcess<CandidateMessage>, TourProcess<CandidateMessage>];
  const first = await ada.receive(isLeading);
  timeline.event('ada leads, while bob and cyd wait; then ada gets kill -9');
  const killedAt = performance.now();
  await ada.kill('SIGKILL');
  const second = await bob.receive(isLeading);
  const gapMs = performance.now() - killedAt;
  timeline.check(BigInt(second.token) > BigInt(first.token), `bob takes over ${(gapMs / 1000).toFixed(1)} s later, with a higher token`);
  await until(() => seen.at(-1) === 'bob');
  timeline.check(
    seen.filter((name) => name !== undefined).join() === 'ada,bob',
    `an observer saw these leaders: ${seen.map((name) => name ?? 'none').join(', ')}`,
  );
  await Promise.all([bob.kill('SIGKILL'), cyd.kill('SIGKILL')]);
  observation.unsubscribe();
}

async function subscribing(cluster: Cluster, client: Client): Promise<void> {
  timeline.chapter('The store: its leading member is killed during 300 writes');
  const received: number[] = [];
  const failures: unknown[] = [];
  const { revision } = await client.list('tour/log');
  const subscription = client.watch('tour/log', { startRevision: revision + 1n }).subscribe({
    next: (event) => received.push(Number(event.value)),
    error: (error: unknown) => failures.push(error),
  });
  const leader = await cluster.leader();
  let killedAt = 0;
  let restart = Promise.resolve();
  for (let number = 1; number <= 300; number += 1) {
    if (number === 100) {
      killedAt = performance.now();
      await leader.kill();
      timeline.event(`${leader.name} gets kill -9`);
    }
    await write(client, number);
    if (number === 100) timeline.event(`writes go on ${(performance.now() - killedAt).toFixed(0)} ms later`);
    if (number === 200) restart = rejoin(cluster, leader);
  }
  await restart;
  await until(() => received.at(-1) === 300 || failures.length > 0);
  subscription.unsubscribe();
  const inOrder = received.length === 300 && received.every((number, at) => number === at + 1);
  timeline.check(inOrder && failures.length === 0, `a subscriber received ${received.length} changes, each once and in order`);
}

async function rejoin(cluster: Cluster, member: Member): Promise<void> {
  const { name } = await cluster.leader();
  await member.start();
  timeline.event(`${name} leads now, and ${member.name} has started again`);
}

/** Compares the data that each member holds locally. */
async function comparing(cluster: Cluster): Promise<void> {
  const held = await Promise.all(
    cluster.members.map(async ({ endpoint }) => {
      await using client = await connect({ endpoints: endpoint });
      // The linearizable read returns once the member has applied all acknowledged writes.
      await client.get('tour/log');
      const { kvs } = await client.list(prefix('tour/'), { serializable: true });
      return kvs.map(({ key, value, modRevision }) => `${key}=${value}@${modRevision}`).join('\n');
    }),
  );
  timeline.check(held[0] !== '' && new Set(held).size === 1, 'all three members hold the same keys, values and revisions');
}

/** Writes a number exactly once. If the outcome of a write is unknown, a read settles it. */
async function write(client: Client, number: number): Promise<void> {
  for (;;) {
    try {
      await client.put('tour/log', String(number));
      return;
    } catch (error) {
      // Only the loss of a member is expected.
      if (!isConclaveError(error) || (error.outcome !== 'unknown' && error.code !== 'unavailable')) throw error;
      if (error.outcome === 'not-applied') continue;
      if ((await client.get('tour/log'))?.value === String(number)) return;
    }
  }
}

async function main(): Promise<number> {
  const dir = await mkdtemp(join(tmpdir(), 'conclave-tour-'));
  timeline.chapter('A store of three members starts');
  const cluster = await Cluster.start(dir, keep);
  try {
    timeline.event(`they listen at ${cluster.endpoints.join(', ')}, and ${(await cluster.leader()).name} leads`);
    const open = (): Promise<Client> => connect({ endpoints: cluster.endpoints });
    const client = await open();
    try {
      await counting(cluster, client);
      await electing(cluster, client);
      const fleet: Fleet = await Promise.all([open(), open(), open()]);
      try {
        for (const chapter of [runningJobs, findingServices, changingSettings, rollingOut]) await chapter(timeline, fleet);
      } finally {
        await Promise.all(fleet.map((one) => one.close()));
      }
      await subscribing(cluster, client);
      await comparing(cluster);
    } finally {
      await client.close();
    }
    const code = timeline.summary();
    if (code === 0 && !keep) process.stdout.write(nextStep);
    return code;
  } finally {
    if (keep) {
      cluster.release();
      process.stdout.write(keptCluster(cluster, dir));
    } else {
      await cluster.stop();
      await rm(dir, { recursive: true, force: true, maxRetries: 10 });
    }
  }
}

function keptCluster(cluster: Cluster, dir: string): string {
  const pids = cluster.members.map(({ pid }) => pid);
  const url = cluster.endpoints.join();
  // The commands for Windows are those of PowerShell.
  const isWindows = process.platform === 'win32';
  return `
The cluster keeps running, with its data in ${dir}, until you run: kill ${pids.join(isWindows ? ',' : ' ')}
Any etcd client can connect to it. Next, look at it:

  ${isWindows ? `$env:CONCLAVE_URL = '${url}'` : `export CONCLAVE_URL=${url}`}
  npx conclave status
  npx conclave ui
`;
}

process.exitCode = await main();
// With --keep the servers keep running, and this process exits at once.
if (keep) process.exit();
