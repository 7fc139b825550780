import { type ChildProcess, execFileSync } from 'node:child_process';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type EtcdLine, launchCluster, ScratchDir, ServeCluster, writeTlsFiles } from '@conclave/testkit';
import { cpuOf, median, medianRatio } from './figures.ts';
import { judge } from './floors.ts';
import { earlierTree, ourIdleMs } from './keys/subjects.ts';
import { forkLoad, perform } from './peers.ts';
import type { ProductionOrder, ProductionOutcome } from './production-load.ts';
import { enableAuth } from './serve.ts';

interface ProductionOptions {
  readonly rounds: number;
  readonly ms: number;
  readonly etcd: EtcdLine;
  /** Commit whose SDK and server run beside today's. */
  readonly before: string;
}

interface Subject {
  readonly name: string;
  readonly members: readonly { readonly pid: number }[];
  readonly clients: readonly ChildProcess[];
  /** Time without writes after which the members have begun all work that they deferred. */
  readonly idleMs: number;
}

interface Figure {
  readonly perSecond: number;
  readonly clientMicros: number;
  readonly serverMicros: number;
}

/** The first row meets new processes, and no round is left out to warm them up. */
const rows = [
  { title: 'lock(), one caller', work: 'locks', callers: 1, floor: undefined },
  { title: 'lock(), 32 callers', work: 'locks', callers: 32, floor: undefined },
  { title: 'lock(), 32 callers, warm', work: 'locks', callers: 32, floor: 1.3 },
  { title: 'a lock handed between two processes', work: 'turns', callers: 1, floor: 1 },
  { title: 'items of a queue done, 32 at a time', work: 'consume', callers: 32, floor: undefined },
  { title: 'items of a queue done, 32 at a time, warm', work: 'consume', callers: 32, floor: undefined },
] as const;

const root = resolve(import.meta.dirname, '..');
const commandIn = (tree: string): string => join(tree, 'packages/cli/bin/conclave.js');

/** Measures recipes on three members with TLS and a service's narrow role: `conclave serve` beside etcd. Fails below a floor. */
export async function benchProduction({ rounds, ms, etcd: version, before }: ProductionOptions): Promise<object> {
  const earlier = { name: before, tree: earlierTree(before) };
  using dir = new ScratchDir('tls');
  const tls = writeTlsFiles(dir.path);
  // Clients log in with a password, as under serve. etcd's default tokens cost it less than signed ones.
  await using etcd = await launchCluster({ kind: 'etcd', version, tls, flags: ['--client-cert-auth=false', '--trusted-ca-file='] });
  await using ours = new ServeCluster();
  await using old = new ServeCluster();
  const { credentials } = await enableAuth({ endpoints: etcd.endpoints, tls: { ca: tls.caFile } });
  const login = ['--url', etcd.endpoints.join(), '--cacert', tls.caFile, '--user', `${credentials.username}:${credentials.password}`];
  const subjects: readonly Subject[] = [
    await startServe(ours, { name: 'serve', tree: root }),
    { name: `etcd ${version}`, members: etcd.members, idleMs: 0, clients: await startClients(root, login) },
    await startServe(old, earlier),
  ];
  const results: Record<string, object> = {};
  try {
    for (const { title, floor, ...order } of rows) {
      const all = subjects.map((subject) => ({ subject, figures: [] as Figure[] }));
      for (let round = 0; round < rounds; round++)
        for (const { subject, figures } of all) {
          figures.push(await measure(subject, { ...order, ms }));
          await settle(subject);
        }
      console.log(title);
      for (const { subject, figures } of all) print(subject, figures);
      const [own = [], onEtcd = [], onEarlier = []] = all.map(({ figures }) => figures.map(({ perSecond }) => perSecond));
      judge(`serve / etcd ${version}`, own, onEtcd, { floor, ofRelease: medianRatio(own, onEarlier) });
      judge(`serve / ${before}`, own, onEarlier);
      results[title] = Object.fromEntries(all.map(({ subject, figures }) => [subject.name, figures]));
    }
  } finally {
    for (const client of subjects.flatMap(({ clients }) => clients)) client.kill();
  }
  return results;
}

async function startServe(cluster: ServeCluster, { name, tree }: { readonly name: string; readonly tree: string }): Promise<Subject> {
  const members = await cluster.add(3);
  for (const member of members) {
    member.script = commandIn(tree);
    await member.start();
  }
  await cluster.whole();
  return {
    name,
    members,
    idleMs: ourIdleMs,
    clients: await startClients(tree, ['--url', cluster.endpoints.join(), '--secret-file', members[0]!.secretFile]),
  };
}

function startClients(tree: string, login: readonly string[]): Promise<ChildProcess[]> {
  const url = execFileSync(process.execPath, [commandIn(tree), 'access', 'add', 'cart', ...login], { encoding: 'utf8', stdio: 'pipe' });
  return Promise.all([0, 1].map(() => forkLoad('./production-load.ts', [tree, url.trim()])));
}

async function measure({ members, clients: both }: Subject, order: ProductionOrder): Promise<Figure> {
  const clients = order.work === 'turns' ? both : both.slice(0, 1);
  if (order.work === 'consume') await perform(both[1]!, { ...order, work: 'add' });
  const clientBefore = cpuOfAll(clients);
  const serverBefore = cpuOfAll(members);
  const outcomes = await Promise.all(clients.map((client) => perform<ProductionOutcome>(client, order)));
  const count = order.work === 'turns' ? handOversIn(outcomes) : outcomes[0]!.count;
  return {
    perSecond: (1_000 * count) / Math.max(...outcomes.map(({ ms }) => ms)),
    clientMicros: (cpuOfAll(clients) - clientBefore) / count,
    serverMicros: (cpuOfAll(members) - serverBefore) / count,
  };
}

/** Waits for the members' deferred work, which would otherwise take the CPU from the next subject. */
async function settle({ members, idleMs }: Subject): Promise<void> {
  await sleep(idleMs);
  for (let step = 0; step < 40; step++) {
    const before = cpuOfAll(members);
    await sleep(250);
    if (cpuOfAll(members) - before < 75_000) return;
  }
}

function cpuOfAll(processes: readonly { readonly pid?: number | undefined }[]): number {
  return processes.reduce((sum, { pid = 0 }) => sum + (cpuOf(pid) ?? Number.NaN), 0);
}

/** Counts the turns that follow one of the other process. */
function handOversIn(outcomes: readonly ProductionOutcome[]): number {
  const turns = outcomes.flatMap(({ tokens }, holder) => tokens.map((token) => ({ token, holder }))).sort((a, b) => a.token - b.token);
  return turns.filter(({ holder }, at) => at > 0 && holder !== turns[at - 1]?.holder).length;
}

function print({ name }: Subject, figures: readonly Figure[]): void {
  const of = (field: keyof Figure): string => median(figures.map((one) => one[field])).toFixed(0);
  const cpu = `CPU ${of('clientMicros')} µs in the client and ${of('serverMicros')} in the members`;
  console.log(`  ${name.padEnd(10)} ${of('perSecond').padStart(6)} a second (first round ${figures[0]?.perSecond.toFixed(0)}), ${cpu}`);
}
