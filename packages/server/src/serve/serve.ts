/** `conclave serve` on a real machine. This entry of the package is for the command `conclave`, and no API. */
import { createServer } from 'node:net';
import { hostname } from 'node:os';
import { type Runtime, systemRuntime } from '@conclave/wire';
import { decodeText, isLoopback, shellWord } from '@conclave/wire/internal/text';
import { parseListenUrl } from '../api/listener-url.ts';
import { bind, hasCode } from '../bind.ts';
import { knownFlags, parseConfig } from '../cli/config.ts';
import { readArguments } from '../cli/flag.ts';
import { type LogSettings, openLog } from '../cli/log.ts';
import { runProcess } from '../cli/run-process.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { addressSettings, type MemberSettings, memberSettings, settingsOf } from '../settings.ts';
import { checkLmdb } from '../storage/backend/lmdb-check.ts';
import { MemberTls } from '../tls/member-tls.ts';
import { reloaded } from '../tls/reloaded.ts';
import { findOwnAddress, hostOf, type PortName, parseAddress, parsePeers, portOf, urlOf } from './address.ts';
import { BackupProcess } from './backup-process/backup-process.ts';
import { UnreachableFolderError } from './backup-process/mounts.ts';
import { parseRecipients } from './backups/backup-encryption.ts';
import { type BackupFolder, clustersOf, latestBackupOf } from './backups/backup-folder.ts';
import { Backups } from './backups/backups.ts';
import { memberCertificates } from './credentials/certificates.ts';
import { openSecretFile } from './credentials/secret.ts';
import { checkDataDir, ownDataDir, stateFileIn } from './state/data-dir.ts';
import type { ServeState } from './state/state-file.ts';
import { StatusPort } from './status/status-port.ts';
import { type Host, Supervisor } from './supervisor.ts';

export { salvageLines } from '../member/salvage-report.ts';
export { urlOf } from './address.ts';
export { reset, restore } from './state/recovery.ts';
export {
  decryptSource,
  describeOwnData,
  describeSource,
  type FoundSource,
  findSource,
  isFirstJump,
  type OwnData,
  type SourceFacts,
} from './state/restore-source.ts';
export type { Activity, BackupState, Overview } from './status/report.ts';

/** The options of the command. */
export interface ServeOptions {
  readonly secretFile: string;
  readonly dataDir: string;
  readonly peers?: string | undefined;
  readonly peersFile?: string | undefined;
  readonly advertise?: string | undefined;
  readonly backupDir?: string | undefined;
  readonly backupIntervalMs: number;
  readonly backupCommand?: string | undefined;
  readonly backupRecipients?: readonly string[] | undefined;
  /** Flags of `conclave-server`. */
  readonly flags: readonly string[];
}

/** Flags that `serve` sets itself, or that would undo its security. */
const ownFlags = [
  ...Object.values(addressSettings).map(({ flag }) => flag),
  ...knownFlags.map(({ flag }) => flag).filter((flag) => /^(peer-|auto-tls$|auth-token|config-file$)/.test(flag)),
];

/** Settings in which `serve` differs from `conclave-server`, unless flags say otherwise. */
const defaults = { autoCompactionRetention: '1h', corruptCheckMs: '1h' } as const;

/**
 * Gives this process to `serve`. Resolves once it runs; signals and failures end the process.
 *
 * @throws for bad input, before any data has changed
 */
export async function serve(options: ServeOptions): Promise<void> {
  const { settings, log, warnings } = parseFlags(options.flags);
  const runtime = systemRuntime(openLog(log, systemRuntime().wall));
  const folder = options.backupDir === undefined ? undefined : new BackupProcess(runtime, options.backupDir);
  const start = await prepare(options, { settings, runtime, folder }).catch((error: unknown) => {
    folder?.close();
    throw error;
  });
  for (const warning of warnings) runtime.log.warn({}, warning);
  await runProcess(runtime, start);
}

/** Returns the settings of the member, from the flags after `--`. */
export function parseFlags(flags: readonly string[]): { settings: MemberSettings; log: LogSettings; warnings: readonly string[] } {
  const { values } = readArguments(knownFlags, [], flags);
  const own = ownFlags.find((flag) => values.has(flag));
  if (own !== undefined) throw new TypeError(`serve sets --${own} itself: leave it out, or run conclave-server`);
  const preset = Object.entries(defaults).map(([name, value]) => `--${memberSettings[name as keyof typeof defaults].flag}=${value}`);
  const command = parseConfig([...preset, ...flags], {});
  if (command.kind !== 'serve') throw new TypeError('run "conclave-server --help" for the flags of the member');
  const settings = Object.fromEntries(Object.entries(command.options).filter(([name]) => name in memberSettings));
  return { settings: settingsOf(settings), log: command.log, warnings: command.warnings };
}

interface Parts {
  readonly settings: MemberSettings;
  readonly runtime: Runtime;
  readonly folder: BackupProcess | undefined;
}

