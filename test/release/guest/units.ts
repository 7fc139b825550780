/** Runs the units under systemd, by the commands of the guides. The guest is m1. The others run the guide's line, without the unit. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type { Guest } from './guest.ts';
import { guide, step, withPath } from './steps.ts';

const folder = '/var/backups/conclave';
const ready = 'for n in 1 2 3; do curl -fsS -m 30 m$n.internal:2381/readyz; done';
const overview = 'curl -fsS -m 30 m1.internal:2381/serve';
const loseData = 'systemctl stop conclave-serve; rm -r /var/lib/conclave; systemctl start conclave-serve';
const pidOf = (unit: string): string => `$(systemctl show --value -p MainPID ${unit})`;
const conclave = (line: string): string => withPath(`conclave --timeout 60s ${line}`);

export async function runUnits(guest: Guest): Promise<void> {
  await step('the unit forms a cluster, and backs up to a plain folder', () => install(guest));
  const url = await guest.until(withPath(guide('production').below('Connect a service')));
  await guest.until(conclave(`put cart/items 3 --url '${url}'`));
  const untilServing = async (): Promise<void> => {
    await guest.until(ready);
    assert.equal(await guest.until(conclave(`get cart/items --url '${url.replace(/@[^?]+/, '@m1.internal:2379')}'`)), '3');
  };
  await step('the member is in its sandbox', () => checkSandbox(guest, 'conclave-serve'));
  const logIn = await step('the dashboard takes personal logins, in its sandbox', () => installDashboard(guest));

  await step('survives a kill', async () => {
    await guest.run(`kill -9 ${pidOf('conclave-serve')}`);
    await guest.until('test $(systemctl show --value -p NRestarts conclave-serve) = 1');
    await untilServing();
  });
  await step('survives a reboot with a dead file server, and reports the mount', async () => {
    await guest.run(`echo '127.0.0.1:/ ${folder} nfs4 nofail 0 0' >> /etc/fstab; rm ${folder}/*`);
    await guest.reboot();
    await untilServing();
    await guest.until(`${overview} | grep 'is not mounted'`);
    await guest.until(logIn);
    await guest.run('systemctl stop conclave-dashboard');
  });
  await step('heals without the mount, and writes nothing under it', async () => {
    await guest.run(loseData);
    await untilServing();
    await guest.until(`${overview} | grep 'is not mounted'`);
    assert.equal(await guest.run(`ls -A ${folder}`), '');
  });
  await step('backs up to a mount that arrives later', async () => {
    await guest.until(`systemctl start nfs-server; systemctl restart ${folder}`);
    await guest.until('ls /srv/files/*.db');
    await guest.until(`${overview} | grep -zv 'is not mounted'`);
  });
  await step('stops, starts and heals while the mount hangs', async () => {
    const rule = 'INPUT -p tcp --dport 2049 -j DROP';
    await guest.run(`iptables -A ${rule}`);
    await guest.until(`${overview} | grep 'has not answered'`);
    await guest.run(loseData);
    await untilServing();
    await guest.run(`iptables -D ${rule}`);
  });
  await step('founds no cluster while the only backups are not mounted', async () => {
    await guest.until(`systemctl stop conclave-serve neighbour@m{2,3} ${folder}`);
    await guest.run('systemctl stop nfs-server; rm -rf /var/lib/conclave /srv/*.internal/{data,backups}');
    await guest.run('systemctl start conclave-serve neighbour@m{2,3}');
    await guest.until(`${overview} | grep 'cannot tell whether there are backups.*is not mounted'`);
    await guest.until(`curl -sS m2.internal:2381/readyz | grep 'is not mounted'`);
    await guest.until(`systemctl start nfs-server; systemctl restart ${folder}`);
    await guest.until(`${overview} | grep 'show that a cluster existed'`);
  });
  await step('restores from the mount, and keeps the URL', async () => {
    const block = (index: number): string => guide('backups').below('Restore', index).trim();
    await guest.run(withPath(`${block(0)}\n${block(2)} --yes\n${block(4)}`));
    await untilServing();
  });
}

async function install(guest: Guest): Promise<void> {
  const production = guide('production');
  await guest.run(readFileSync('test/release/guest/neighbours.sh', 'utf8'));
  await guest.run(withPath(`scp() { cp "$1" "/srv/\${2%:}"; }\n${production.below('Start')}`));
  await guest.run(`cat > /srv/start.sh <<'END'\n${withPath(`exec ${production.below('Start', 1)}`)}END`);
  await guest.run(`${production.below('systemd')}systemctl enable --now neighbour@m{2,3}`);
  await guest.until(ready);
  await guest.until(`ls ${folder}/*.db`);
}

async function checkSandbox(guest: Guest, unit: string): Promise<void> {
  const status = await guest.run(`cat /proc/${pidOf(unit)}/status`);
  assert.match(status, /^Uid:\s+[1-9]/m);
  assert.match(status, /^CapBnd:\s+0+$/m);
  assert.match(status, /^NoNewPrivs:\s+1$/m);
  await assert.rejects(guest.run(`touch /proc/${pidOf(unit)}/root/var/lib/file`), /Read-only file system/);
}

/** Returns a script with which a person logs in. */
async function installDashboard(guest: Guest): Promise<string> {
  await guest.run(withPath(guide('dashboard').below('With systemd')));
  const url = await guest.run(conclave('access add ada --operator --secret-file cluster.secret'));
  const logIn = (password: string): string =>
    `curl -fsS --json '${JSON.stringify({ name: 'ada', password })}' '127.0.0.1:2390/?route=login'`;
  const asAda = logIn(/ada:(.*)@/.exec(url)![1]!);
  await guest.until(asAda);
  await assert.rejects(guest.run(logIn('wrong')), /error: 401/);
  await checkSandbox(guest, 'conclave-dashboard');
  return asAda;
}
