// `npm run bench -- fleet`: runs a fleet of SDK clients on three members over TLS, and exits with 1 if a floor is missed. Every 20
// clients are a service, with a user, a password and a schedule. The subjects run one after the other. Needs Linux.
//
//   --clients 500 --workers 2     size of the fleet, and number of its processes. More clients need more cores, or the run measures
//                                 their shared event loops. test/sim/fleet/crowd.slow.test.ts restarts 1,000 in virtual time
//   --before 462a7dc6             commit whose servers and SDK also run the phases ticks, rest and setting. Default: the last release
//   --etcd PATH                   default: $ETCD_BIN_DIR/3.7/etcd if it exists, or else the etcd that keys/build.sh builds
//   --subjects ours,etcd          of before, ours, etcd
//   --phases ticks,rest           after the start: of ticks, rest, setting, leader, restart, overload; or none
//   --rounds 5                    repetitions of setting, leader and restart
//   --ms 20000                    length of ticks and rest; a multiple of the 10 s between ticks
//   --limit 90                    seconds after which a phase gives up, and the subject is left; the start gets twice as many
//   --bcrypt-cost 4               cost of the passwords. Default: 10, as on both servers
//   --node-flags='--cpu-prof --cpu-prof-dir=/tmp/profiles'    Node's flags for this checkout's members; a killed one writes no profile
//   --worker-flags=…              the same for the processes of the clients
//
// `npm run bench -- connections` records one real client, and lets 4,000 light ones repeat its messages. It has the same options,
// and the phases rest, setting and leader. By default it measures only ours, with --bcrypt-cost 4 --limit 240.
// 10,000 clients do not come up on two cores that they share with the members.
//
//   --connections 1               connections of each light client, up to 3
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { describeError } from '@conclave/wire';
import { median } from '../figures.ts';
import { keptShare } from '../floors.ts';
import { chosen, positive, subjectsOf } from '../keys/options.ts';
import type { Subject } from '../keys/subjects.ts';
import { type Goal, Table } from '../keys/table.ts';
import { type Counts, clientsPerService } from './orders.ts';
import { type PhaseName, Phases, type PhasesOptions, phaseNames } from './phases.ts';
import { recordClient } from './recording.ts';
import { Store } from './store.ts';
import { Workers } from './workers.ts';

type OptionName = 'clients' | 'workers' | 'phases' | 'connections' | 'limit' | 'bcrypt-cost' | 'worker-flags';

const text = { type: 'string' } as const;
export const fleetOptions: Readonly<Record<OptionName, { readonly type: 'string' }>> = {
  clients: text,
  workers: text,
  phases: text,
  connections: text,
  limit: text,
  'bcrypt-cost': text,
  'worker-flags': text,
};

type Options = Readonly<Partial<Record<string, string>>>;

interface Plan extends Omit<PhasesOptions, 'store' | 'workers' | 'isLight' | 'record'> {
  readonly phases: readonly PhaseName[];
  readonly processes: number;
  readonly bcryptCost: number;
  /** Connections of each light client. Undefined for real clients. */
  readonly connections: number | undefined;
  readonly nodeFlags: readonly string[];
}

const root = resolve(import.meta.dirname, '../..');
const startsAtOnce = 100;
const defaultBcryptCost = 10;
const cheapestBcryptCost = 4;
const none: Goal = { floor: 0, isAbsolute: true };
const cpuWithTicks = "ticks: servers' CPU, % of a core";
const cpuAtRest = "rest: servers' CPU, % of a core";
const floors: Readonly<Record<string, Goal>> = {
  'start: clients not up': none,
  'start: failed starts': none,
  [cpuAtRest]: { floor: 1 },
  'rest: requests of a client in 10 s': { floor: 18, isAbsolute: true },
  'setting: reaches 99 %, ms': { floor: 1 },
  'leader: registrations lost in all rounds': none,
  'restart: registrations lost in all rounds': none,
  'overload: registrations that stay away': none,
};
const lightFloors: Readonly<Record<string, Goal>> = {
  'setting: reaches 99 %, ms': { aim: 1_000, isAbsolute: true },
  'leader: registrations lost in all rounds': none,
  'leader: leases lost in all rounds': none,
};
/** Open files that a process needs besides its connections. */
const spareFiles = 500;

export function benchFleet(options: Options): Promise<unknown> {
  return compare(subjectsOf(options), planOf(options, phaseNames), floors);
}

export function benchConnections(given: Options): Promise<unknown> {
  const options = { subjects: 'ours', clients: '4000', limit: '240', 'bcrypt-cost': String(cheapestBcryptCost), ...given };
  const plan = planOf(options, ['rest', 'setting', 'leader']);
  const connections = Math.min(3, positive(options, 'connections', 1));
  const files = Number(/Max open files\s+(\d+)/.exec(readFileSync('/proc/self/limits', 'utf8'))?.[1] ?? Number.POSITIVE_INFINITY);
  // After kills, one member may hold a connection of every client.
  const clients = Math.min(plan.clients, Math.floor((files - spareFiles) * Math.min(1, plan.processes / connections)));
  if (clients < plan.clients) console.log(`The limit of ${files} open files allows only ${clients} clients.`);
  return compare(subjectsOf(options), { ...plan, clients, connections }, lightFloors);
}

