import { setImmediate as nextTurn } from 'node:timers/promises';

/** Number of different inputs. A call gets a position below it. */
export const inputs = 4_096;

/** Work of one request. A promise is awaited. */
export type Call = (at: number) => unknown;

export interface Row {
  readonly name: string;
  readonly ours: Call;
  /** Peers or a baseline, by name. */
  readonly others: Readonly<Record<string, Call>>;
  /** Lowest ratio of the fastest other's time to ours. */
  readonly floor?: number | undefined;
}

export interface Timing {
  readonly rounds: number;
  /** Time of each side in each round. */
  readonly ms: number;
}

/** Nanoseconds per call in each round. */
export interface Timed {
  readonly name: string;
  readonly ours: readonly number[];
  readonly others: Readonly<Record<string, readonly number[]>>;
  readonly floor: number | undefined;
}

/** Keeps the compiler from dropping work whose result is unused. */
const sink: { last?: unknown } = {};

/** Times the sides of a row in turns, after a round that warms them up. */
export async function timeRow({ name, ours, others, floor }: Row, { rounds, ms }: Timing): Promise<Timed> {
  const sides = Object.entries({ ours, ...others }).map(([side, call]) => ({ side, call, times: [] as number[] }));
  for (const { call } of sides) await timeCall(call, 3 * ms);
  for (let round = 0; round < rounds; round++) for (const { call, times } of sides) times.push(await timeCall(call, ms));
  const [own, ...rest] = sides;
  return { name, floor, ours: own!.times, others: Object.fromEntries(rest.map(({ side, times }) => [side, times])) };
}

async function timeCall(call: Call, ms: number): Promise<number> {
  const first = call(0);
  const isAsync = first instanceof Promise;
  await first;
  await nextTurn();
  const startedAt = performance.now();
  let count = 0;
  while (performance.now() - startedAt < ms) {
    // Batches grow, so that reading the clock costs a fast call nothing.
    const end = count + Math.min(inputs, 1 + (count >> 3));
    if (isAsync) for (; count < end; count++) sink.last = await call(count % inputs);
    else repeat(call, count, end);
    count = end;
  }
  return (1e6 * (performance.now() - startedAt)) / count;
}

function repeat(call: Call, from: number, end: number): void {
  for (let at = from; at < end; at++) sink.last = call(at % inputs);
}

export function listOf<T>(length: number, make: (at: number) => T): T[] {
  return Array.from({ length }, (_, at) => make(at));
}
