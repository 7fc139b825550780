// `npm run bench -- keys`: compares the server with etcd on random keys, through etcd's Go client, and exits with 1 if a floor is
// missed. Needs Linux, Go, and a machine on which nothing else runs: the disk's counters include all processes.
//
//   --before 00a60365          measures this commit instead of the last release; puts, gets, ranges, lists and locks must keep 0.9 of its rates
//   --etcd PATH                default: $ETCD_BIN_DIR/3.7/etcd if it exists, or else the etcd that build.sh builds
//   --subjects ours,etcd       of ours, before, etcd
//   --scenes large,small       of large (1,000,000 keys), small (10,000), three (three members, 100,000), leases (three members, 1,000),
//                              lists (four prefixes of 100,000, which our SDK reads too; about two minutes with --rounds 3)
//   --rows puts,gets           of puts, paced, compaction, compacting, gets, ranges, space, locks, replace, memory, rest, start, embedded,
//                              expiring (500 keys a second that expire after 200 s; ∞ is a lock that was not free 30 s after its TTL), lists
//   --scale 0.05               multiplies the numbers of keys and puts; the puts then no longer fill whole cycles
//   --rounds 7 --ms 1000       number and length of the short turns: gets, locks, replace. Ranges take 3, warm-ups 4, `paced` 15, `rest` 60
//   --passes 1                 number of the long turns: puts, paced, compaction, compacting, start
//   --node-flags=--cpu-prof    Node's flags for this checkout's server, separated by spaces
//   --dir .cache/bench         folder for the data dirs, on the disk to measure
//   --keep DIR                 keeps a copy of the filled data dirs there, and starts from it if it exists
import { mkdirSync } from 'node:fs';
import { deviceOf } from './device.ts';
import { listRateTitles } from './lists.ts';
import { chosen, positive, refuse, subjectsOf } from './options.ts';
import { measure, type RowName, rowNames } from './rows.ts';
import { Store } from './store.ts';
import { buildGo, cacheDir } from './subjects.ts';
import { type Goal, Table } from './table.ts';

type OptionName = 'before' | 'etcd' | 'subjects' | 'scenes' | 'rows' | 'scale' | 'passes' | 'node-flags' | 'dir' | 'keep';

const text = { type: 'string' } as const;
export const keysOptions: Readonly<Record<OptionName, { readonly type: 'string' }>> = {
  before: text,
  etcd: text,
  subjects: text,
  scenes: text,
  rows: text,
  scale: text,
  passes: text,
  'node-flags': text,
  dir: text,
  keep: text,
};

type Options = Readonly<Partial<Record<OptionName | 'rounds' | 'ms', string>>>;

interface Plan {
  readonly members: number;
  readonly keys: number;
  readonly cycles: number;
  readonly rows: readonly RowName[];
  /** Goals by the title of a figure. */
  readonly goals: Readonly<Record<string, Goal>>;
}

/** Puts in which our server writes all deferred index entries once. */
const cyclePuts = 150_000;
/** A range needs more than 500 keys. */
const keysMin = 1_000;

const keptRate: Goal = { floorOfBefore: 0.9, isMinimum: true };
const keptTime: Goal = { floorOfBefore: 1.1 };

function putGoals(mode: string): Plan['goals'] {
  return {
    [`puts a second${mode}`]: { ...keptRate, floor: 1.1, aim: 1.5 },
    [`CPU µs a put${mode}`]: { floor: 0.65, aim: 0.5 },
    [`disk bytes a put${mode}`]: { floor: 3_000, aim: 1_600, isAbsolute: true },
    [`disk requests a put${mode}`]: { floor: 0.4, aim: 0.15, isAbsolute: true },
  };
}

