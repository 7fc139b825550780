// Runs the commands of docs/reference/manual-setup.md as printed. A machine is a folder and a loopback address. Shell functions stand
// in for the commands that need root or a running systemd.
import { execFile, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { connect } from '@conclave/sdk';
import { BlockChecklist, freePort, proofSize, readBlocks, ScratchDir } from '@conclave/testkit';
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { sectionsWithoutSystemd } from '../shell-blocks.ts';

const blocks = readBlocks('docs/reference/manual-setup.md', ['sh']);
const guide = new BlockChecklist(blocks);
const unit = readFileSync('deploy/conclave.service', 'utf8');
const home = new ScratchDir('operations');
const members = ['m1', 'm2', 'm3'];
const ports = new Map([
  ['2379', await freePort()],
  ['2380', await freePort()],
  ['2381', await freePort()],
]);
const isWhole = proofSize(0, 1) === 1;
const patiently = { timeout: 60_000, interval: 500 };

const standIns = `
conclave() {
  # Answers the command's question with yes. Exit code 7 means that it has asked.
  "${home.path}/operator/node_modules/.bin/conclave" "$@" --timeout 60s || { code=$?; [ $code = 7 ] || return $code; conclave "$@" --yes; }
}
useradd() { :; }
chown() { test -e "\${!#}"; }
systemctl() {
  if [ "$1" = stop ]; then
    kill "$(cat /etc/systemd/pid)"
    # The server holds this lock until it has ended.
    flock /etc/systemd/lock rm /etc/systemd/pid
  else
    flock --no-fork /etc/systemd/lock ${/^ExecStart=(.*)/m.exec(unit)?.[1]} >> /etc/systemd/journal 2>&1 &
    echo $! > /etc/systemd/pid
  fi
}`;

/** Moves paths into the machine's folder, and addresses to free ports on loopback. */
function localized(machine: string, text: string): string {
  return text
    .replaceAll(/\/(etc\/(conclave|systemd)|var\/lib\/conclave|opt\/conclave)/g, join(home.path, machine, '$1'))
    .replaceAll('10.0.0.', '127.0.1.')
    .replaceAll('0.0.0.0', '127.0.0.1')
    .replaceAll(/:(2379|2380|2381)\b/g, (_, port: string) => `:${ports.get(port)}`);
}

/** Runs commands and returns their output. All machines have one working directory, which replaces the copying of files. */
async function shell(machine: string, commands: string): Promise<string> {
  const PATH = [dirname(process.execPath), process.env['PATH']].join(':');
  const env = { ...process.env, PATH, ETCD_BIN_DIR: '', npm_config_prefer_offline: 'true', npm_config_audit: 'false' };
  const script = localized(machine, `${standIns}\n${commands}`);
  const { stdout } = await promisify(execFile)('bash', ['-ec', script], { cwd: home.path, env, timeout: 300_000 });
  return stdout.trim();
}

const onMember = (name: string, commands: string) =>
  shell(name, `${guide.below('Configure').replace('NAME=m1 IP=10.0.0.1', `NAME=${name} IP=10.0.0.${name.slice(1)}`)}\n${commands}`);
const asOperator = (commands: string) => shell('operator', `${guide.below('Check')}\n${commands}`);
// The doctor also reports a member that is just catching up.
const check = () => vi.waitFor(() => asOperator(guide.below('Check', 1)), patiently);

async function onEachMember(commands: string): Promise<void> {
  for (const name of members) await onMember(name, commands);
}

async function expectOnEachMember(key: string, value: string): Promise<void> {
  await check();
  for (const n of [1, 2, 3]) {
    expect(await asOperator(`conclave get ${key} --url "etcd://10.0.0.${n}:2379?\${CONCLAVE_URL#*\\?}"`)).toBe(value);
  }
}

beforeAll(async () => {
  for (const name of members)
    for (const dir of ['etc/systemd/system', 'var/lib']) mkdirSync(join(home.path, name, dir), { recursive: true });
  await promisify(execFile)('npm', ['pack', '--silent', '--pack-destination', home.path]);
}, 300_000);

afterAll(async () => {
  const running = members.filter((name) => existsSync(localized(name, '/etc/systemd/pid')));
  await Promise.allSettled(running.map((name) => shell(name, 'systemctl stop')));
  home[Symbol.dispose]();
});

test('installs and starts three members with TLS', async () => {
  await onMember('m1', guide.below('Install'));
  // The other machines share this installation, which saves most of the time.
  for (const name of ['m2', 'm3']) symlinkSync('../m1/opt', join(home.path, name, 'opt'));
  symlinkSync('m1/opt/conclave', join(home.path, 'operator'));
  await shell('operator', guide.below('Make certificates'));
  await onEachMember(guide.below('Configure', 1));
  await check();
  await asOperator('conclave put cart/items 3');
  await expectOnEachMember('cart/items', '3');
  expect(await (await fetch(localized('m1', 'http://10.0.0.1:2381/metrics'))).text()).toContain('etcd_server_has_leader 1');
  expect(await shell('m1', 'cat /etc/systemd/journal')).not.toContain('no effect');
});

test.runIf(spawnSync('systemd-analyze', ['--version']).status === 0)('has a unit that systemd accepts', async () => {
  const output = await shell('m1', `cat > conclave.service <<'EOF'\n${unit}EOF\nsystemd-analyze verify ./conclave.service 2>&1`);
  expect(output).not.toContain('conclave.service');
});

const asCart = (command: string) => asOperator(`conclave ${command} --cert cart.pem --key cart.key`);

test('confines a service to its keys', async () => {
  expect(await asOperator('conclave put other 1 >&2; conclave get other --cert app.pem --key app.key')).toBe('1');
  await asOperator(guide.below('Secure'));
  expect(await asCart('get cart/items')).toBe('3');
  await expect(asCart('get other')).rejects.toThrow('permission denied');
});

test.runIf(isWhole)('replaces a member that lost its disk', async () => {
  await onMember('m3', 'systemctl stop; rm -r /var/lib/conclave');
  await expect(asOperator('conclave doctor')).rejects.toMatchObject({ code: 11, stdout: expect.stringContaining('m3 is down') });
  await asOperator(guide.below('Replace a member'));
  await onMember('m3', `STATE=existing\n${guide.below('Configure', 1)}`);
  await asOperator(guide.below('Replace a member', 1));
  await expectOnEachMember('cart/items', '3');
});

// Installs the same release again. test/release/upgrade starts from an earlier one.
test.runIf(isWhole)('upgrades one member at a time', async () => {
  // npm fails to install into a folder that it reaches through a link.
  for (const name of ['m2', 'm3']) await shell(name, `rm ${name}/opt && cp -a m1/opt ${name}/opt`);
  for (const name of members) {
    await onMember(name, guide.below('Upgrade'));
    await check();
  }
  await expectOnEachMember('cart/items', '3');
});

test.runIf(isWhole)('restores keys and users from a backup, with a new cluster id and higher revisions', async () => {
  const header = async () => JSON.parse(await asOperator('conclave status --json')) as { clusterId: string; revision: string };
  await asOperator(`${guide.below('Back up')}\nconclave put cart/items 4`);
  const before = await header();
  await onEachMember(guide.below('Restore'));
  await onEachMember(`BUMP=1000000000\n${[1, 2, 3].map((index) => guide.below('Restore', index)).join('')}`);
  await expectOnEachMember('cart/items', '3');
  await expect(asCart('get other')).rejects.toThrow('permission denied');
  const after = await header();
  expect(after.clusterId).not.toBe(before.clusterId);
  expect(Number(after.revision)).toBeGreaterThan(1_000_000_000);
});

test('serves clients after the steps of the container file', async () => {
  const file = readFileSync('deploy/Containerfile', 'utf8');
  const lines = (instruction: string) => [...file.matchAll(new RegExp(`^${instruction} (.*)`, 'gm'))].map(([, rest]) => rest).join('\n');
  await shell('image', `install -D ${lines('COPY')}\n${lines('RUN')}`);
  const entry = (JSON.parse(lines('ENTRYPOINT')) as string[]).join(' ');
  const flags = guide.below('In a container').split('\\\n')[1];
  const command = `${lines('ENV').replaceAll('\n', ' ')} exec ${entry} --listen-peer-urls http://127.0.0.1:0 ${flags}`;
  const server = spawn('bash', ['-c', localized('image', command)], { cwd: home.path, stdio: 'ignore' });
  const ended = once(server, 'exit');
  onTestFinished(async () => {
    server.kill();
    await ended;
  });
  await using client = await vi.waitFor(() => connect(localized('image', '127.0.0.1:2379')), patiently);
  await client.put('greeting', 'hello');
  expect(await shell('image', `ls ${lines('VOLUME')}/*`)).toContain('member');
});

test.runIf(isWhole)('has run every block of the guide', () => {
  const runElsewhere = blocks.filter(({ section }) => section in sectionsWithoutSystemd).map(({ code }) => code);
  expect(guide.unused.filter((code) => !runElsewhere.includes(code))).toEqual([]);
});
