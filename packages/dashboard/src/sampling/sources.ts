/** Reads the figures that the charts and the metrics share. */

import { type Diagnosis, type Listing, type Operations, withoutSecrets } from '@conclave/recipes/operations';
import { isConclaveError, type Namespace } from '@conclave/sdk';

/** Figures of one subject. NaN stands for one that is not known. */
export type Row<Field extends string = string> = Readonly<Record<Field, number>>;

export interface Figures<Field extends string = string> {
  /** The largest subjects, by {@link labelOf} their names. */
  readonly rows: ReadonlyMap<string, Row<Field>>;
  /** Figures of all subjects together. Undefined if the user may not read them all. */
  readonly total: Row<Field> | undefined;
  /** Number of subjects that have no row, because of {@link rowsMax}. */
  readonly omitted: number;
}

/** Result of a source, with the time at which its read began. */
export interface Reading<Value> {
  readonly at: number;
  readonly value: Value;
}

export interface Store {
  readonly namespace: Namespace;
  readonly ops: Operations;
}

export interface Turn<Value> extends Store {
  readonly at: number;
  readonly signal: AbortSignal;
  /** Undefined at first, and after a gap. */
  readonly previous: Reading<Value> | undefined;
}

type ClusterField =
  | 'isUp'
  | 'members'
  | 'reachable'
  | 'revision'
  | 'requests'
  | 'requestRate'
  | 'writeRate'
  | 'readMs'
  | 'statusMs'
  | 'lag'
  | 'sizeBytes'
  | 'quotaUsedBytes'
  | 'quotaBytes';

type QueueField = 'waiting' | 'delayed' | 'running' | 'dead' | 'added' | 'consumers' | 'oldestMs' | 'addRate' | 'finishRate';
type JobField = 'endedAt' | 'lastMs' | 'succeededAt' | 'succeededMs' | 'failedMs';

export interface Values {
  readonly cluster: Figures<ClusterField>;
  readonly queues: Figures<QueueField>;
  readonly locks: Figures<'held' | 'waiters'>;
  readonly services: Figures<'instances' | 'available'>;
  readonly jobs: Figures<JobField>;
  readonly doctor: Diagnosis;
}

export const sampleMs = 10_000;
export const rowsMax = 200;
const labelCharactersMax = 200;
/** Time after which the latency of a read counts as unknown. */
const probeMs = 2_000;

export const sources: { readonly [Name in keyof Values]: (turn: Turn<Values[Name]>) => Promise<Values[Name]> } = {
  cluster: readCluster,
  queues: readQueues,
  locks: async ({ ops, signal }) => {
    const list = await ops.locks.list({ signal });
    const all = list.locks.map(({ name, holder, waiters }) => [name, { held: Number(holder !== null), waiters: waiters.length }] as const);
    const contended = all.filter(([, { waiters }]) => waiters > 0);
    return figuresOf(list, contended, { total: sumOf(all, ['held', 'waiters']), sizeOf: ({ waiters }) => waiters });
  },
  services: async ({ ops, signal }) => {
    const list = await ops.services.list({ signal });
    const rows = new Map(list.absent?.map(({ name }) => [name, { instances: 0, available: 0 }]));
    for (const { name, instances, available } of list.services) rows.set(name, { instances: instances.length, available });
    const all = [...rows];
    return figuresOf(list, all, { total: sumOf(all, ['instances', 'available']), sizeOf: ({ instances }) => instances });
  },
  jobs: readJobs,
  doctor: ({ ops, signal }) => ops.doctor.check({ signal }),
};

/** Returns a name as it may leave the process: short, in valid UTF-8, and without a password. */
export function labelOf(name: string): string {
  return Buffer.from(withoutSecrets({ name }).name.slice(0, labelCharactersMax)).toString();
}

async function readCluster(turn: Turn<Values['cluster']>): Promise<Values['cluster']> {
  const { members, outage, quotaBytes } = await turn.ops.cluster.status({ signal: turn.signal });
  const highest = (field: 'revision' | 'latencyMs' | 'lag' | 'sizeBytes' | 'quotaUsedBytes'): number =>
    highestOf(members.map((member) => Number(member[field] ?? Number.NaN)));
  const answering = members.filter(({ isReachable }) => isReachable);
  const revision = highest('revision');
  const requests = answering.length === 0 ? Number.NaN : answering.reduce((sum, member) => sum + (member.requests ?? Number.NaN), 0);
  const before = turn.previous?.value.total;
  const total = {
    isUp: Number(outage === null),
    members: members.length || Number.NaN,
    reachable: answering.length,
    revision,
    requests,
    // The rate is unknown if the number of reachable members has changed: a member that returns adds all its earlier calls to the sum.
    requestRate: before?.reachable === answering.length ? rateOf(requests - before.requests, turn) : Number.NaN,
    writeRate: rateOf(revision - (before?.revision ?? Number.NaN), turn),
    readMs: outage === null ? await timeOfRead(turn) : Number.NaN,
    statusMs: highest('latencyMs'),
    lag: highest('lag'),
    sizeBytes: highest('sizeBytes'),
    quotaUsedBytes: highest('quotaUsedBytes'),
    quotaBytes: quotaBytes ?? Number.NaN,
  };
  return { rows: new Map(), total, omitted: 0 };
}

