import type { Client, Credentials } from '@conclave/sdk';
import { Deployment } from '../releases/deployment.ts';
import * as product from '../releases/product.ts';

/** Number of times that one client plays a scene. The last one stands for all later ones. */
const turns = 3;
/** Virtual time does not wait for the threads that hash passwords at a higher cost. */
const server = { bcryptCost: 4, advertise: ['http://m1:2379'] };

export interface Stage {
  readonly deployment: Deployment;
  /** The client under test. It is new in the first turn. */
  readonly client: Client;
  /** Another process, for rivals and for data that must exist. */
  readonly other: Client;
  /** A name that no earlier turn has used. */
  readonly name: string;
  /** Measures the call. A scene calls it once. */
  readonly count: <T>(call: () => T) => Promise<Awaited<T>>;
}

export type Play = (stage: Stage) => Promise<unknown>;

interface Setup {
  readonly play: Play;
  /** Default: 1. */
  readonly members?: number;
  /** Login of `other`, which reads the length of the log. Default: none. */
  readonly credentials?: Credentials;
  /** A pause counts as more round trips on a faster link. Default: 10. */
  readonly roundTripMs?: number;
  /** Time after the call in which further writes count as its own. The store also rests this long before the call. Default: 500. */
  readonly settleMs?: number;
}

export type Scene = Play | Setup;

/** Cells of the table, such as "1", or "2, then 1" if the first turn differs. */
export interface Cost {
  readonly roundTrips: string;
  readonly writes: string;
}

/** Plays a scene on a store of its own, so that no row depends on another. Only the links take time. */
export async function measure(scene: Scene): Promise<Cost> {
  const { play, members = 1, credentials, roundTripMs = 10, settleMs = 500 }: Setup = typeof scene === 'function' ? { play: scene } : scene;
  const deployment = new Deployment(product, { seed: 1, roundTripMs, members, server });
  const roundTrips: number[] = [];
  const writes: number[] = [];
  await deployment.run(async () => {
    await using client = (await deployment.connect()).client;
    await using other = (await deployment.connect({ credentials })).client;
    // `Deployment.logEntries` would connect for each reading, which takes more CPU than most scenes.
    const logEntries = async (): Promise<number> => Number((await other.maintenance.at('m1').status()).raftIndex);
    const count = async <T>(call: () => T): Promise<Awaited<T>> => {
      await deployment.sleep(settleMs);
      const entries = await logEntries();
      const startedAt = deployment.now;
      const result = await call();
      roundTrips.push((deployment.now - startedAt) / roundTripMs);
      await deployment.sleep(settleMs);
      writes.push((await logEntries()) - entries);
      return result;
    };
    for (let turn = 1; turn <= turns; turn++) await play({ deployment, client, other, name: `name-${turn}`, count });
  });
  if (writes.length !== turns) throw new Error('a scene must call `count` once');
  return { roundTrips: cellOf(roundTrips), writes: cellOf(writes) };
}

function cellOf(figures: readonly number[]): string {
  const later = figures.at(-1);
  const early = figures.slice(0, figures.findLastIndex((figure) => figure !== later) + 1);
  return early.length === 0 ? `${later}` : `${early.join(', ')}, then ${later}`;
}

/** Plays a scene with the subject that `open` returns, and closes it afterwards. */
export function on<Subject extends AsyncDisposable>(open: (stage: Stage) => Subject | Promise<Subject>) {
  return (call: (subject: Subject, stage: Stage) => unknown, prepare?: (subject: Subject, stage: Stage) => unknown): Play =>
    async (stage) => {
      await using subject = await open(stage);
      await prepare?.(subject, stage);
      await stage.count(() => call(subject, stage));
    };
}

/** Measures a call that needs no preparation. */
export function plain(call: (stage: Stage) => unknown): Play {
  return (stage) => stage.count(() => call(stage));
}

/** Measures a call after a preparation that does not count. */
export function after<T>(prepare: (stage: Stage) => Promise<T>, call: (stage: Stage, prepared: T) => unknown): Play {
  return async (stage) => {
    const prepared = await prepare(stage);
    await stage.count(() => call(stage, prepared));
  };
}

/** Measures a call that opens something, and closes that afterwards. */
export function opening(open: (stage: Stage) => Promise<AsyncDisposable | undefined>): Play {
  return async (stage) => {
    await using _opened = await stage.count(() => open(stage));
  };
}
