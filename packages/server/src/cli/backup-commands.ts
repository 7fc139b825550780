import { type BackupStatus, type RestoredMember, type RestoreOptions, restoreBackup, verifyBackup } from '../member/restore.ts';
import { salvageLines } from '../member/salvage-report.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { addressSettings, defaultSettings, quotaBytesOf, type Setting } from '../settings.ts';
import { flagsHelp, parseCluster, valuesOf } from './config.ts';
import { exitCodeOf } from './exit-code.ts';
import { type GivenFlags, readArguments, settingNamed, UsageError } from './flag.ts';

const skipHashCheck = {
  flag: 'skip-hash-check',
  type: 'boolean',
  default: false,
  help: "Accept a file whose checksum is missing or wrong. A copy of etcd's member/snap/db has none.",
} as const;

const restoreFlags = {
  dataDir: { ...addressSettings.dataDir, help: "Directory to create, missing or empty. Default: the name and '.etcd'." },
  name: addressSettings.name,
  peerUrls: addressSettings.peerUrls,
  initialCluster: { ...addressSettings.initialCluster, help: "All members of the new cluster: 'name=url,...'. Default: this member." },
  clusterToken: addressSettings.clusterToken,
  skipHashCheck,
  bumpRevision: {
    flag: 'bump-revision',
    type: 'count',
    default: undefined as number | undefined,
    help: 'Raise the revision by this number, and compact there. 0 keeps it, for a move. Default: by the clock, for a single member.',
  },
  markCompacted: {
    flag: 'mark-compacted',
    type: 'boolean',
    default: undefined as boolean | undefined,
    help: 'Has no effect: a raised revision is always compacted, so that watchers start over.',
  },
  salvage: {
    flag: 'salvage',
    type: 'boolean',
    default: false,
    help: 'Take what is intact from a damaged data directory, and list the losses. Drops leases, and raises the revision.',
  },
  mapBytes: { flag: 'initial-memory-map-size', type: 'count', default: 0, help: 'Has no effect: the map grows as needed.' },
} as const;

const formats = ['simple', 'json', 'table', 'fields'] as const;
type Format = (typeof formats)[number];

const verifyFlags = {
  skipHashCheck,
  format: {
    flag: 'write-out',
    alias: 'w',
    type: 'text',
    default: 'simple' as Format,
    values: formats,
    help: `Format: ${formats.join(', ')}.`,
  },
} as const;

const commands = {
  restore: {
    flags: Object.values(restoreFlags),
    help: 'Creates the data directory of one member of a new cluster.\nFILE is a backup of Conclave or etcd, or the data directory of a stopped member of Conclave.',
  },
  verify: { flags: Object.values(verifyFlags), help: 'Checks a backup, and prints its hash, revision, total keys and total size.' },
} as const;

type CommandName = 'restore' | 'verify';

type BackupCommand =
  | { readonly kind: 'restore'; readonly file: string; readonly options: RestoreOptions }
  | { readonly kind: 'verify'; readonly file: string; readonly skipHashCheck: boolean; readonly format: Format }
  | { readonly kind: 'help' };

export function isBackupCommand(name: string | undefined): name is CommandName {
  return name === 'restore' || name === 'verify';
}

/** Runs `conclave-server restore` or `verify`. Returns the exit code, and the text for stdout if it is 0, or else for stderr. */
export async function runBackupCommand(
  name: CommandName,
  argv: readonly string[],
): Promise<{ readonly code: number; readonly text: string }> {
  try {
    return { code: 0, text: `${await run(name, parseBackupCommand(name, argv))}\n` };
  } catch (error) {
    if (!(error instanceof UsageError)) return { code: exitCodeOf(error), text: `${messageWithCauses(error)}\n` };
    return { code: error.exitCode, text: `${error.message}\nRun conclave-server ${name} --help to list the flags.\n` };
  }
}

/**
 * Parses the arguments after the name of the command. Like etcdutl, it reads no environment variables.
 *
 * @throws UsageError
 */
export function parseBackupCommand(name: CommandName, argv: readonly string[]): BackupCommand {
  const { flags } = commands[name];
  const { files, rest } = splitFiles(flags, argv);
  const given = readArguments(flags, ['help', 'h'], rest);
  if (given.switches.size > 0) return { kind: 'help' };
  const [file] = files;
  if (file === undefined || files.length > 1) throw new UsageError(2, `${name} needs exactly one file, got ${files.join(', ') || 'none'}`);
  return name === 'restore'
    ? { kind: name, file, options: restoreOptionsOf(given) }
    : { kind: name, file, ...valuesOf(verifyFlags, given) };
}