/** Times a linearizable read, for which the leader must hear from a majority. The key need not exist. */
async function timeOfRead({ namespace, signal }: Turn<unknown>): Promise<number> {
  const startedAt = namespace.runtime.monotonic();
  try {
    await namespace.get('conclave/', { deadlineMs: probeMs, signal });
    return namespace.runtime.monotonic() - startedAt;
  } catch (error) {
    if (isConclaveError(error)) return Number.NaN;
    throw error;
  }
}

async function readQueues(turn: Turn<Values['queues']>): Promise<Values['queues']> {
  const list = await turn.ops.queues.list({ signal: turn.signal });
  const previous = turn.previous?.value;
  const sizeOf = (row: Row<'waiting' | 'delayed' | 'running' | 'dead'>): number => row.waiting + row.delayed + row.running + row.dead;
  const withRates = (row: Row<Exclude<QueueField, `${string}Rate`>>, before: Row<QueueField> | undefined): Row<QueueField> => {
    const added = row.added - (before?.added ?? Number.NaN);
    const left = added < 0 || before === undefined ? Number.NaN : added - sizeOf(row) + sizeOf(before);
    return { ...row, addRate: rateOf(added, turn), finishRate: rateOf(left, turn) };
  };
  const all = list.queues.map(({ name, waiting, delayed, running, dead, added, consumers, oldestAt }) => {
    const oldestMs = oldestAt === null ? 0 : Math.max(0, turn.at - Date.parse(oldestAt));
    const row = { waiting, delayed, running, dead, added, consumers: consumers.length, oldestMs };
    return [name, withRates(row, previous?.rows.get(labelOf(name)))] as const;
  });
  const sums = sumOf(all, ['waiting', 'delayed', 'running', 'dead', 'added', 'consumers']);
  return figuresOf<QueueField>(list, all, { total: withRates({ ...sums, oldestMs: Number.NaN }, previous?.total), sizeOf });
}

async function readJobs({ ops, signal, at, previous }: Turn<Values['jobs']>): Promise<Values['jobs']> {
  const list = await ops.jobs.list({ signal });
  const all = list.jobs.map(({ name, runs }) => {
    const ended = runs.flatMap(({ startedAt, endedAt, result }) =>
      endedAt === null
        ? []
        : [{ at: Date.parse(endedAt), ms: Math.max(0, Date.parse(endedAt) - Date.parse(startedAt)), isGood: result === 'succeeded' }],
    );
    const endedAt = highestOf(ended.map((run) => run.at));
    // The times of runs are compared with each other where possible, because they come from the clocks of other machines.
    const seenUpTo = previous?.value.rows.get(labelOf(name))?.endedAt || (previous?.at ?? at - sampleMs);
    const longest = (isGood: boolean): number =>
      highestOf(ended.filter((run) => run.at > seenUpTo && run.isGood === isGood).map(({ ms }) => ms));
    const row: Row<JobField> = {
      endedAt,
      lastMs: ended.find((run) => run.at === endedAt)?.ms ?? Number.NaN,
      succeededAt: highestOf(ended.filter(({ isGood }) => isGood).map((run) => run.at)),
      succeededMs: longest(true),
      failedMs: longest(false),
    };
    return [name, row] as const;
  });
  const highest = (field: JobField): number => highestOf(all.map(([, row]) => row[field]));
  const total = {
    endedAt: highest('endedAt'),
    lastMs: Number.NaN,
    succeededAt: highest('succeededAt'),
    succeededMs: highest('succeededMs'),
    failedMs: highest('failedMs'),
  };
  return figuresOf(list, all, { total, sizeOf: ({ lastMs }) => lastMs || 0 });
}

type Named<Field extends string> = readonly (readonly [name: string, row: Row<Field>])[];

function figuresOf<Field extends string>(
  { problems }: Listing,
  all: Named<Field>,
  { total, sizeOf }: { readonly total: Row<Field>; sizeOf(row: Row<Field>): number },
): Figures<Field> {
  const rows = new Map<string, Row<Field>>();
  for (const [name, row] of all.toSorted(([, one], [, other]) => sizeOf(other) - sizeOf(one)).slice(0, rowsMax))
    rows.getOrInsert(labelOf(name), row);
  return { rows, total: problems.some(({ code }) => code === 'permission-denied') ? undefined : total, omitted: all.length - rows.size };
}

function sumOf<Field extends string>(all: Named<NoInfer<Field>>, fields: readonly Field[]): Row<Field> {
  return Object.fromEntries(fields.map((field) => [field, all.reduce((sum, [, row]) => sum + row[field], 0)])) as Row<Field>;
}

function highestOf(figures: readonly number[]): number {
  return figures.reduce((highest, one) => (one > highest || Number.isNaN(highest) ? one : highest), Number.NaN);
}

/** Returns the growth of a counter per second. It is unknown if the counter has started again. */
function rateOf(growth: number, { at, previous }: Pick<Turn<unknown>, 'at' | 'previous'>): number {
  return previous !== undefined && at > previous.at && growth >= 0 ? (1_000 * growth) / (at - previous.at) : Number.NaN;
}
