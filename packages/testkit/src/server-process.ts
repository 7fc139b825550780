import type { ChildProcess } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { createInterface } from 'node:readline';
import { etcdApiVersion } from '@conclave/protocol';
import { type EtcdTls, tlsFlags } from './etcd-process.ts';
import { freePort } from './free-port.ts';
import { launch, type ProcessRecipe, type RunningProcess } from './running-process.ts';

export interface ServerOptions {
  /** Additional server flags. */
  readonly flags?: readonly string[];
  /** Enables TLS on the client port. Default: plain TCP. */
  readonly tls?: EtcdTls | undefined;
  /** Node options, which precede the script. */
  readonly nodeFlags?: readonly string[];
  /** Default: a new temporary directory, which is removed at the end. */
  readonly dataDir?: string;
  /** Additional environment variables. */
  readonly environment?: Readonly<Record<string, string>>;
}

/** Starts the built `conclave-server` on a free port with a new data dir. Resolves when the server reports that it is ready. */
export function launchServer(options: ServerOptions = {}): Promise<RunningProcess> {
  const scheme = options.tls === undefined ? 'http' : 'https';
  const recipe: ProcessRecipe = {
    name: 'conclave-server',
    version: etcdApiVersion,
    scheme,
    dataDir: options.dataDir,
    environment: options.environment,
    choosePort: freePort,
    command: (dataDir, port, flags) => [
      process.execPath,
      ...(options.nodeFlags ?? []),
      serverScript(),
      ...['--name', 'default', '--data-dir', dataDir],
      ...['--listen-client-urls', `${scheme}://127.0.0.1:${port}`, '--advertise-client-urls', `${scheme}://127.0.0.1:${port}`],
      ...['--listen-peer-urls', 'http://127.0.0.1:0'],
      ...tlsFlags(options.tls),
      ...flags,
    ],
    ready: untilAnnounced,
  };
  return launch(recipe, options.flags);
}

/** Returns the path of the package's `bin` script. It exists after a build. */
export function serverScript(): string {
  const manifest = createRequire(import.meta.url).resolve('@conclave/server/package.json');
  const { bin } = JSON.parse(readFileSync(manifest, 'utf8')) as { bin: Record<string, string> };
  return join(dirname(manifest), bin['conclave-server'] ?? '');
}

/** Resolves when the server logs that it serves clients. */
export function untilAnnounced(child: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    for (const pipe of [child.stdout, child.stderr]) {
      if (pipe === null) continue;
      createInterface({ input: pipe }).on('line', (line) => {
        if (line.includes('ready to serve client requests')) resolve();
      });
    }
  });
}
