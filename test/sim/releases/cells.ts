import type { Machine } from '@conclave/testing/simulation';
import type { Deployment, Host } from './deployment.ts';

/** Conditions under which the releases are compared. */
export interface Cell {
  readonly name: string;
  readonly roundTripMs: number;
  /** Round trip of the last process, if it differs. */
  readonly farRoundTripMs?: number;
  /** With `one follower`, the load balancer uses that member until the event, and then the leader. */
  readonly addresses: 'all members' | 'load balancer' | 'one follower';
  readonly members?: number;
  readonly processes: number;
  readonly load: Load;
  readonly jobs: number;
  readonly staleAfterMs?: number;
  /** Time for which the load continues after the event has begun. */
  readonly durationMs: number;
  event(deployment: Deployment, process: { readonly machine: Machine }): unknown;
}

/** Calls a second, of all processes together. They start on time, whether or not earlier ones were answered. */
interface Load {
  readonly locks: number;
  readonly puts: number;
  /** Throughput of each disk. Default: no limit. */
  readonly bytesPerMs?: number;
  /** Length to which keys and names are padded. Default: none. */
  readonly keyLength?: number;
  /** Factor on the calls for the first 10 s of the event. Default: 1. */
  readonly burst?: number;
}

/** Load that fills the disks. Slow disks and long keys keep the runs short. releases.slow.test.ts checks the figures. */
export const fullLoad = { locks: 28, puts: 28, bytesPerMs: 150, keyLength: 600 } as const;
const shareOfDisks = (share: number): Load => ({ ...fullLoad, locks: share * fullLoad.locks, puts: share * fullLoad.puts });
const light: Load = { locks: 4, puts: 4 };
const idle: Load = { locks: 0, puts: 0 };

const loads: Readonly<Record<string, Load>> = {
  'light load': light,
  '70 % load': shareOfDisks(0.7),
  '150 % load': { ...shareOfDisks(0.3), burst: 5 },
};

function pauseDisks({ now }: Deployment, hosts: readonly Host[], ms: number): void {
  for (const host of hosts) host.pausedUntil = now + ms;
}

async function slowDisk(deployment: Deployment, host: Host, ms: number): Promise<void> {
  const { flushMs } = host;
  host.flushMs = 900;
  await deployment.sleep(ms);
  host.flushMs = flushMs;
}

const events = {
  'no event': () => undefined,
  "a follower's disk pauses": (on) => pauseDisks(on, [on.follower], 1_500),
  "the leader's disk pauses": (on) => pauseDisks(on, [on.leader], 1_500),
  'all disks pause': (on) => pauseDisks(on, on.hosts, 4_000),
  "a follower's disk is slow": (on) => slowDisk(on, on.follower, 15_000),
  "the leader's disk is slow": (on) => slowDisk(on, on.leader, 15_000),
  'a follower freezes': (on) => on.freeze(on.follower, 15_000),
  'the leader freezes': (on) => on.freeze(on.leader, 15_000),
  'the leader is killed': (on) => on.leader.restart('by a kill', 10_000),
  'a rolling restart': async (on) => {
    for (const host of on.hosts) {
      await host.restart('gracefully', 2_000);
      await on.sleep(3_000);
    }
  },
  'a client freezes': (on, process) => on.freeze(process, 4_000),
  'all disks pause for 20 s': (on) => pauseDisks(on, on.hosts, 20_000),
} satisfies Record<string, Cell['event']>;

const usual = { roundTripMs: 1, addresses: 'all members', processes: 6, load: light, jobs: 1, durationMs: 30_000 } as const;

/** Three cells for each event, in which each pair of values of two dimensions occurs. */
const pairs = Object.entries(events).flatMap(([eventName, event], row) =>
  Object.entries(loads).map(([loadName, load], column): Cell => {
    const roundTripMs = [1, 30, 150][(row + column) % 3] as number;
    const addresses = (row + column) % 2 === 0 ? 'all members' : 'load balancer';
    // A long pause leaves a backlog, and the run must show whether that ends.
    const durationMs = event === events['all disks pause for 20 s'] ? 60_000 : usual.durationMs;
    return {
      ...usual,
      name: `${eventName}, ${loadName}, ${roundTripMs} ms, ${addresses}`,
      roundTripMs,
      addresses,
      load,
      durationMs,
      event,
    };
  }),
);

/** Setups in which a release has been worse than the one before. */
const fixed: readonly Cell[] = [
  {
    ...usual,
    name: 'a slow disk behind one address',
    addresses: 'one follower',
    processes: 1,
    load: { locks: 0.2, puts: 0.2 },
    jobs: 0,
    durationMs: 130_000,
    event: (on) => slowDisk(on, on.follower, 120_000),
  },
  {
    ...usual,
    name: 'plain writes while one disk pauses',
    processes: 5,
    load: { locks: 0, puts: 50 },
    durationMs: 80_000,
    async event(on) {
      pauseDisks(on, [on.leader], 1_500);
      await on.sleep(70_000);
      pauseDisks(on, [on.follower], 1_500);
    },
  },
  {
    ...usual,
    name: 'a busy fleet after all disks have paused',
    processes: 80,
    load: { locks: 80, puts: 0, bytesPerMs: 100 },
    jobs: 0,
    durationMs: 35_000,
    event: events['all disks pause'],
  },
  {
    ...usual,
    name: 'far holders behind a frozen follower',
    roundTripMs: 150,
    addresses: 'one follower',
    load: idle,
    jobs: 0,
    event: events['a follower freezes'],
  },
  {
    ...usual,
    name: 'a far view with a short staleAfterMs',
    roundTripMs: 150,
    addresses: 'one follower',
    processes: 1,
    load: { locks: 0, puts: 10 },
    jobs: 0,
    staleAfterMs: 1_000,
    event: events['no event'],
  },
  {
    ...usual,
    name: 'jobs with one far process',
    members: 1,
    farRoundTripMs: 450,
    processes: 3,
    load: idle,
    jobs: 3,
    durationMs: 60_000,
    event: events['no event'],
  },
];

export const cells: readonly Cell[] = [...fixed, ...pairs];