function planOf(options: Options, phases: readonly PhaseName[]): Plan {
  return {
    clients: positive(options, 'clients', 500),
    processes: positive(options, 'workers', 2),
    rounds: positive(options, 'rounds', 5),
    ms: positive(options, 'ms', 20_000),
    limitMs: 1_000 * positive(options, 'limit', 90),
    bcryptCost: positive(options, 'bcrypt-cost', defaultBcryptCost),
    phases: options['phases'] === 'none' ? [] : chosen(options, 'phases', phases),
    nodeFlags: (options['worker-flags'] ?? '').split(' ').filter(Boolean),
    connections: undefined,
  };
}

async function compare(subjects: readonly Subject[], plan: Plan, goals: Readonly<Record<string, Goal>>): Promise<unknown> {
  // Members and workers are killed when this process exits.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1));
  const table = new Table(subjects.map(({ name }) => name));
  const failures: string[] = [];
  for (const subject of subjects) {
    const record: PhasesOptions['record'] = (phase, figures, details = {}) => {
      for (const [name, value] of Object.entries(figures))
        table.add(subject.name, `${phase}: ${name}`, { value, goal: goals[`${phase}: ${name}`] });
      console.log(`${process.uptime().toFixed(0).padStart(4)} s  ${subject.name}, ${phase}: ${listed(figures)}`);
      for (const [name, counts] of Object.entries(details))
        if (Object.keys(counts).length > 0) console.log(`          ${name}: ${listed(counts)}`);
    };
    try {
      await measure(subject, plan, record);
    } catch (error) {
      failures.push(`${subject.name} was not measured to the end: ${describeError(error)}`);
      console.log(failures.at(-1));
      if (subject.name === 'ours') process.exitCode = 1;
    }
  }
  if (plan.connections === undefined) addComparisons(table, subjects);
  console.log(['', table.toString(), ...failures].join('\n'));
  if (table.hasMissedFloor) process.exitCode = 1;
  return { rows: table.rows, failures };
}

async function measure(subject: Subject, plan: Plan, record: PhasesOptions['record']): Promise<void> {
  const { clients, limitMs, connections } = plan;
  const services = Math.ceil(clients / clientsPerService);
  const isLight = connections !== undefined;
  const isEarlier = isEarlierCommit(subject);
  const tree = isEarlier ? resolve(subject.command.at(-1) ?? '', '../../../..') : root;
  await using store = await Store.open(subject, { services, limitMs, bcryptCost: plan.bcryptCost });
  await using workers = await Workers.launch({
    script: isLight ? 'light-worker.ts' : 'sdk-worker.ts',
    tree,
    endpoints: store.endpoints,
    caFile: store.caFile,
    atOnce: startsAtOnce,
    services,
    clients: Array.from({ length: clients }, (_, number) => number),
    processes: plan.processes,
    nodeFlags: plan.nodeFlags,
  });
  if (isLight) workers.send({ kind: 'learn', recording: await recordClient(store, { tree, services }), connections });
  const fleet = new Phases({ ...plan, store, workers, isLight, record });
  await fleet.start(!isLight);
  for (const phase of plan.phases) {
    if (isEarlier && !['ticks', 'rest', 'setting'].includes(phase)) continue;
    // Ticks would blur the count of the requests that a setting causes.
    await fleet.schedule(!isLight && phase !== 'rest' && phase !== 'setting');
    await fleet.run(phase);
  }
}

function isEarlierCommit({ name }: Subject): boolean {
  return name !== 'ours' && !name.startsWith('etcd');
}

/** Adds the floors that the table cannot judge by itself, because they are no ratio of ours to etcd. */
function addComparisons(table: Table, subjects: readonly Subject[]): void {
  const figure = (subject: string, title: string): number => median(table.rows.find((row) => row.title === title)?.rounds[subject] ?? []);
  const judge = (title: string, value: number, floor: number): void =>
    table.add('ours', title, { value, goal: { floor, isAbsolute: true } });
  const etcd = subjects.find(({ name }) => name.startsWith('etcd'))?.name;
  const earlier = subjects.find(isEarlierCommit)?.name;
  if (etcd !== undefined) judge('start: clients of our SDK not up on etcd', figure(etcd, 'start: clients not up'), 0);
  if (earlier === undefined) return;
  for (const title of [cpuWithTicks, cpuAtRest]) {
    const ours = figure('ours', title);
    if (!Number.isNaN(ours)) judge(`${title}, divided by that of ${earlier}`, ours / figure(earlier, title), 1 / keptShare);
  }
}

function listed(counts: Counts): string {
  return Object.entries(counts)
    .map(([name, value]) => `${name} ${Number(value.toFixed(2))}`)
    .join('; ');
}
