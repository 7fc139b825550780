// Rehearses the loss of all machines with the commands of the guides. It uses the real age and rclone, and SeaweedFS as
// an S3 server on loopback.
import { spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import {
  BlockChecklist,
  etcdBinary,
  freePort,
  launchEtcd,
  proofSize,
  ScratchDir,
  ServeCluster,
  type ServeMachine,
} from '@conclave/testkit';
import { beforeAll, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { sectionsWithBucket, shellBlocks } from '../../docs/shell-blocks.ts';
import { shell, start } from '../../product/cli/conclave.ts';
import { installTools, run, tool } from './tools.ts';

const guide = new BlockChecklist(shellBlocks.filter(({ section }) => sectionsWithBucket.includes(section)));
const patiently = { timeout: 600_000, interval: 500 };
const mib = 2 ** 20;
const isWhole = proofSize(0, 1) === 1;
let home: string;

if (isWhole) beforeAll(() => installTools(), 900_000);

beforeEach(() => {
  const dir = new ScratchDir('bucket');
  home = dir.path;
  onTestFinished(() => dir[Symbol.dispose]());
});

/** Runs lines of the guide in the scratch folder, and answers the command's question. */
async function inShell(lines: string): Promise<string> {
  const localized = lines.replaceAll('/etc/conclave', home).replace('-o conclave ', '').replace('serve restore', '$& --yes');
  const { code, stdout, stderr } = await shell(`PATH=$PATH:${dirname(tool('rclone'))}\n${localized}`, { cwd: home });
  expect(code, `${localized}\n${stdout}${stderr}`).toBe(0);
  return stdout.trim();
}

const newRecipient = () => inShell(`${guide.containing('age-keygen')}age-keygen -y identity.txt`);
const rclone = (words: string) => inShell(`rclone --config rclone.conf --retries 1 --low-level-retries 1 ${words}`);

/** Starts an S3 server that needs a login, and configures it as `remote`. */
async function startBucket(): Promise<void> {
  const port = await freePort();
  const flags = [`-dir=${home}`, '-ip=127.0.0.1', '-master.telemetry=false', '-s3', `-s3.port=${port}`, '-s3.port.iceberg=0'];
  for (const part of ['master', 'volume', 'filer']) flags.push(`-${part}.port=${await freePort()}`);
  for (const part of ['master', 'volume', 'filer', 's3']) flags.push(`-${part}.port.grpc=${await freePort()}`);
  const env = { AWS_ACCESS_KEY_ID: 'conclave', AWS_SECRET_ACCESS_KEY: randomBytes(16).toString('hex') };
  const sizes = ['-volume.max=100', '-master.volumeSizeLimitMB=64', '-master.peers=none'];
  const server = spawn(tool('weed'), ['server', ...flags, ...sizes], { cwd: home, env, stdio: 'ignore' });
  const exited = once(server, 'exit');
  onTestFinished(async () => {
    server.kill('SIGKILL');
    await exited;
  });
  const login = `access_key_id = ${env.AWS_ACCESS_KEY_ID}\nsecret_access_key = ${env.AWS_SECRET_ACCESS_KEY}`;
  writeFileSync(`${home}/rclone.conf`, `[remote]\ntype = s3\nprovider = SeaweedFS\nendpoint = http://127.0.0.1:${port}\n${login}\n`);
  await vi.waitFor(() => rclone('mkdir remote:backups'), { ...patiently, timeout: 120_000 });
}

test.runIf(isWhole)('the bucket, the identity and the secret bring a lost cluster back', async () => {
  await startBucket();
  const options = await inShell(`printf '%s\\n' ${guide.containing('--backup-recipient').replace('age1…', await newRecipient())}`);
  const environment = () => ({ PATH: `${dirname(tool('rclone'))}:${process.env['PATH']}` });
  await using cluster = new ServeCluster({ args: [...options.split('\n'), '--backup-interval', '3s'], environment });
  const first = (await cluster.add(3))[0]!;
  const startAll = async (): Promise<void> => {
    for (const one of cluster.machines) await one.start(['--peers-file', one.peersFile, '--backup-dir', `${home}/volumes/${one.name}`]);
    await cluster.whole();
  };
  await startAll();
  const url = await inShell(`conclave access add cart --secret-file ${first.secretFile} --url ${first.address} --timeout 60s`);
  await using before = await connect(url, { deadlineMs: 60_000 });
  await before.put('cart/password', 'correct horse');
  const token = await lock(before, 'cart/report', async (held) => held.token);
  await before.close();
  const untilUploaded = (revision: bigint) =>
    vi.waitFor(async () => {
      const latest = /-r(\d+)\.db\.age$/.exec(await rclone('lsf remote:backups | grep -v conclave-2999 | sort'))?.[1];
      expect(BigInt(latest ?? 0)).toBeGreaterThanOrEqual(revision);
    }, patiently);
  await untilUploaded(token);
  for (const machine of cluster.machines) expect(machine.output).not.toContain('CONCLAVE_BACKUP');

  await Promise.all(cluster.machines.map((machine) => machine.wipe()));
  await rclone('copy remote:backups volumes/bucket');
  expect(await inShell("grep -rl 'correct horse' volumes || true")).toBe('');
  rmSync(`${home}/volumes`, { recursive: true });

  // Machines that were started too early have sent the backup of an empty cluster.
  await rclone('touch remote:backups/conclave-2999-01-01T00-00-00.000Z-00000000000000c1-r0.db.age');
  // A drill has sent the newest backup with keys.
  await rclone('touch remote:backups/conclave-2999-01-02T00-00-00.000Z-00000000000000d1-r9.db.age');
  const listing = guide.containing('awk');
  const clusters = (await inShell(listing)).split('\n');
  expect(clusters).toHaveLength(3);
  const [id] = clusters.find((line) => !line.includes('conclave-2999'))!.split(' ');
  const steps = `${listing}CLUSTER=${id}\n${guide.containing('serve restore')}${guide.containing('age --decrypt')}`;
  await inShell(steps.replace('/var/lib/conclave/serve', first.dataDir).replace('/var/lib/conclave', dirname(first.dataDir)));
  await startAll();
  await using after = await connect(url, { deadlineMs: 60_000 });
  expect((await after.get('cart/password'))?.value).toBe('correct horse');
  const nextToken = await lock(after, 'cart/report', async (held) => held.token);
  expect(nextToken).toBeGreaterThan(token);
  await untilUploaded(nextToken);

  await run(etcdBinary('3.5', 'etcdctl')!, 'snapshot', 'restore', `${home}/backup.db`, '--data-dir', `${home}/etcd`);
  await using etcd = await launchEtcd({ version: '3.5', flags: ['--data-dir', `${home}/etcd`] });
  await using onEtcd = await connect(etcd.address, { credentials: first.root.credentials, deadlineMs: 60_000 });
  expect((await onEtcd.get('cart/password'))?.value).toBe('correct horse');
  expect(guide.unused).toEqual([]);
});

test.runIf(isWhole)('the doctor reports a machine that does not encrypt like the other', async () => {
  const recipient = await newRecipient();
  const other = await inShell('age-keygen | age-keygen -y');
  await using cluster = new ServeCluster();
  const [first, second] = await cluster.add(2);
  const startWith = (one: ServeMachine, keys: readonly string[]) =>
    one.start(['--peers-file', one.peersFile, '--backup-dir', `${home}/${one.name}`, ...keys.map((key) => `--backup-recipient=${key}`)]);
  const doctor = () => inShell(`conclave doctor --json --secret-file ${first!.secretFile} --url ${first!.address} || true`);
  const briefly = { ...patiently, timeout: 120_000 };
  await startWith(first!, [recipient, other]);
  await startWith(second!, []);
  await vi.waitFor(async () => expect(await doctor()).toContain(`${second!.address} writes its backups in plain text`), briefly);
  await startWith(second!, [other]);
  await vi.waitFor(async () => expect(await doctor()).toContain('the machines encrypt to different keys'), briefly);
  await startWith(second!, [other, recipient]);
  await vi.waitFor(async () => expect(await doctor()).toMatch(/^(?!.*recipients-differ).*all machines serving/s), briefly);
});

/** Returns the highest resident memory of a process so far, in MiB. */
function peakOf(pid: number): number {
  return Math.round(Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) / 1024);
}

test.runIf(isWhole)('encrypts and decrypts 2 GiB in little memory', { timeout: 1_800_000 }, async () => {
  await using cluster = new ServeCluster({ args: ['--', '--quota-backend-bytes', '8000000000'] });
  await cluster.start(1);
  const machine = cluster.machines[0]!;
  await using client = await connect(machine.address, { ...machine.root, deadlineMs: 60_000 });
  const value = randomBytes(mib / 2).toString('hex');
  for (let key = 0; key < 2048; key++) await client.put(`${key}`, value);
  await client.close();
  await machine.stop();

  const folder = `${home}/backups`;
  mkdirSync(folder);
  await machine.start(['--backup-dir', folder, '--backup-recipient', await newRecipient()]);
  const name = await vi.waitUntil(() => readdirSync(folder).find((one) => one.endsWith('.db.age')), patiently);
  expect(statSync(`${folder}/${name}`).size).toBeGreaterThan(2048 * mib);
  const encrypting = peakOf(Number(await run('pgrep', '--parent', `${machine.pid}`, '--full', 'backup-process')));
  await machine.wipe();

  // A dry run decrypts and reads everything. A real one would also count the mapped pages of the new database.
  const env = { NODE_OPTIONS: `--import=data:text/javascript,process.on('exit',()=>console.log(process.resourceUsage().maxRSS))` };
  const words = ['serve', 'restore', folder, '--identity-file', `${home}/identity.txt`, '--data-dir', machine.dataDir, '--dry-run'];
  const { stdout } = await start(words, { env }).ended;
  expect(stdout).toContain('2,048 keys');
  const decrypting = Math.round(Number(/(\d+)\n$/.exec(stdout)?.[1]) / 1024);
  console.log(`peak memory: ${encrypting} MiB to encrypt, ${decrypting} MiB to decrypt`);
  expect(encrypting).toBeLessThan(400);
  expect(decrypting).toBeLessThan(400);
});
