import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { freePort } from './free-port.ts';
import { launch, type ProcessRecipe, type RunningProcess } from './running-process.ts';

/** The etcd release lines available to tests, as folder names in `ETCD_BIN_DIR`. */
export type EtcdLine = '3.7' | '3.5' | '3.4';

/** Returns the path of a stock binary, or undefined if `ETCD_BIN_DIR` is not set or does not contain it. */
export function etcdBinary(line: EtcdLine, tool: 'etcd' | 'etcdctl'): string | undefined {
  const binaries = process.env['ETCD_BIN_DIR'];
  if (binaries === undefined || binaries === '') return undefined;
  const path = join(binaries, line, tool);
  return existsSync(path) ? path : undefined;
}

/** Returns the version that the binary reports, as `major.minor.patch`. */
export function etcdVersion(line: EtcdLine): string {
  return versions.getOrInsertComputed(line, () => {
    const said = execFileSync(etcdBinaryOf(line), ['--version'], { encoding: 'utf8' });
    const version = /etcd Version: (\d+\.\d+\.\d+)/.exec(said)?.[1];
    if (version === undefined) throw new Error(`no version in: ${said}`);
    return version;
  });
}

export interface EtcdOptions {
  readonly version: EtcdLine;
  /** Additional etcd flags. */
  readonly flags?: readonly string[];
  /** Enables TLS on the client port. Default: plain TCP. */
  readonly tls?: EtcdTls | undefined;
}

/** Paths of PEM files. */
export interface EtcdTls {
  readonly certFile: string;
  readonly keyFile: string;
  /** Requires clients to have a certificate of these CAs. Default: accepts any client. */
  readonly clientCaFile?: string | undefined;
}

/**
 * Starts a single-member stock etcd on free ports of 127.0.0.1 with a new data dir. Resolves when `/health` reports true.
 *
 * @throws if `ETCD_BIN_DIR` has no such binary. Check with {@link etcdBinary} where that is expected.
 */
export async function launchEtcd(options: EtcdOptions): Promise<RunningProcess> {
  const binary = etcdBinaryOf(options.version);
  const peerPort = await freePort();
  const peerUrl = `http://127.0.0.1:${peerPort}`;
  const { tls } = options;
  const scheme = tls === undefined ? 'http' : 'https';
  // The client port may require certificates, so health is checked on a separate port.
  const healthUrl = tls === undefined ? undefined : `http://127.0.0.1:${await freePort()}`;
  const httpUrl = options.flags?.find((flag) => flag.startsWith('--listen-client-http-urls='))?.split('=')[1];
  const recipe: ProcessRecipe = {
    name: `etcd ${etcdVersion(options.version)}`,
    version: etcdVersion(options.version),
    scheme,
    choosePort: freePort,
    command: (dataDir, port, flags) => [
      binary,
      ...['--name', 'default', '--data-dir', dataDir, '--log-level', 'error'],
      ...['--listen-client-urls', `${scheme}://127.0.0.1:${port}`, '--advertise-client-urls', `${scheme}://127.0.0.1:${port}`],
      ...(healthUrl === undefined ? [] : ['--listen-metrics-urls', healthUrl]),
      ...tlsFlags(tls),
      ...['--listen-peer-urls', peerUrl, '--initial-advertise-peer-urls', peerUrl, '--initial-cluster', `default=${peerUrl}`],
      ...flags,
    ],
    ready: (_child, port) => untilHealthy(`${healthUrl ?? httpUrl ?? `http://127.0.0.1:${port}`}/health`, '"health":"true"'),
  };
  return launch(recipe, options.flags);
}

export function tlsFlags(tls: EtcdTls | undefined): readonly string[] {
  if (tls === undefined) return [];
  const clients = tls.clientCaFile === undefined ? [] : ['--client-cert-auth', '--trusted-ca-file', tls.clientCaFile];
  return ['--cert-file', tls.certFile, '--key-file', tls.keyFile, ...clients];
}

const versions = new Map<EtcdLine, string>();

/**
 * Returns the path of a stock etcd.
 * @throws if `ETCD_BIN_DIR` does not contain it.
 */
export function etcdBinaryOf(line: EtcdLine): string {
  const binary = etcdBinary(line, 'etcd');
  if (binary === undefined) throw new Error(`no etcd ${line}: set ETCD_BIN_DIR to a folder holding ${line}/etcd and ${line}/etcdctl`);
  return binary;
}

/**
 * Polls until a stock etcd is ready, because it does not announce that. Ends with the launcher's timeout or the process,
 * whichever comes first.
 */
export async function untilHealthy(url: string, wanted: string): Promise<void> {
  for (let attempt = 0; attempt < 2000; attempt++) {
    try {
      const answer = await fetch(url, { signal: AbortSignal.timeout(2000) });
      if ((await answer.text()).includes(wanted)) return;
    } catch {
      // The server is not listening yet, or there is no leader yet.
    }
    await new Promise((resolve) => setTimeout(resolve, 15));
  }
  throw new Error(`never healthy: ${url}`);
}
