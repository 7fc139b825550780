// Runs the commands, variables and probes of the Compose file and the chart, as their user and with their host names. Needs root
// on Linux, and downloads its tools, so only `npm run ci:proofs -- deploy --whole` runs more than the first test.
import { chownSync, copyFileSync, cpSync, existsSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { blocksOf, proofSize, ScratchDir, systemHas } from '@conclave/testkit';
import { generateIdentity, identityToRecipient } from 'age-encryption';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { conclave } from '../../product/cli/conclave.ts';
import { buildImage, type Image } from './image.ts';
import { type Kubernetes, startKubernetes } from './kubernetes.ts';
import { manualPage, printedCommand } from './manual.ts';
import { type Container, Network } from './network.ts';
import { type Pod, podOf, podsOf, type StatefulSet } from './pods.ts';
import { installTools, run, tool } from './tools.ts';

test('the files to deploy pass only options that the command has', async () => {
  const help = (await conclave(['serve', '--help'])).stdout + (await conclave(['ui', '--help'])).stdout;
  const files = [
    'compose.yaml',
    'conclave-serve.service',
    'helm/values.yaml',
    'helm/templates/_member.tpl',
    'helm/templates/dashboard.yaml',
  ];
  const options = files.flatMap((file) => readFileSync(`deploy/${file}`, 'utf8').match(/--[a-z][a-z-]+/g) ?? []);
  expect(options).toContain('--peers-file');
  expect(options.filter((option) => !help.includes(`${option} `))).toEqual([]);
});

interface ComposeService {
  readonly entrypoint: readonly string[];
  readonly command: readonly string[];
  readonly environment: Record<string, string>;
  readonly user: string;
  readonly read_only: boolean;
  readonly secrets: readonly { source: string; target: string }[];
  readonly volumes?: readonly { source: string; target: string }[];
  readonly healthcheck?: { test: readonly string[] };
  readonly ports?: readonly { target: number }[];
}

interface ComposeProject {
  readonly services: Record<string, ComposeService>;
  readonly secrets: Record<string, { file: string }>;
}

describe.runIf(proofSize(0, 1))('in network namespaces', () => {
  const patiently = { timeout: 180_000, interval: 1_000 };
  let dir: ScratchDir;
  let image: Image;

  beforeAll(async () => {
    if (!systemHas('mounts')) throw new Error('network namespaces need root on Linux');
    await installTools();
    dir = new ScratchDir('deploy');
    image = await buildImage(dir.path);
    copyFileSync(tool('rclone'), `${image.root}/node/rclone`);
  }, 1_200_000);

  afterAll(() => dir?.[Symbol.dispose]());

  /** Returns a network with one host, on which `asService` runs the command with nothing but a URL. */
  async function openNetwork() {
    const network = new Network(image);
    onTestFinished(async ({ task }) => {
      if (task.result?.state === 'fail') console.log(network.logs);
      await network[Symbol.asyncDispose]();
    });
    await network.addHost('cart');
    const service = { host: 'cart', command: [], user: '1000:1000', isReadOnly: true, mounts: [] };
    return {
      network,
      async start(pods: readonly Pod[]): Promise<void> {
        for (const pod of pods) network.start(pod);
        for (const { host, probes } of pods)
          for (const { port, path } of probes) await vi.waitFor(() => network.get(host, port, path), patiently);
      },
      stop: (pods: readonly Pod[]) => Promise.all(pods.map(({ host }) => network.stop(host))),
      asService: (url: string, ...args: string[]) =>
        network.exec({ ...service, env: { CONCLAVE_URL: url } }, 'conclave', '--timeout', '60s', ...args),
      untilVoters: (member: Container, count: number) =>
        vi.waitFor(async () => {
          const status = await network.exec(member, 'conclave', 'status');
          expect(status).toContain('healthy');
          expect(status.match(/ (leader|follower) /g)).toHaveLength(count);
        }, patiently),
    };
  }

  async function readCompose(): Promise<ComposeProject> {
    copyFileSync('deploy/compose.yaml', `${dir.path}/compose.yaml`);
    writeFileSync(`${dir.path}/cluster.secret`, (await conclave(['secret'])).stdout, { mode: 0o600 });
    chownSync(`${dir.path}/cluster.secret`, 1000, 0);
    return JSON.parse(await run(tool('docker-compose'), '--file', `${dir.path}/compose.yaml`, 'config', '--format', 'json'));
  }

  function containerOf(host: string, { services, secrets }: ComposeProject): Container {
    const service = services[host]!;
    const volumes = (service.volumes ?? []).map(({ source, target }) => {
      // A new volume starts as a copy of the image's folder, with its owner.
      const volume = `${dir.path}/volumes/${source}`;
      if (!existsSync(volume)) cpSync(image.root + target, volume, { recursive: true });
      const { uid, gid } = statSync(image.root + target);
      chownSync(volume, uid, gid);
      return { source: volume, target, isReadOnly: false };
    });
    return {
      host,
      command: [...service.entrypoint, ...service.command],
      env: service.environment,
      user: service.user,
      isReadOnly: service.read_only,
      mounts: [...volumes, ...service.secrets.map(({ source, target }) => ({ source: secrets[source]!.file, target, isReadOnly: true }))],
    };
  }

  test('the Compose file forms a cluster that a service and the dashboard use', async () => {
    const project = await readCompose();
    const { network, asService, untilVoters } = await openNetwork();
    for (const host of Object.keys(project.services)) await network.addHost(host);
    const members = ['m1', 'm2', 'm3'].map((host) => containerOf(host, project));
    const m1 = members[0]!;
    const checkHealth = (member: Container) => network.exec(member, ...project.services[member.host]!.healthcheck!.test.slice(1));
    expect(await network.exec(m1, 'id', '-u')).toBe('1000');
    await expect(network.exec(m1, 'touch', '/file')).rejects.toThrow('Read-only file system');

    network.start(m1);
    await vi.waitFor(() => network.get('m1', 2381, '/livez'), patiently);
    await expect(checkHealth(m1)).rejects.toMatchObject({ code: 1 });
    for (const member of members.slice(1)) network.start(member);
    await vi.waitFor(() => checkHealth(m1), patiently);
    network.start(containerOf('dashboard', project));
    for (const member of members) await vi.waitFor(() => checkHealth(member), patiently);
    await untilVoters(m1, 3);

    const url = await network.exec(m1, 'conclave', 'access', 'add', 'cart');
    expect(await asService(url, 'lock', 'cart/report', '--', 'echo', 'held')).toBe('held');
    const token = await vi.waitFor(() => /\?token=\w+/.exec(network.logOf('dashboard'))![0], patiently);
    expect(await network.get('dashboard', project.services['dashboard']!.ports![0]!.target, `/${token}`)).toContain('<title>');

    await network.stop('m1');
    expect(await asService(url, 'lock', 'cart/report', '--', 'echo', 'held')).toBe('held');
  });

  const namespace = 'coordination';
  const objects = `/api/v1/namespaces/${namespace}`;

  async function prepareNamespace(kubernetes: Kubernetes): Promise<void> {
    const labels = { 'pod-security.kubernetes.io/enforce': 'restricted' };
    await kubernetes.request('/api/v1/namespaces', { metadata: { name: namespace, labels } });
    await kubernetes.request(`${objects}/serviceaccounts`, { metadata: { name: 'default' } });
    const stringData = { 'cluster.secret': (await conclave(['secret'])).stdout };
    await kubernetes.request(`${objects}/secrets`, { metadata: { name: 'conclave' }, stringData });
  }

  /** Each of `values` is an assignment, or the absolute path of a file. */
  async function installChart(kubernetes: Kubernetes, ...values: string[]): Promise<StatefulSet> {
    const settings = ['image=registry.example/conclave:0.10.0', ...values].flatMap((value) => [
      value.startsWith('/') ? '--values' : '--set',
      value,
    ]);
    await kubernetes.helm('upgrade', '--install', 'conclave', 'deploy/helm', '--namespace', namespace, ...settings);
    return await kubernetes.request(`/apis/apps/v1/namespaces/${namespace}/statefulsets/conclave`);
  }

  test('the manual installs the chart, with the Secret that it mounts', async () => {
    await using kubernetes = await startKubernetes();
    using folder = new ScratchDir('install');
    const [generate, create, install = '', ...rest] = blocksOf(manualPage, ['sh']).join('').trim().split('\n');
    expect(rest).toEqual([]);
    expect(generate).toBe('conclave secret > cluster.secret');
    writeFileSync(`${folder.path}/cluster.secret`, (await conclave(['secret'])).stdout);
    await kubernetes.shell(`cd ${folder.path}; ${create}`);
    // Without a kubelet, no pod becomes ready.
    await kubernetes.helm(...install.replace(' --wait', '').split(' ').slice(1));
    const secretName = await kubernetes.shell("kubectl get statefulset conclave -o 'jsonpath={..secretName}'");
    expect(await kubernetes.request(`/api/v1/namespaces/default/secrets/${secretName.trim()}`)).toHaveProperty(['data', 'cluster.secret']);
  });

  test('the API server accepts the chart, and its pods at the restricted security level', async () => {
    await using kubernetes = await startKubernetes();
    await prepareNamespace(kubernetes);
    const admit = ({ spec }: StatefulSet, changes: object = {}) => {
      const claims = spec.volumeClaimTemplates.map(({ metadata: { name } }) => ({ name, persistentVolumeClaim: { claimName: name } }));
      const pod = { ...spec.template.spec, volumes: [...spec.template.spec.volumes, ...claims], ...changes };
      return kubernetes.request(`${objects}/pods?dryRun=All`, { metadata: { name: 'conclave-0' }, spec: pod });
    };
    const set = await installChart(kubernetes, 'args={--backup-interval,30m}');
    await admit(set);
    await expect(admit(set, { securityContext: { runAsUser: 0 } })).rejects.toThrow('violates PodSecurity');
    await admit(await installChart(kubernetes, 'idle=true'));
    expect(set.spec).toMatchObject({ podManagementPolicy: 'Parallel' });
    const service = await kubernetes.request(`${objects}/services/${set.spec.serviceName}`);
    expect(service).toMatchObject({ spec: { clusterIP: 'None', publishNotReadyAddresses: true } });
  });

  test('the chart forms a cluster, grows to five, survives new addresses, and is restored while idle', async () => {
    await using kubernetes = await startKubernetes();
    await prepareNamespace(kubernetes);
    const { network, asService, untilVoters, start, stop } = await openNetwork();
    const podsWith = async (...values: string[]) => podsOf(await installChart(kubernetes, ...values), kubernetes, `${dir.path}/pods`);

    const three = await podsWith();
    for (const { host } of three) await network.addHost(host);
    await start(three);
    const first = three[0]!;
    await untilVoters(first, 3);
    const url = await network.exec(first, 'conclave', 'access', 'add', 'cart');
    for (const { host } of three) expect(url).toContain(host);
    expect(await asService(url, 'lock', 'cart/report', '--', 'echo', 'held')).toBe('held');
    await asService(url, 'put', 'cart/items', '3');
    const pipedImport = / -- (.*) </.exec(printedCommand('import -'))?.[1];
    await network.exec(first, 'sh', '-c', `conclave export cart/items | sed s/items/copied/ | ${pipedImport}`);
    expect(await asService(url, 'get', 'cart/copied')).toBe('3');

    const { template } = (await installChart(kubernetes)).spec;
    expect((await installChart(kubernetes, 'replicas=5')).spec.template, 'another template would restart the pods').toEqual(template);
    const five = await podsWith('replicas=5');
    for (const { host } of five.slice(3)) await network.addHost(host);
    await start(five.slice(3));
    await untilVoters(first, 5);

    // The addresses change under running processes, and then between two starts.
    await network.renumber();
    await untilVoters(first, 5);
    await stop(five);
    await network.renumber();
    await start(five);
    await untilVoters(first, 5);
    expect(await asService(url, 'get', 'cart/items')).toBe('3');

    await stop(five);
    const idle = await podsWith('replicas=5', 'idle=true');
    await start(idle);
    const dataDir = ['--data-dir', '/var/lib/conclave/serve', '--yes'];
    await network.exec(idle[0]!, 'conclave', 'serve', 'restore', ...dataDir);
    for (const pod of idle.slice(1)) await network.exec(pod, 'conclave', 'serve', 'reset', ...dataDir);
    await stop(idle);
    await start(five);
    await untilVoters(first, 5);
    expect(await asService(url, 'get', 'cart/items')).toBe('3');
  });

  /** Returns the part of a printed `kubectl exec` that runs in the pod. */
  const inPod = (part: string): string => printedCommand(part).replace(/.*? -- /, '');

  test('the dashboard of the chart takes logins and scrapes without the secret, and a removed member is not ready', async () => {
    await using kubernetes = await startKubernetes();
    await prepareNamespace(kubernetes);
    const { network, asService, untilVoters, start } = await openNetwork();
    const set = await installChart(kubernetes, 'dashboard.enabled=true', 'dashboard.hosts={ops.example}', 'user=1000680000');
    const pods = await podsOf(set, kubernetes, `${dir.path}/with-dashboard`);
    for (const host of [...pods.map((pod) => pod.host), 'dashboard']) await network.addHost(host);
    await start(pods);
    const first = pods[0]!;
    await untilVoters(first, 3);
    const url = await network.exec(first, 'sh', '-c', inPod('access add dashboard'));
    await kubernetes.shell(`${printedCommand('generic conclave-dashboard').replace('URL', url)} --namespace ${namespace}`);
    const deployment = `/apis/apps/v1/namespaces/${namespace}/deployments/conclave-dashboard`;
    const dashboard = await podOf(await kubernetes.request(deployment), kubernetes, 'dashboard');
    await start([dashboard]);

    const ada = await network.exec(first, 'conclave', 'access', 'add', 'ada', '--operator');
    const logIn = (password = '') =>
      network.get('dashboard', 2390, '/?route=login', '--header', 'Host: ops.example', '--json', JSON.stringify({ name: 'ada', password }));
    expect(await logIn(/ada:(.*)@/.exec(ada)?.[1])).toContain('"result"');
    await expect(logIn('wrong')).rejects.toMatchObject({ code: 22 });
    await vi.waitFor(async () => {
      const page = await network.get('dashboard', 2390, '/?route=metrics', '--oauth2-bearer', dashboard.env['CONCLAVE_DASHBOARD_TOKEN']!);
      expect(page).toContain('conclave_store_up 1');
      expect(page.match(/^conclave_(sample_ok|doctor_area_checked).* 0$/gm)).toBeNull();
    }, patiently);
    await asService(`${ada}&servername=conclave-client`, 'put', 'key', 'value');

    // The chart's check of fewer replicas relies on this.
    await network.exec(first, 'conclave', 'members', 'remove', pods[2]!.host, '--yes');
    await vi.waitFor(() => expect(network.get(pods[2]!.host, 2381, '/readyz')).rejects.toMatchObject({ code: 22 }), patiently);
  });

  /** Starts an S3 server with the bucket `backups`, and returns a configuration of rclone for it. */
  async function startBucket(network: Network): Promise<string> {
    const key = crypto.randomUUID();
    mkdirSync(`${dir.path}/s3/backups`, { recursive: true });
    await network.addHost('s3');
    const command = ['rclone', 'serve', 's3', '/s3', '--addr', ':9000', '--auth-key', `conclave,${key}`];
    const mounts = [{ source: `${dir.path}/s3`, target: '/s3', isReadOnly: false }];
    network.start({ host: 's3', command, env: {}, user: '0:0', isReadOnly: true, mounts });
    await vi.waitFor(() => expect(network.logOf('s3')).toContain(':9000'), patiently);
    return `[remote]\ntype = s3\nprovider = Rclone\nendpoint = http://s3:9000\naccess_key_id = conclave\nsecret_access_key = ${key}\n`;
  }

  test('the chart sends encrypted backups to a bucket, from which the manual restores pods with new volumes', async () => {
    await using kubernetes = await startKubernetes();
    await prepareNamespace(kubernetes);
    const { network, asService, untilVoters, start, stop } = await openNetwork();
    writeFileSync(`${dir.path}/rclone.conf`, await startBucket(network));
    await kubernetes.shell(`cd ${dir.path}; ${printedCommand('generic rclone')} --namespace ${namespace}`);
    const identity = await generateIdentity();
    const [printed = ''] = blocksOf(manualPage, ['yaml']);
    const values = `${dir.path}/values.yaml`;
    writeFileSync(values, printed.replace('age1…', `${await identityToRecipient(identity)}\n  - --backup-interval=20s`));
    const podsIn = async (volumes: string, ...more: string[]) =>
      podsOf(await installChart(kubernetes, values, 'user=1000680000', ...more), kubernetes, `${dir.path}/${volumes}`);
    const filesAt = async (pod: Pod) => (await network.exec(pod, 'sh', '-c', inPod('rclone lsf'))).split('\n');

    const lost = await podsIn('lost');
    for (const { host } of lost) await network.addHost(host);
    await start(lost);
    await untilVoters(lost[0]!, 3);
    const url = await network.exec(lost[0]!, 'conclave', 'access', 'add', 'cart');
    await asService(url, 'put', 'cart/items', '3');
    // Each member may be sending a backup from before the write.
    const earlier = (await filesAt(lost[0]!)).length + lost.length;
    await vi.waitFor(async () => expect((await filesAt(lost[0]!)).length).toBeGreaterThan(earlier), patiently);
    for (const { host } of lost) expect(network.logOf(host)).not.toContain('--backup-command');
    await stop(lost);

    const idle = (await podsIn('new', 'idle=true'))[0]!;
    const file = (await filesAt(idle)).sort().at(-1)!;
    expect(file).toMatch(/\.db\.age$/);
    await network.exec(idle, 'sh', '-c', inPod('rclone copy').replace('FILE', file));
    const restore = inPod('--identity-file').replace('FILE', file).replace('< identity.txt', '');
    await network.exec(idle, 'sh', '-c', `echo ${identity} | ${restore}`);
    const restored = await podsIn('new');
    await start(restored);
    await untilVoters(restored[0]!, 3);
    expect(await asService(url, 'get', 'cart/items')).toBe('3');
  });
});
