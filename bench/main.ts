// `npm run bench`: compares Conclave with etcd and npm etcd3. Both sides run in turns within one run, because the speed of a
// machine varies more than most differences.
//
//   npm run bench -- [--rounds 5] [--ms 1000] [--only put]             one-member servers with our SDK, then our SDK and npm etcd3
//   npm run bench -- crossings                                         network crossings that recipes wait for, also on etcd; checks the floors
//   npm run bench -- keys [--before COMMIT]                            random keys beside the newest etcd; checks the floors. See keys/main.ts
//   npm run bench -- fleet [--before COMMIT] [--clients 500]           a fleet of SDK clients beside the newest etcd; checks the floors. See fleet/main.ts
//   npm run bench -- connections [--clients 4000]                      light clients that repeat what an SDK client sent. See fleet/main.ts
//   npm run bench -- production [--rounds 5] [--before COMMIT]         recipes on three members with TLS and a role, beside etcd; checks the floors
//   npm run bench -- failover [--rounds 9] [--fault disk] [--jobs 2]   locks and flags beside a sick member, also on etcd; checks the floors
//   npm run bench -- overload [--rounds 3]                             recovery of three members that were starved of CPU, also on etcd; checks the floor
//   npm run bench -- serve [--rounds 3] [--ms 3000] [--keys 100000]    Conclave only: healing of a wiped disk; serve beside conclave-server
//   npm run bench -- sizing [--rate 200] [--retention 60]              Conclave only: memory and disk under hours of locks. See sizing.ts
//   npm run bench -- locks [--rounds 9] [--ms 1000]                    lock() beside its bare calls, npm etcd3 and Redis; checks the floors
//   npm run bench -- locks --before COMMIT                             lock() beside that of an earlier commit
//   npm run bench -- queue [--rounds 5] [--keys 10000,100000]          the queue beside etcd and BullMQ; checks the floor. Then long queues
//   npm run bench -- timers                                            remove and replace in a queue of 10,000 timers, also on etcd
//   npm run bench -- requests [--rows flags] [--rounds 7] [--ms 50]    flags beside three peers, and other costs of a request; checks the floor
//   npm run bench -- dashboard [--ms 60000] [--keys 1000000]           Conclave only: the command's start, and the page on a large store; checks the floors
//
// Further options: [--heartbeat 100] [--election 1000] for `failover`, [--out bench/results/<benchmark>.json].
// Each round gives a ratio, Conclave divided by the other side; the output has the median and the range. Higher is better for rates,
// lower for CPU and times.
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { parseArgs } from 'node:util';
import { etcdBinary, etcdVersion } from '@conclave/testkit';
import { lastRelease } from '../test/release/versions.ts';
import { benchCrossings } from './crossings.ts';
import { benchDashboard } from './dashboard.ts';
import { benchFailover, failoverOptions } from './failover.ts';
import { machine } from './figures.ts';
import { benchConnections, benchFleet, fleetOptions } from './fleet/main.ts';
import { benchKeys, keysOptions } from './keys/main.ts';
import { benchLocks, benchLocksBeside } from './locks.ts';
import { benchOverload } from './overload.ts';
import { benchProduction } from './production.ts';
import { benchQueue, benchQueuePeers, benchTimers } from './queue.ts';
import { benchRequests } from './requests/main.ts';
import { benchServe } from './serve.ts';
import { benchSingle } from './single.ts';
import { benchSizing, sizingOptions } from './sizing.ts';
import { workloadNames } from './workload.ts';

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    rounds: { type: 'string' },
    ms: { type: 'string' },
    only: { type: 'string', default: '' },
    keys: { type: 'string' },
    heartbeat: { type: 'string', default: '100' },
    election: { type: 'string', default: '1000' },
    out: { type: 'string' },
    ...keysOptions,
    ...fleetOptions,
    ...failoverOptions,
    ...sizingOptions,
  },
});
const what = positionals[0] ?? 'single';
const only = options.only.split(',').filter(Boolean);
const unknown = only.find((name) => !workloadNames.some((known) => known === name));
if (unknown !== undefined) {
  console.error(`unknown workload: ${unknown}. Workloads: ${workloadNames.join(', ')}`);
  process.exit(1);
}
const etcd = etcdBinary('3.5', 'etcd') === undefined ? '3.4' : '3.5';
const newestEtcd = etcdBinary('3.7', 'etcd') === undefined ? etcd : '3.7';
const timing = { heartbeatMs: Number(options.heartbeat), electionMs: Number(options.election) };
const compared = {
  rounds: Number(options.rounds ?? 5),
  ms: Number(options.ms ?? 1000),
  only,
  etcd,
} as const;
const benches: Readonly<Record<string, () => Promise<unknown>>> = {
  single: () => benchSingle(compared),
  keys: () => benchKeys(options),
  fleet: () => benchFleet(options),
  connections: () => benchConnections(options),
  queue: async () => ({
    peers: await benchQueuePeers({ rounds: compared.rounds, etcd: newestEtcd }),
    sizes: await benchQueue((options.keys ?? '10000,100000').split(',').filter(Boolean).map(Number)),
  }),
  timers: () => benchTimers(newestEtcd),
  production: () =>
    benchProduction({ rounds: compared.rounds, ms: Number(options.ms ?? 4000), etcd: newestEtcd, before: options.before ?? lastRelease }),
  overload: () => benchOverload(Number(options.rounds ?? 3), newestEtcd),
  failover: () =>
    benchFailover({ ...timing, etcd: newestEtcd, rounds: Number(options.rounds ?? 9), fault: options.fault, jobs: Number(options.jobs) }),
  crossings: () => benchCrossings(newestEtcd),
  serve: () => benchServe({ rounds: Number(options.rounds ?? 3), ms: Number(options.ms ?? 3000), keys: Number(options.keys ?? 100_000) }),
  sizing: () => benchSizing(options),
  locks() {
    const own = { ...compared, etcd: newestEtcd, rounds: Number(options.rounds ?? 9) } as const;
    return options.before === undefined ? benchLocks(own) : benchLocksBeside(options.before, own);
  },
  requests: () => benchRequests({ rounds: Number(options.rounds ?? 7), ms: Number(options.ms ?? 50) }, options.rows),
  dashboard: () => benchDashboard({ ms: Number(options.ms ?? 60_000), keys: Number(options.keys ?? 1_000_000) }),
};
const bench = benches[what];
if (bench === undefined) {
  console.error(`unknown benchmark: ${what}. Benchmarks: ${Object.keys(benches).join(', ')}`);
  process.exit(1);
}
const hasEtcd = etcdBinary(etcd, 'etcd') !== undefined;
if (!hasEtcd && !['keys', 'fleet', 'connections', 'serve', 'sizing', 'requests', 'dashboard'].includes(what)) {
  console.error(
    'This benchmark needs a real etcd: set ETCD_BIN_DIR to a folder that contains 3.5/etcd (on Debian: export ETCD_BIN_DIR=$(.ci/etcd.sh)).',
  );
  process.exit(1);
}
console.log(`${machine}; Conclave / other, median of the rounds; x: ratio, median (lowest–highest round)\n`);
const result = await bench();
const out = options.out ?? `bench/results/${what}.json`;
mkdirSync(dirname(out), { recursive: true });
writeFileSync(
  out,
  `${JSON.stringify({ machine, ...(hasEtcd && !['keys', 'fleet', 'connections', 'requests'].includes(what) && { etcd: etcdVersion(['locks', 'queue', 'timers', 'failover', 'production', 'crossings', 'overload'].includes(what) ? newestEtcd : etcd) }), options, result }, null, 2)}\n`,
);
console.log(`\nwritten to ${out}`);
