/** Measures a store that holds 100,000 expiring keys. Their load comes from our SDK, which gives each key a lease. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { type Client, connect, isConclaveError } from '@conclave/sdk';
import { median } from '../figures.ts';
import type { Store } from './store.ts';

const keysPerSecond = 500;
/** A store that cannot keep the pace gets fewer keys, which shows in the number of leases. */
const pendingMax = 256;
const lockTtlSeconds = 10;
/** A store that falls behind in ending leases never catches up under this load, so a later lock counts as never free. */
const lateSecondsMax = 30;
const rounds = 3;

/** @param ttlSeconds - time of each key, and of the warm-up that fills the store */
export async function expiringKeys(store: Store, ttlSeconds: number): Promise<Record<string, number>> {
  await using client = await connect({ endpoints: store.endpoints, deadlineMs: 60_000 });
  const idleDoctorSeconds = await medianOf(() => doctorSeconds(store));
  const stop = new AbortController();
  const writing = write(client, ttlSeconds, stop.signal);
  try {
    await sleep(1_000 * ttlSeconds);
    const startedAt = performance.now();
    const [lateSeconds, { cpuUs }] = await store.costOf(() => medianOf(() => lockLateSeconds(client)));
    const figures = {
      'live leases': (await client.lease.list()).length,
      'CPU of all members, % of a core': cpuUs / 10 / (performance.now() - startedAt),
      'anonymous memory of all members, MB': store.memoryBytes / 1e6,
      "a dead holder's lock is free after its TTL, s": lateSeconds,
      'doctor before the load, s': idleDoctorSeconds,
      'doctor, s': await medianOf(() => doctorSeconds(store)),
    };
    stop.abort();
    return { ...figures, 'failed writes': await writing };
  } finally {
    stop.abort();
    await writing;
    // The remaining keys would expire during the turn of the next subject.
    await store.stop('SIGTERM');
  }
}

/** Returns the number of writes that have failed. */
async function write(client: Client, ttlSeconds: number, signal: AbortSignal): Promise<number> {
  const startedAt = performance.now();
  const pending = new Set<Promise<unknown>>();
  let failed = 0;
  for (let sent = 0; !signal.aborted; await sleep(10)) {
    while (pending.size < pendingMax && sent < ((performance.now() - startedAt) * keysPerSecond) / 1_000) {
      const written: Promise<unknown> = client
        .put(`cooldowns/${sent++}`, '', { ttlSeconds })
        .catch((error: unknown) => {
          if (failed++ === 0) console.error(error);
        })
        .finally(() => pending.delete(written));
      pending.add(written);
    }
  }
  await Promise.all(pending);
  return failed;
}

/** A lease that nobody renews stands for a holder that has died. */
async function lockLateSeconds(client: Client): Promise<number> {
  const endsAt = performance.now() + 1_000 * lockTtlSeconds;
  const lease = await client.lease.grant({ ttlSeconds: lockTtlSeconds, keepAlive: false });
  await client.put(`report/${lease.id.toString(16)}`, '', { lease });
  const options = { ttlSeconds: 120, timeoutMs: 1_000 * (lockTtlSeconds + lateSecondsMax) };
  return await lock(client, 'report', options, () => (performance.now() - endsAt) / 1_000).catch((error: unknown) => {
    if (isConclaveError(error, 'lock-timeout')) return Number.POSITIVE_INFINITY;
    throw error;
  });
}

async function doctorSeconds({ subject, endpoints }: Store): Promise<number> {
  const startedAt = performance.now();
  const doctor = spawn(process.execPath, [subject.cli, 'doctor', '--json', '--endpoints', endpoints.join()], { stdio: 'pipe' });
  let output = '';
  doctor.stdout.on('data', (chunk) => (output += chunk));
  doctor.stderr.pipe(process.stderr);
  await once(doctor, 'close');
  const { checks } = JSON.parse(output || '{}') as { checks?: readonly { readonly state: string; readonly isTimedOut?: true }[] };
  if (checks?.every(({ state, isTimedOut }) => state !== 'skipped' && !isTimedOut)) return (performance.now() - startedAt) / 1_000;
  console.error(`The doctor has skipped checks of ${subject.name}, as it does during an election. This round does not count.`);
  return Number.NaN;
}

async function medianOf(measure: () => Promise<number>): Promise<number> {
  const figures: number[] = [];
  while (figures.length < rounds && !figures.includes(Number.POSITIVE_INFINITY)) figures.push(await measure());
  return median(figures.filter((figure) => !Number.isNaN(figure)));
}
