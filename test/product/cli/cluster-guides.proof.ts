// Runs the manual's commands for TLS, users, clusters, backups and upkeep as printed. A machine is a loopback address.
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { BlockChecklist, etcdBinary, eventually, freePort, launchEtcd, launchServer, ScratchDir, serverScript } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import {
  type ShellBlock,
  sectionOfUsers,
  sectionsOfRecovery,
  sectionsWithBucket,
  sectionsWithoutSystemd,
  shellBlocks,
} from '../../docs/shell-blocks.ts';
import { shell } from './conclave.ts';
import { isAlive } from './processes.ts';

/** Stand in for a person, who types a password, answers yes, and starts each server in a terminal of its own. */
const person = `
conclave() {
  command conclave "$@" --timeout 60s <<< secret || { code=$?; [ $code = 7 ] || return $code; conclave "$@" --yes; }
}
conclave-server() {
  case $1 in
    verify | restore) node "${serverScript()}" "$@" ;;
    *) node "${serverScript()}" "$@" >> log 2>&1 & echo $! >> pids ;;
  esac
}`;

/** Returns the name under which a test here asks for a block, or undefined if another file runs it. */
function subjectOf({ topic, section }: ShellBlock): string | undefined {
  if (topic === 'manual-setup') return sectionsWithoutSystemd[section];
  if (topic === 'access') return section === sectionOfUsers ? 'users' : undefined;
  return [...sectionsOfRecovery, ...sectionsWithBucket].includes(section) ? undefined : topic;
}

/** Returns the blocks about a subject, and a way to run them. The test fails if it leaves a block out. */
async function guide(name: string, env: Record<string, string> = {}) {
  const dir = new ScratchDir(name);
  const ports: Record<string, number> = { 2379: await freePort(), 2380: await freePort() };
  const blocks = new BlockChecklist(shellBlocks.filter((block) => subjectOf(block) === name));
  const read = (file: string): string => (existsSync(join(dir.path, file)) ? readFileSync(join(dir.path, file), 'utf8') : '');
  const localized = (text: string): string =>
    text
      .replaceAll('10.0.0.', '127.0.1.')
      .replaceAll(/:(2379|2380)\b/g, (_, port: string) => `:${ports[port]}`)
      .replaceAll('/var/lib/', `${dir.path}/`);
  const stopServers = async (): Promise<void> => {
    const pids = (read('pids').match(/\d+/g) ?? []).map(Number).filter(isAlive);
    for (const pid of pids) process.kill(pid, 'SIGKILL');
    await eventually('the servers have ended', () => !pids.some(isAlive));
  };
  onTestFinished(async ({ task }) => {
    await stopServers();
    dir[Symbol.dispose]();
    if (task.result?.state !== 'fail') expect(blocks.unused).toEqual([]);
  });
  return {
    localized,
    read,
    stopServers,
    block: (text: string) => blocks.containing(text),
    async run(lines: string): Promise<string> {
      const { code, stdout, stderr } = await shell(`${person}\n${localized(lines)}`, {
        cwd: dir.path,
        env: { CONCLAVE_PASSWORD: 'secret', ...env },
      });
      expect(code, `${lines}\n${stdout}${stderr}${read('log')}`).toBe(0);
      return stdout;
    },
    untilServing: (count: number) =>
      eventually('the servers are ready', () => read('log').split('ready to serve client requests').length > count),
  };
}

/** Flags for a server that would otherwise take the default ports. */
const ownPorts =
  '--listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380';

test('the manual setup makes certificates that a member and a client accept', async () => {
  const { block, run, read, untilServing } = await guide('tls');
  await run(`${block('certs authority')}${block('conclave-server')}`);
  await untilServing(1);
  expect(await run(block('conclave status'))).toContain('healthy: 1 member, led by m1');
  const login = '--url https://10.0.0.1:2379 --cacert client-ca.pem --cert root.pem --key root.key';
  expect(await run(`${block('members update').trim()} ${login}`)).toContain('m1 is now reached at https://');
  expect(read('log')).not.toMatch(/ignoring|have no TLS|CONCLAVE_CERT|rejected connection/);
});