/** Checks all input, and takes the data dir and the third port. Returns the function that begins the rounds. */
async function prepare(options: ServeOptions, { settings, runtime, folder }: Parts) {
  const { dataDir, backupIntervalMs: intervalMs, backupCommand: command } = options;
  const recipients = options.backupRecipients && (await parseRecipients(options.backupRecipients));
  const secrets = openSecretFile(runtime.log, options.secretFile);
  const listed = openPeers(options, runtime);
  await checkDataDir(dataDir);
  const stateFile = stateFileIn(dataDir, runtime);
  const stored = await stateFile.read();
  const address = await ownAddress(options, listed?.(), stored);
  const host = hostOf(address);
  const listenHost = isLoopback(host) ? host : await anyHost();
  const listenUrl = (port: PortName): string => urlOf(address, port, listenHost);
  const certificates = {
    client: memberCertificates({ runtime, secrets, side: 'client', hosts: [...new Set([host, 'localhost', '127.0.0.1', '::1'])] }),
    peer: memberCertificates({ runtime, secrets, side: 'peer', hosts: [host] }),
  };
  const tls = new MemberTls(runtime, settings, { client: [listenUrl('client')], metrics: [], peer: [listenUrl('peer')] }, certificates);
  for (const port of ['client', 'peer', 'status'] as const) await checkPort(listenUrl(port), address);
  if (folder !== undefined) await checkBackups(folder, stored, runtime);
  const lock = await ownDataDir(dataDir);
  const port = new StatusPort(runtime, tls.peer, 2 * settings.electionMs);
  await port.listen(listenUrl('status'));

  return async () => {
    const closing = new AbortController();
    const machine: Host = {
      runtime,
      address,
      stateFile,
      secrets,
      // A machine that has left the list stays a member until a command removes it.
      peers: () => withEntry(listed?.() ?? [], address),
      ask: (other) => port.ask(other),
      backedUpClusters: async () => (folder === undefined ? [] : clustersOf(await folder.list())),
      latestBackup: async (clusterId) => folder && latestBackupOf(await folder.list(), clusterId),
      serverOptions: (path) => ({ ...settings, dataDir: path, listen: listenUrl('client'), listenPeers: listenUrl('peer') }),
      supervision: {
        certificates,
        checkState: (path) => checkLmdb(path, closing.signal),
        tokenKeys: (clusterId) => ({
          signing: supervisor.commonSecret.tokenKey(clusterId),
          verifying: secrets().map((secret) => secret.tokenKey(clusterId)),
        }),
      },
      startBackups: (member) => folder && new Backups({ runtime, member, folder, dataDir, intervalMs, command, recipients }),
    };
    const supervisor: Supervisor = new Supervisor(machine, await stateFile.open());
    port.supervisor = supervisor;
    const close = async (): Promise<void> => {
      closing.abort();
      await supervisor.close();
      folder?.close();
      await port.close();
      await lock.close();
    };
    return { failed: supervisor.failed, close };
  };
}

/** Returns a function that yields the current list; undefined without one. */
function openPeers({ peers, peersFile }: ServeOptions, { log }: Runtime): (() => readonly string[]) | undefined {
  if (peersFile !== undefined) {
    const parse = (bytes: Buffer): readonly string[] => parsePeers(decodeText(bytes), log);
    return reloaded(log, [{ flag: 'peers-file', path: peersFile }], { parse, subject: 'list of peers', code: 'CONCLAVE_PEERS_KEPT' });
  }
  const list = peers === undefined ? undefined : parsePeers(peers, log);
  return list && (() => list);
}

function withEntry(peers: readonly string[], address: string): readonly string[] {
  return peers.includes(address) ? peers : [...peers, address].sort();
}

async function ownAddress(options: ServeOptions, peers: readonly string[] | undefined, state: ServeState | undefined): Promise<string> {
  const stored = state?.member?.address;
  const find = async (): Promise<string> => {
    if (options.advertise !== undefined) return parseAddress(options.advertise);
    if (peers === undefined) return stored ?? parseAddress(hostname());
    return await findOwnAddress(peers, stored);
  };
  const address = await find();
  if (peers?.includes(address) === false)
    throw new TypeError(`--advertise ${address} is not in the list of peers: write it as it is there`);
  if (stored === undefined || stored === address) return address;
  throw new TypeError(
    `${options.dataDir} has the data of the member ${stored}, but this machine is ${address}. ` +
      'Check --data-dir and --advertise. If this disk is a copy, or the cluster still serves without it, run "conclave serve reset" ' +
      `here with its --data-dir, and "conclave members remove ${shellWord(stored)}" only if no machine has that address any more. If most ` +
      'machines have new addresses, stop serve on all, run "conclave serve restore" on the one whose --dry-run shows the highest ' +
      'revision, and reset the others',
  );
}

/** Returns the host that stands for all interfaces. */
async function anyHost(): Promise<string> {
  return await tryPort('::', 0).then(
    () => '::',
    () => '0.0.0.0',
  );
}

async function checkPort(url: string, address: string): Promise<void> {
  const parsed = parseListenUrl(url);
  if (parsed.kind !== 'tcp') return;
  await tryPort(parsed.host === 'localhost' ? '127.0.0.1' : parsed.host, parsed.port).catch((error: unknown) => {
    const cause = hasCode(error, 'EADDRINUSE') ? 'another process listens there' : messageWithCauses(error);
    const ports = `${portOf(address, 'client')} to ${portOf(address, 'status')}`;
    throw new TypeError(
      `cannot listen at port ${parsed.port}: ${cause}. Free the ports ${ports}, or give this machine another as host:port`,
    );
  });
}

async function tryPort(host: string, port: number): Promise<void> {
  const server = createServer((socket) => socket.destroy());
  await bind(server, { host, port });
  await new Promise((resolve) => server.close(resolve));
}

/** Refuses an unusable folder, unless a cluster may exist: that may need this machine, and the backups will report the cause. */
async function checkBackups(folder: BackupFolder, state: ServeState | undefined, { log }: Runtime): Promise<void> {
  const warn = (error: unknown): void => log.warn({}, messageWithCauses(error));
  // A machine that has had a member does not wait, because the folder may hang.
  if (state?.member !== undefined || state?.formerCluster !== undefined) return void folder.check().catch(warn);
  await folder.check().catch(async (error: unknown) => {
    const contents = error instanceof UnreachableFolderError ? 'unknown' : await folder.list().catch(() => undefined);
    if (contents !== 'unknown' && (contents === undefined || clustersOf(contents).length === 0)) throw error;
    warn(error);
  });
}
