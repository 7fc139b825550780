import { startServer } from '@conclave/server';
import { etcdBinary, launchEtcd, targetTitle } from '@conclave/testkit';
import { parseConfig } from '../../../packages/server/src/cli/config.ts';

export interface HttpEndpoint extends AsyncDisposable {
  readonly clientUrl: string;
}

/** Files of a client port that requires certificates. */
type MutualTls = Readonly<Record<'certFile' | 'keyFile' | 'clientCaFile', string>>;

/** Starts our server in this process and in memory, with the settings of these flags. */
export async function startOurs(flags: readonly string[] = [], tls?: MutualTls): Promise<HttpEndpoint> {
  const command = parseConfig(['--bcrypt-cost=4', ...flags], {});
  if (command.kind !== 'serve') throw new Error(`these flags start no server: ${flags.join(' ')}`);
  const { dataDir: _dataDir, listenPeers: _listenPeers, advertise: _advertise, ...options } = command.options;
  const scheme = tls === undefined ? 'http' : 'https';
  const files = tls && { certFile: tls.certFile, keyFile: tls.keyFile, trustedCaFile: tls.clientCaFile, clientCertAuth: true };
  const server = await startServer({ ...options, ...files, listen: `${scheme}://127.0.0.1:0` });
  return { clientUrl: `${scheme}://${server.endpoints[0]}`, [Symbol.asyncDispose]: () => server.close() };
}

const quickEtcd = ['--bcrypt-cost=4', '--heartbeat-interval=20', '--election-timeout=200'];

const etcds = (['3.7', '3.5'] as const).map((version) => {
  const skip = etcdBinary(version, 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined;
  const start = (flags: readonly string[] = [], tls?: MutualTls): Promise<HttpEndpoint> =>
    launchEtcd({ version, tls, flags: [...quickEtcd, ...flags] });
  return { version, title: targetTitle({ name: `etcd ${version}`, skip }), isSkipped: skip !== undefined, start };
});

/** Our server and the stock etcds. etcd 3.7 is left out if unavailable, because few machines have it. */
export const httpTargets = [
  { version: undefined, title: 'conclave-server', isSkipped: false, start: startOurs },
  ...etcds.filter(({ version, isSkipped }) => version === '3.5' || !isSkipped),
];
