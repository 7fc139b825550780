import { type Client, prefix } from '@conclave/sdk';
import { TcpProxy } from '@conclave/testkit';
import { type ClientName, type Comparison, cell, ofBoth, pause } from './compared.ts';
import { startWorker } from './worker-process.ts';

const ttlSeconds = 2;
const registrations = 50;
const candidacies = 10;
/** Several lengths, because a client that retries at fixed intervals may be lucky with one. */
const outagesMs = [5_000, 7_000, 9_000];
const patienceMs = 20_000;

/** Item 8: measures how long registrations and candidacies take to return after an outage longer than their TTLs. */
export async function compareOutage(address: string, direct: Client): Promise<readonly Comparison[]> {
  const back = await ofBoth((name) => away(name, address, direct));
  const show = ({ backMs, missing }: Back) =>
    cell(missing > 0 ? `${missing} missing after ${patienceMs / 1000} s` : `${backMs.toFixed(0)} ms`, missing === 0 && backMs <= 2_000);
  return [
    {
      item: 8,
      measure: `${registrations} registrations and ${candidacies} candidacies of ${ttlSeconds} s, cluster down for ${outagesMs.map((ms) => ms / 1000).join(', ')} s; the longest`,
      bar: 'all back within 2 s',
      ours: show(back.ours),
      etcd3: show(back.etcd3),
    },
  ];
}

interface Back {
  readonly backMs: number;
  readonly missing: number;
}

async function away(name: ClientName, address: string, direct: Client): Promise<Back> {
  await using proxy = await TcpProxy.to(address);
  const present = `outage/${name}/`;
  // In a separate process, because a client that retries without pauses would block this one.
  using _ = startWorker('stand', name, proxy.address, [present, `${registrations}`, `outage-${name}-`, `${candidacies}`, `${ttlSeconds}`]);
  const standing = async (): Promise<number> => {
    const registered = (await direct.list(prefix(present))).count;
    // etcd3 adds the prefix `election/`.
    const candidates = (await direct.list(prefix(`outage-${name}-`))).count + (await direct.list(prefix(`election/outage-${name}-`))).count;
    return registered + candidates;
  };
  const all = registrations + candidacies;
  for (const until = performance.now() + patienceMs; (await standing()) < all; await pause(20))
    if (performance.now() > until) throw new Error(`${name} holds only ${await standing()} of ${all} keys before the outage`);
  const worst = { backMs: 0, missing: 0 };
  for (const outageMs of outagesMs) {
    await proxy.refuse();
    await pause(outageMs);
    if ((await standing()) > 0) throw new Error('the outage was too short: some keys still exist');
    await proxy.accept();
    const backAt = performance.now();
    let count = await standing();
    for (; count < all && performance.now() - backAt < patienceMs; count = await standing()) await pause(20);
    worst.backMs = Math.max(worst.backMs, performance.now() - backAt);
    worst.missing = Math.max(worst.missing, all - count);
  }
  return worst;
}
