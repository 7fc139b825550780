// Runs the commands of docs/guides/production.md, serve.md and backups.md as printed.
// A machine is a folder and a loopback address. Shell
// functions stand in for the commands that need root, a network or a running systemd. test/release/deploy covers Compose and Kubernetes.
import { execFile, spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { promisify } from 'node:util';
import { BlockChecklist, blocksOf, freePort, freePorts, launchServer, proofSize, readBlocks, ScratchDir } from '@conclave/testkit';
import { afterAll, beforeAll, beforeEach, expect, test, vi } from 'vitest';
import { sectionsOfRecovery } from '../shell-blocks.ts';

const guide = new BlockChecklist(readBlocks('docs/guides/production.md', ['sh']));
const recovery = readBlocks('docs/guides/backups.md', ['sh']).filter(({ section }) => sectionsOfRecovery.includes(section));
const tasks = new BlockChecklist([...readBlocks('docs/guides/serve.md', ['sh']), ...recovery]);
const unit = readFileSync('deploy/conclave-serve.service', 'utf8');
const home = new ScratchDir('production');
const three = ['m1', 'm2', 'm3'];
const five = [...three, 'm4', 'm5'];
const firstPort = await freePorts(3);
const patiently = { timeout: 180_000, interval: 500 };
const isWhole = proofSize(0, 1) === 1;

// All loopback addresses belong to this machine, so serve cannot tell which is its own.
const standIns = `
background() {
  flock --no-fork /etc/systemd/lock "$@" --advertise $SELF $MEMBER_FLAGS >> /etc/systemd/journal 2>&1 &
  echo $! > /etc/systemd/pid
}
conclave() {
  case "$1 $2" in
    'serve --'*) background conclave "$@" ;;
    # Answers the command's question with yes. Exit code 7 means that it has asked.
    *) command conclave --timeout 60s "$@" || { code=$?; [ $code = 7 ] || return $code; conclave "$@" --yes; } ;;
  esac
}
systemctl() {
  if [ "$1" = stop ]; then
    kill "$(cat /etc/systemd/pid)"
    # Serve holds this lock until it has ended.
    flock /etc/systemd/lock rm /etc/systemd/pid
  else
    test -e "/etc/systemd/system/\${!#}.service"
    background ${/^ExecStart=((?:.*\\\n)*.*)/m.exec(unit)?.[1]}
  fi
}
scp() { host=\${2%%:*}; cp -p "$1" "../m\${host##*.}"; }
install() { words="$*"; command install \${words/-o conclave/}; }
runuser() { "\${@:4}"; }
useradd() { :; }
chown() { test -e "\${!#}"; }`;

/** Moves paths into the machine's folder, and names to free ports on loopback. Until the upgrade, the machines share one installation. */
function localized(machine: string, text: string): string {
  const own = `${home.path}/${machine}/opt`;
  return text
    .replaceAll(/\/(etc\/(conclave|systemd)|var\/(lib|backups))/g, `${home.path}/${machine}/$1`)
    .replaceAll('/opt/conclave', existsSync(own) ? own : `${home.path}/opt`)
    .replaceAll(/m(\d)\.internal(?::(\d+))?/g, (_, n: string, port = '2379') => `127.0.1.${n}:${firstPort + Number(port) - 2379}`);
}

/** Runs commands in the machine's folder, and returns their output. */
async function shell(machine: string, commands: string): Promise<string> {
  const PATH = [dirname(process.execPath), process.env['PATH']].join(':');
  const env = { ...process.env, PATH, npm_config_prefer_offline: 'true', npm_config_audit: 'false' };
  // CONCLAVE_URL stands in for the default, which is port 2379 of the same machine.
  const variables = `SELF=${machine}.internal\nexport CONCLAVE_URL=$SELF\n${guide.below('Install').split('\n')[1]}`;
  const script = localized(machine, `${standIns}\n${variables}\n${commands}`);
  const options = { cwd: `${home.path}/${machine}`, env, timeout: 300_000 };
  const { stdout } = await promisify(execFile)('bash', ['-ec', script], options).catch(({ stdout, stderr }) => {
    throw new Error(`failed on ${machine}: ${commands}\n${stdout}${stderr}`);
  });
  return stdout.trim();
}

const asRoot = (machine: string, commands: string) => shell(machine, `${tasks.below('').split('\n')[0]}\n${commands}`);
const onEach = (machines: readonly string[], commands: string) => Promise.all(machines.map((machine) => asRoot(machine, commands)));
const isRunning = (machine: string) => existsSync(localized(machine, '/etc/systemd/pid'));
const stopAll = () => onEach(five.filter(isRunning), 'systemctl stop');
const get = (machine: string, path: string) => fetch(localized(machine, `http://${machine}.internal:2381${path}`));
const untilReady = (machines: readonly string[]) =>
  Promise.all(machines.map((machine) => vi.waitFor(async () => expect((await get(machine, '/readyz')).status).toBe(200), patiently)));
const untilSays = (machine: string, text: string) =>
  vi.waitFor(async () => expect(await (await get(machine, '/readyz')).text()).toContain(text), patiently);
const withUrl = (url: string, command: string) => shell('m1', `CONCLAVE_URL='${url}'\nconclave ${command}`);
/** Copies the secret of m1 to the folder that follows. The star keeps `localized` from moving the path. */
const fetchSecret = 'cp ../m1/etc/*/cluster.secret';

/** Runs the guide's service, on a machine without the secret. */
async function expectLock(url: string): Promise<void> {
  const line = guide.below('Connect a service', 1).replace('etcd://cart:…', url);
  // The service has the default of 5 s to connect, which a busy machine can exceed.
  await vi.waitFor(async () => expect(await shell('service', line)).toBe('cart holds the lock'), patiently);
}

beforeAll(async () => {
  for (const machine of five) {
    for (const dir of ['etc/systemd/system', 'var/backups']) mkdirSync(`${home.path}/${machine}/${dir}`, { recursive: true });
  }
  mkdirSync(`${home.path}/service`);
  symlinkSync('../opt/node_modules', `${home.path}/service/node_modules`);
  writeFileSync(`${home.path}/service/cart.mjs`, blocksOf('docs/guides/production.md').join(''));
  await promisify(execFile)('npm', ['pack', '--silent', '--pack-destination', `${home.path}/m1`]);
  await shell('m1', guide.below('Install'));
}, 600_000);

beforeEach(({ onTestFailed }) =>
  onTestFailed(() => {
    for (const machine of five.filter(isRunning))
      console.log(readFileSync(localized(machine, '/etc/systemd/journal'), 'utf8').slice(-3_000));
  }),
);

afterAll(async () => {
  await Promise.allSettled(five.filter(isRunning).map((machine) => shell(machine, 'systemctl stop')));
  home[Symbol.dispose]();
});

test('leads from three empty machines to a service that holds a lock, in five commands', async () => {
  const steps = [guide.below('Start'), guide.below('Start', 1), guide.below('Connect a service'), guide.below('Connect a service', 1)];
  expect(steps.join('').replaceAll('\\\n', '').trim().split('\n').length).toBeLessThanOrEqual(5);
  await shell('m1', guide.below('Size') + guide.below('Start'));
  for (const machine of three) await shell(machine, guide.below('Start', 1));
  await untilReady(three);
  await expectLock(await shell('m2', guide.below('Connect a service')));
  await stopAll();
});

test.runIf(spawnSync('systemd-analyze', ['--version']).status === 0)('has a unit that systemd accepts', async () => {
  const output = await shell(
    'm1',
    `cat > conclave-serve.service <<'EOF'\n${unit}EOF\nsystemd-analyze verify ./conclave-serve.service 2>&1`,
  );
  expect(output).not.toContain('conclave-serve.service');
});

/** URL of the service in the cluster that systemd runs. */
let url = '';

test('runs from the unit', async () => {
  await onEach(three, guide.below('systemd'));
  await untilReady(three);
  await vi.waitFor(() => shell('m1', tasks.below('')), patiently);
  url = await asRoot('m1', 'conclave access add cart');
  await withUrl(url, 'put cart/items 3');
});

test('replaces the secret without a restart', async () => {
  const oldUrl = url;
  await asRoot('m1', tasks.below('Replace the secret'));
  await onEach(['m2', 'm3'], `${fetchSecret} /etc/conclave`);
  const [rotate = '', finish = ''] = tasks.below('Replace the secret', 1).split('\n');
  url = await asRoot('m1', rotate);
  await expectLock(oldUrl);
  await asRoot('m1', finish);
  expect(await asRoot('m1', 'conclave access list')).toMatch(/^cart .* cart\.2$/m);
  await onEach(three, tasks.below('Replace the secret', 2));
  await expectLock(url);
  await vi.waitFor(async () => expect((await asRoot('m1', 'conclave users')).match(/^root-/gm)).toHaveLength(1), patiently);
});

test.runIf(isWhole)('heals a machine that has lost its disk', async () => {
  await asRoot('m3', 'systemctl stop; rm -r /var/lib/conclave; systemctl start conclave-serve');
  await untilReady(three);
  expect(await asRoot('m3', 'conclave get cart/items')).toBe('3');
});

test.runIf(isWhole)('grows to five, removes a machine, and lifts the removal', async () => {
  // The status is a warning while a listed machine has stopped.
  const voters = async () => (await asRoot('m1', 'conclave status || true')).match(/ (leader|follower) /g)?.length;
  const longerList = tasks.below('Grow');
  await onEach(three, longerList);
  const setUp = guide.below('systemd').replace(/^echo .*\n/m, longerList);
  await onEach(['m4', 'm5'], `${fetchSecret} .\n${setUp}`);
  await untilReady(five);
  await vi.waitFor(async () => expect(await voters()).toBe(5), patiently);

  await asRoot('m1', tasks.below('Remove a machine'));
  await untilSays('m5', 'a command has removed this machine');
  expect(await voters()).toBe(4);
  await asRoot('m1', tasks.below('Remove a machine', 1));
  await untilReady(five);
  await vi.waitFor(async () => expect(await voters()).toBe(5), patiently);

  for (const machine of ['m5', 'm4']) {
    await vi.waitFor(() => asRoot('m1', `conclave members remove ${machine}.internal`), patiently);
    await asRoot(machine, 'systemctl stop');
  }
  await onEach(three, /^echo .*/m.exec(guide.below('systemd'))?.[0] ?? 'false');
  await vi.waitFor(() => asRoot('m1', 'conclave doctor'), patiently);
});

// Installs the same release again. test/release/package updates from a version with other dependencies.
test.runIf(isWhole)('upgrades one machine at a time', async () => {
  for (const machine of three) {
    await shell(machine, 'cp -a ../opt opt');
    await asRoot(machine, tasks.below('Upgrade').replace('./conclave-', '../m1/conclave-'));
  }
  await expectLock(url);
});

async function restore(command: string): Promise<void> {
  await onEach(three, tasks.below('Restore'));
  await asRoot('m1', command);
  await onEach(['m2', 'm3'], tasks.below('Restore', 3));
  await onEach(three, tasks.below('Restore', 4));
  await untilReady(three);
}

test.runIf(isWhole)('restores from a survivor, after the loss of a majority', async () => {
  await onEach(['m2', 'm3'], 'systemctl stop; rm -r /var/lib/conclave; systemctl start conclave-serve');
  await untilSays('m2', 'the cluster has lost its majority');
  await restore(tasks.below('Restore', 1));
  expect(await withUrl(url, 'get cart/items')).toBe('3');
});

test.runIf(isWhole)('restores the latest backup, and keeps the URL of the service', async () => {
  // Without a recent backup, serve makes one at once.
  await withUrl(url, 'put cart/items 4');
  await asRoot('m1', 'systemctl stop; rm -f /var/backups/conclave/*; systemctl start conclave-serve');
  await vi.waitFor(() => shell('m1', 'ls /var/backups/conclave/*.db'), patiently);
  await withUrl(url, 'put cart/items 5');
  await restore(tasks.below('Restore', 2));
  expect(await withUrl(url, 'get cart/items')).toBe('4');
  const { revision } = JSON.parse(await asRoot('m1', 'conclave status --json')) as { revision: string };
  expect(Number(revision)).toBeGreaterThan(1_000_000_000);
});

test.runIf(isWhole)('stops when only backups are left, and begins again on purpose', async () => {
  await stopAll();
  await onEach(three, 'rm -r /var/lib/conclave; systemctl start conclave-serve');
  await untilSays('m2', 'show that a cluster existed');
  await stopAll();
  await onEach(three, `${tasks.below('Begin again')}systemctl start conclave-serve`);
  await untilReady(three);
  expect(await asRoot('m1', 'conclave access list')).toContain('Nobody has been given access');
});

/** Follows the steps of the move, on machines that have nothing but the unit and a secret. */
async function move(oldUrl: string, memberFlags = ''): Promise<void> {
  await stopAll();
  await onEach(three, 'rm -rf /var/lib/conclave /var/backups/conclave/* /var/backups/moved.db');
  await asRoot('m1', `OLD_URL='${oldUrl}'\n${tasks.below('Move from `conclave-server`')}${tasks.below('Move from `conclave-server`', 1)}`);
  await onEach(three, `MEMBER_FLAGS='${memberFlags}'\nsystemctl enable --now conclave-serve`);
  await untilReady(three);
}

test.runIf(isWhole)('moves from a conclave-server without TLS and users', async () => {
  await using old = await launchServer();
  await shell('m1', `conclave put cart/items 7 --url ${old.address}`);
  await move(old.address);
  const newUrl = await asRoot('m1', 'conclave access add cart');
  expect(await withUrl(newUrl, 'get cart/items')).toBe('7');
  await expectLock(newUrl);
});

test.runIf(isWhole)('moves from a conclave-server with TLS and users, and keeps its authority', async () => {
  const hosts = '--host 127.0.0.1 --host 127.0.1.1 --host 127.0.1.2 --host 127.0.1.3';
  await shell('m1', `conclave certs authority client-ca; conclave certs issue m1 --authority client-ca ${hosts}`);
  const flags = `--cert-file ${home.path}/m1/m1.pem --key-file ${home.path}/m1/m1.key`;
  const port = await freePort();
  const address = `127.0.0.1:${port}`;
  const urls = `--listen-client-urls https://${address} --advertise-client-urls https://${address} --listen-peer-urls http://127.0.0.1:0`;
  const oldUrl = (user: string, where = address) => `etcd://${user}:secret@${where}?ca=client-ca.pem`;
  await shell('m4', `exec conclave-server ${flags} ${urls} > /etc/systemd/journal 2>&1 & echo $! > /etc/systemd/old`);
  try {
    const setUp = [
      'put cart/items 8',
      'users add root',
      'roles add cart',
      'roles grant cart read cart/ --prefix',
      'users add cart --role cart',
    ];
    for (const command of [...setUp, 'auth enable'])
      await shell('m1', `conclave ${command} --url ${address} --cacert client-ca.pem <<< secret`);
    await move(oldUrl('root'), `-- ${flags}`);
  } finally {
    await shell('m4', 'kill "$(cat /etc/systemd/old)"');
  }
  expect(await withUrl(oldUrl('cart', 'm2.internal'), 'get cart/items')).toBe('8');
  const newUrl = await asRoot('m1', tasks.below('Use your own CA'));
  expect(await withUrl(newUrl, 'lock search/index -- echo held')).toBe('held');
});

test.runIf(isWhole)('has run every block of the guides', () => {
  expect([...guide.unused, ...tasks.unused].filter((block) => !/^docker /m.test(block))).toEqual([]);
});
