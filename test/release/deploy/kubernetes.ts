/** Runs a real API server of Kubernetes on loopback, without nodes or controllers. It keeps its objects in conclave-server. */
import { spawn } from 'node:child_process';
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { eventually, freePort, launchServer, ScratchDir } from '@conclave/testkit';
import { Agent, fetch } from 'undici';
import { onTestFinished } from 'vitest';
import { run, tool } from './tools.ts';

export interface Kubernetes {
  /** Reads an object, or creates one if there is a body. Rejects with the server's message. */
  request<Result>(path: string, body?: object): Promise<Result>;
  helm(...args: readonly string[]): Promise<string>;
}

/** The server ends with the test. */
export async function startKubernetes(): Promise<Kubernetes> {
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
  ];
  const server = spawn(tool('kube-apiserver'), flags, { cwd: dir.path, stdio: ['ignore', 'ignore', 'pipe'] });
  const ended = once(server, 'close');
  let log = '';
  server.stderr.on('data', (chunk) => {
    log = `${log}${chunk}`.slice(-3_000);
  });
  onTestFinished(async () => {
    server.kill('SIGKILL');
    await ended;
    await store[Symbol.asyncDispose]();
    dir[Symbol.dispose]();
  });

  async function send(path: string, body?: object): Promise<string> {
    const response = await fetch(url + path, {
      dispatcher: new Agent({ connect: { ca: readFileSync(authority) } }),
      headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json' },
      ...(body && { method: 'POST', body: JSON.stringify(body) }),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(text);
    return text;
  }

  const isReady = (): Promise<string | false> => {
    if (server.exitCode !== null) throw new Error(`the API server has ended:\n${log}`);
    return send('/readyz').catch(() => false);
  };
  await eventually('the API server is ready', isReady, 300_000);
  // An empty configuration keeps Helm away from the clusters of whoever runs this.
  writeFileSync(`${dir.path}/config`, '', { mode: 0o600 });
  const login = [`--kubeconfig=${dir.path}/config`, `--kube-apiserver=${url}`, `--kube-ca-file=${authority}`, `--kube-token=${token}`];
  return {
    request: async (path, body) => JSON.parse(await send(path, body)),
    helm: (...args) => run(tool('helm'), ...login, ...args),
  };
}