test('the access guide turns authentication on, and changes users and roles', async () => {
  const { block, run, localized, untilServing } = await guide('users');
  await run(`${block('--auth-token').trim()} ${ownPorts} --bcrypt-cost 4`);
  await untilServing(1);
  const at = (lines: string): Promise<string> => run(`export CONCLAVE_URL=10.0.0.1:2379\n${lines}`);
  await at(block('auth enable'));
  await using cart = await connect(localized('10.0.0.1:2379'), {
    credentials: { username: 'cart', password: 'secret' },
    deadlineMs: 60_000,
  });
  await cart.put('shop/carts/7', '[]');
  await expect(cart.put('other', '')).rejects.toMatchObject({ code: 'permission-denied' });
  await cart.close();
  expect(await at(block('users remove'))).toMatch(/shop +readwrite +the prefix "shop\/"/);
  expect(await at(`${block('--without-password')}conclave users --user root`)).toMatch(/ROLES\nbilling +-\nroot +root\n$/);
});

test('the manual setup starts three members from flags, and replaces one', async () => {
  const { block, run, localized, untilServing } = await guide('clusters');
  const start = block('--name m1');
  for (const n of [1, 2, 3]) await run(start.replace(/^.*--(?:name|listen).*$/gm, (line) => line.replaceAll(/(m|\.)1\b(?!\.)/g, `$1${n}`)));
  await untilServing(3);
  const adding = block('members add');
  const printed = (await run(adding)).trim().split(/ (?=--)/);
  expect(printed).toHaveLength(4);
  for (const flag of printed) expect(localized(block('--name m4')).replaceAll(/\\\n */g, '')).toContain(flag);
  const output = await run(`${adding.split('\n')[0]}\n${block('--name m4')}${block('members promote')}`);
  expect(output).toMatch(/healthy: 3 members.*\n\n.*\nm2 .*\nm3 .*\nm4 +(follower|leader) /);
});

test('the backups guide saves, verifies and restores', async () => {
  const { block, run, localized, untilServing, stopServers } = await guide('backups');
  await run(`conclave-server --data-dir /var/lib/old ${ownPorts}`);
  await untilServing(1);
  await run('conclave put greeting hello --url 10.0.0.1:2379');
  expect(await run(`${block('conclave backup')}${block('verify')}`)).toMatch(/verified up to revision 2\.\n\w+, 2, /);
  await stopServers();
  const setup = new BlockChecklist(shellBlocks.filter(({ topic }) => topic === 'manual-setup'));
  await run(`mkdir /var/lib/conclave\nBUMP=1000000000\n${setup.below('Configure')}${setup.containing('restore backup.db')}`);
  await run(`rm -r /var/lib/conclave/data\nmv /var/lib/old /var/lib/conclave/old\n${block('restore /var/lib/conclave/old')}`);
  await run(`conclave-server --name m1 --data-dir /var/lib/conclave/data ${ownPorts}`);
  await using client = await connect(localized('10.0.0.1:2379'), { deadlineMs: 60_000 });
  expect((await client.get('greeting'))?.value).toBe('hello');
  const fromEtcd = block('member/snap/db');
  if (etcdBinary('3.5', 'etcd') === undefined) return;
  await using etcd = await launchEtcd({ version: '3.5' });
  await etcd.stop();
  await run(`ln -s '${etcd.dataDir}' /var/lib/etcd\n${fromEtcd}test -d data/member`);
});

test('the upkeep guide examines, compacts, defragments and disarms', async () => {
  await using server = await launchServer();
  const { block, run } = await guide('upkeep', { CONCLAVE_URL: server.address });
  await using client = await connect(server.address, { deadlineMs: 60_000 });
  await Promise.all(Array.from({ length: 1_500 }, () => client.put('counter', '')));
  expect(await run(block('conclave doctor'))).toContain('All is well.');
  expect(await run(block('conclave compact'))).toContain('begins at revision 501');
  expect(await run(block('conclave defrag'))).toMatch(/AFTER\ndefault /);
  expect(await run(block('alarms disarm'))).toContain('No alarm is raised.');
});