/** Separates file names, which can appear anywhere, from flags and their values. */
function splitFiles(flags: readonly Setting[], argv: readonly string[]): { readonly files: string[]; readonly rest: string[] } {
  const isFile = (argument: string, at: number): boolean => {
    const before = settingNamed(flags, /^--?(.+)/.exec(argv[at - 1] ?? '')?.[1] ?? '');
    return !argument.startsWith('-') && (before === undefined || before.type === 'boolean');
  };
  return { files: argv.filter(isFile), rest: argv.filter((argument, at) => !isFile(argument, at)) };
}

function restoreOptionsOf(given: Pick<GivenFlags, 'values'>): RestoreOptions {
  const { dataDir, initialCluster, markCompacted, bumpRevision, mapBytes: _mapBytes, ...options } = valuesOf(restoreFlags, given);
  const { name, peerUrls } = options;
  if (markCompacted === (bumpRevision === 0))
    throw new UsageError(1, 'a restore compacts unless --bump-revision is 0: leave out --mark-compacted');
  return {
    ...options,
    ...(bumpRevision !== undefined && { bumpRevision }),
    dataDir: dataDir || `${name}.etcd`,
    initialCluster: initialCluster === '' ? { [name]: peerUrls } : parseCluster(initialCluster),
  };
}

async function run(name: CommandName, command: BackupCommand): Promise<string> {
  if (command.kind === 'help') {
    return `Usage: conclave-server ${name} FILE [flags]\n\n${commands[name].help}\n\n${flagsHelp(commands[name].flags)}`;
  }
  if (command.kind === 'verify')
    return statusText(await verifyBackup(command.file, { skipHashCheck: command.skipHashCheck }), command.format);
  return restoredText(await restoreBackup(command.file, command.options), command.options.dataDir);
}

export function restoredText(member: RestoredMember, dataDir: string): string {
  const { memberId, clusterId, revision, sizeBytes, neededQuotaBytes, salvage, rootPassword } = member;
  const verdict =
    neededQuotaBytes > quotaBytesOf(defaultSettings) ? 'The default of 2 GiB is too small.' : 'The default of 2 GiB is enough.';
  return [
    `Restored member ${memberId.toString(16)} of cluster ${clusterId.toString(16)} at revision ${revision} in ${dataDir}`,
    `The data takes ${sizeText(sizeBytes)}, and needs --quota-backend-bytes ${neededQuotaBytes} or more. ${verdict}`,
    ...(salvage === undefined ? [] : salvageLines(salvage)),
    ...(rootPassword === undefined
      ? []
      : [
          `The new password of root, which is shown only now: ${rootPassword}`,
          'Start conclave-server on the data. As root, add the users again, or run "conclave auth disable" if there were none.',
        ]),
  ].join('\n');
}

/** Formats the status as `etcdctl snapshot status` does. */
function statusText({ hash, revision, totalKeys, totalBytes }: BackupStatus, format: Format): string {
  if (format === 'json') return JSON.stringify({ hash, revision, totalKey: totalKeys, totalSize: totalBytes });
  if (format === 'fields') return `"Hash" : ${hash}\n"Revision" : ${revision}\n"Keys" : ${totalKeys}\n"Size" : ${totalBytes}`;
  const cells = [hash.toString(16), String(revision), String(totalKeys), sizeText(totalBytes)];
  if (format === 'simple') return cells.join(', ');
  const titles = ['HASH', 'REVISION', 'TOTAL KEYS', 'TOTAL SIZE'].map((title, at) => {
    const width = cells[at]!.length;
    return title.padStart((width + title.length) >> 1).padEnd(width);
  });
  const rule = `+-${titles.map((title) => '-'.repeat(title.length)).join('-+-')}-+`;
  const row = cells.map((cell, at) => cell.padStart(titles[at]!.length));
  return [rule, `| ${titles.join(' | ')} |`, rule, `| ${row.join(' | ')} |`, rule].join('\n');
}

/** Rounds twice, like etcdctl: to tenths, and from 10 on to a whole number, with halves going to the even one. */
function sizeText(bytes: number): string {
  const power = Math.floor(Math.log10(bytes) / 3);
  const amount = Math.round((bytes / 1000 ** power) * 10) / 10;
  const whole = amount % 2 === 0.5 ? Math.floor(amount) : Math.round(amount);
  return `${amount < 10 ? amount.toFixed(1) : whole} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`;
}
