/** Runs a real API server of Kubernetes on loopback, without kubelets. It keeps its objects in conclave-server. */
import { type ChildProcess, spawn } from 'node:child_process';
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { eventually, freePort, launchServer, ScratchDir } from '@conclave/testkit';
import { Agent, fetch } from 'undici';
import { run, tool } from './tools.ts';

export interface Kubernetes extends AsyncDisposable {
  /** Reads an object, or creates one if there is a body. Rejects with the server's message. */
  request<Result>(path: string, body?: object, method?: 'PATCH' | 'DELETE'): Promise<Result>;
  /** Runs a line of the shell, in which kubectl reaches this server. */
  shell(line: string): Promise<string>;
  helm(...args: readonly string[]): Promise<string>;
}

/** `hasControllers` adds the controllers that the chart needs, and the scheduler. `gates` sets feature gates. */
export async function startKubernetes({ hasControllers = false, gates = '' } = {}): Promise<Kubernetes> {
  const dir = new ScratchDir('kubernetes');
  const store = await launchServer();
  const port = await freePort();
  const url = `https://127.0.0.1:${port}`;
  const token = randomUUID();
  const authority = `${dir.path}/apiserver.crt`;
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
  writeFileSync(`${dir.path}/accounts.key`, privateKey.export({ type: 'pkcs1', format: 'pem' }));
  writeFileSync(`${dir.path}/tokens.csv`, `${token},admin,1,system:masters\n`);
  const flags = [
    `--etcd-servers=${store.clientUrl}`,
    '--bind-address=127.0.0.1',
    '--advertise-address=127.0.0.1',
    '--endpoint-reconciler-type=none',
    `--secure-port=${port}`,
    '--cert-dir=.',
    '--token-auth-file=tokens.csv',
    `--service-account-issuer=${url}`,
    '--service-account-key-file=accounts.key',
    '--service-account-signing-key-file=accounts.key',
    '--service-cluster-ip-range=10.78.0.0/24',
    '--disable-admission-plugins=TaintNodesByCondition',
  ];
  const stops: (() => Promise<unknown>)[] = [];
  let log = '';
  let dispatcher: Agent | undefined;

  function start(program: string, args: readonly string[]): ChildProcess {
    const child = spawn(program, [...args, `--feature-gates=${gates}`], { cwd: dir.path, stdio: ['ignore', 'ignore', 'pipe'] });
    const ended = once(child, 'close');
    child.stderr.on('data', (chunk) => {
      log = `${log}${chunk}`.slice(-3_000);
    });
    stops.push(() => {
      child.kill('SIGKILL');
      return ended;
    });
    return child;
  }

  async function close(): Promise<void> {
    await Promise.all(stops.map((stop) => stop()));
    await store[Symbol.asyncDispose]();
    dir[Symbol.dispose]();
  }

  async function send(path: string, body?: object, method = 'POST'): Promise<string> {
    const agent = dispatcher ?? new Agent({ connect: { ca: readFileSync(authority) } });
    const response = await fetch(url + path, {
      dispatcher: agent,
      headers: { authorization: `Bearer ${token}`, 'content-type': `application/${method === 'PATCH' ? 'merge-patch+json' : 'json'}` },
      ...(body && { method, body: JSON.stringify(body) }),
    });
    // Before the first answer, the file of the authority may have been incomplete.
    dispatcher = agent;
    const text = await response.text();
    if (!response.ok) throw new Error(text);
    return text;
  }

  const server = start(tool('kube-apiserver'), flags);
  const isReady = (): Promise<string | false> => {
    if (server.exitCode !== null) throw new Error(`the API server has ended:\n${log}`);
    return send('/readyz').catch(() => false);
  };
  await eventually('the API server is ready', isReady, 300_000).catch(async (error: unknown) => {
    await close();
    throw error;
  });
  // This configuration keeps the tools away from the clusters of whoever runs this.
  const config = {
    clusters: [{ name: 'test', cluster: { server: url, 'certificate-authority': authority } }],
    users: [{ name: 'test', user: { token } }],
    contexts: [{ name: 'test', context: { cluster: 'test', user: 'test' } }],
    'current-context': 'test',
  };
  writeFileSync(`${dir.path}/config`, JSON.stringify(config), { mode: 0o600 });
  const login = `--kubeconfig=${dir.path}/config`;
  if (hasControllers) {
    const shared = [login, '--leader-elect=false', '--secure-port=0'];
    const controllers = '--controllers=statefulset,deployment,replicaset,serviceaccount,persistentvolume-binder,garbagecollector';
    start(tool('kube-controller-manager'), [...shared, controllers, '--pvclaimbinder-sync-period=2s', '--flex-volume-plugin-dir=plugins']);
    start(tool('kube-scheduler'), shared);
  }
  return {
    request: async (path, body, method) => JSON.parse(await send(path, body, method)),
    shell: (line) => run('sh', '-c', `kubectl() { "$0" "${login}" --cache-dir="${dir.path}/cache" "$@"; }; ${line}`, tool('kubectl')),
    helm: (...args) => run(tool('helm'), login, `--kube-apiserver=${url}`, ...args),
    [Symbol.asyncDispose]: close,
  };
}