const plans: Readonly<Record<'large' | 'small' | 'three' | 'leases' | 'lists', Plan>> = {
  large: {
    members: 1,
    keys: 1_000_000,
    cycles: 3,
    rows: rowNames.filter((row) => !['rest', 'embedded', 'expiring', 'lists'].includes(row)),
    goals: {
      ...putGoals(''),
      ...putGoals(', compacting'),
      'p99 of 1,000 paced puts a second, ms': { floor: 1.2, aim: 0.8 },
      'CPU µs a removed version': { floor: 2, aim: 1 },
      'gets a second': { ...keptRate, floor: 2, aim: 3 },
      'ranges of 500 a second': { ...keptRate, floor: 1, aim: 1.3 },
      'locks a second': keptRate,
      'space in use after compaction, MB': { floor: 1.25, aim: 1 },
      'file after defragmentation, MB': { floor: 1.25, aim: 1 },
      'read and replace 2 KB, a second': { floor: 1.2, aim: 1.5, isMinimum: true },
      'peak anonymous memory, MB': { floor: 1 },
      'first answer after SIGKILL, ms': { floor: 1 },
    },
  },
  small: {
    members: 1,
    keys: 10_000,
    cycles: 1,
    rows: ['puts', 'compacting', 'gets', 'ranges', 'locks', 'memory', 'rest', 'embedded'],
    goals: {
      'puts a second': keptRate,
      'puts a second, compacting': keptRate,
      'gets a second': keptRate,
      'ranges of 500 a second': keptRate,
      'locks a second': keptRate,
      'start of an empty embedded server in memory, ms': keptTime,
      'start of an empty embedded server on disk, ms': keptTime,
      'anonymous memory at rest, MB': { aim: 80, isAbsolute: true },
    },
  },
  three: {
    members: 3,
    keys: 100_000,
    cycles: 1,
    rows: ['puts', 'paced', 'ranges', 'replace', 'memory'],
    goals: {
      'puts a second': { floor: 1.2, aim: 1.5, isMinimum: true },
      'p99 of 1,000 paced puts a second, ms': { floor: 1.2, aim: 0.8 },
      'ranges of 500 a second': { floor: 1, aim: 1.3, isMinimum: true },
      'read and replace 2 KB, a second': { floor: 1, aim: 1.5, isMinimum: true },
    },
  },
  leases: { members: 3, keys: keysMin, cycles: 1, rows: ['expiring'], goals: { 'failed writes': { floor: 0, isAbsolute: true } } },
  lists: {
    members: 1,
    keys: 100_000,
    cycles: 1,
    rows: ['lists'],
    goals: Object.fromEntries(listRateTitles.map((title) => [title, { ...keptRate, floor: 1, aim: 2 }])),
  },
};

export async function benchKeys(options: Options): Promise<unknown> {
  const { dir = cacheDir, keep } = options;
  const scale = positive(options, 'scale', 1);
  const turns = {
    rounds: positive(options, 'rounds', 7),
    ms: Math.ceil(positive(options, 'ms', 1_000)),
    passes: positive(options, 'passes', 1),
  };
  const asked = chosen(options, 'rows', rowNames);
  const scenes = chosen(options, 'scenes', ['large', 'small', 'three', 'leases', 'lists'])
    .map((name) => ({ ...plans[name], rows: plans[name].rows.filter((row) => asked.includes(row)) }))
    .filter(({ rows }) => rows.some((row) => row !== 'memory' && row !== 'rest'));
  if (scenes.length === 0)
    refuse(
      'the scenes have none of these rows. The scene large has all but rest, embedded, expiring and lists; memory and rest need another row as their load',
    );
  const subjects = subjectsOf(options);
  const load = buildGo('load');
  mkdirSync(dir, { recursive: true });
  if (deviceOf(dir) === undefined) console.log(`${dir} is on no block device, so the disk's figures are missing. Choose another --dir.`);
  // The stores end their processes and remove their data at the exit.
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
  const table = new Table(
    subjects.map(({ name }) => name),
    options.before !== undefined,
  );
  for (const { members, cycles, rows, goals, ...plan } of scenes) {
    const keys = Math.max(keysMin, Math.round(plan.keys * scale));
    const label = `${members > 1 ? `${members} members, ` : ''}${keys.toLocaleString('en-US')} keys`;
    const record = ({ subject }: Store, figures: Readonly<Record<string, number>>): void => {
      for (const [title, value] of Object.entries(figures)) {
        table.add(subject.name, `${label}: ${title}`, { value, goal: goals[title] });
        console.error(`${process.uptime().toFixed(0).padStart(4)} s  ${subject.name}, ${label}: ${title}: ${value.toFixed(2)}`);
      }
    };
    const stores: Store[] = [];
    for (const subject of subjects) stores.push(await Store.open(subject, { members, keys, load, dir, keep }));
    await measure({
      stores,
      keys,
      rows,
      cycles,
      cyclePuts: Math.ceil(cyclePuts * scale),
      ttlSeconds: Math.ceil(200 * scale),
      ...turns,
      record,
    });
    for (const store of stores) await store[Symbol.asyncDispose]();
  }
  console.log(`\n${table.toString()}`);
  if (scale < 1) console.log(`\nAt --scale ${scale} the puts fill no whole cycles. The floors are meant for the full size.`);
  if (table.hasMissedFloor) process.exitCode = 1;
  return table.rows;
}
