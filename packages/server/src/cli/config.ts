import { isError } from '@conclave/wire';
import { parseListenUrl } from '../api/listener-url.ts';
import { durationText } from '../duration.ts';
import { parseRetention } from '../member/retention.ts';
import type { ServerOptions } from '../member/server-options.ts';
import type { InitialCluster } from '../membership/initial-cluster.ts';
import {
  addressSettings,
  commandSettings,
  type MemberSettings,
  memberSettings,
  type Setting,
  settings,
  settingsProblem,
  type ValuesOf,
} from '../settings.ts';
import { readConfigFile } from './config-file.ts';
import { type Environment, type GivenFlags, listOf, parseValue, readArguments, UsageError, variablesOf, withVariables } from './flag.ts';
import type { LogSettings } from './log.ts';
import { ignoredGates, rowsOf, unsupportedFlags } from './unsupported-flags.ts';

/** Every flag that the command knows. */
export const knownFlags: readonly Setting[] = [...settings, ...unsupportedFlags.flatMap(rowsOf)];

export type Command =
  | {
      readonly kind: 'serve';
      readonly options: ServerOptions & MemberSettings;
      readonly log: LogSettings;
      readonly warnings: readonly string[];
    }
  | { readonly kind: 'version' }
  | { readonly kind: 'help' };

/**
 * Parses the command line, and the environment or the configuration file, with etcd's precedence and errors.
 *
 * @throws UsageError with the exit code
 */
export function parseConfig(argv: readonly string[], env: Environment): Command {
  if (argv[0] === 'gateway' || argv[0] === 'grpc-proxy') {
    throw new UsageError(
      1,
      `there is no command ${argv[0]}. Run "etcd ${argv[0]}" in front of the members, or give clients all their URLs`,
    );
  }
  const { values, switches } = readArguments(knownFlags, ['version', 'help', 'h'], argv);
  if (switches.has('help') || switches.has('h')) return { kind: 'help' };
  if (switches.has('version')) return { kind: 'version' };
  const path = valuesOf(commandSettings, { values }).configFile || env['ETCD_CONFIG_FILE'] || '';
  const given = withLenientValues(withGates(path === '' ? withVariables(knownFlags, values, env) : fromFile(path, values, env)));
  const warnings = [...given.warnings, ...checkUnsupported(given)];
  const options = optionsOf(given);
  const problem = settingsProblem(options);
  if (problem !== undefined) throw new UsageError(1, problem);
  return { kind: 'serve', options, log: valuesOf(commandSettings, given), warnings };
}

/** Returns the settings of the file, with a warning that names the flags and variables which it overrides. */
function fromFile(path: string, flags: GivenFlags['values'], env: Environment): GivenFlags {
  const { values, warnings } = readConfigFile(knownFlags, path);
  const names = [...[...flags.keys()].map((flag) => `--${flag}`), ...variablesOf(env).map(([name]) => name)];
  const ignored = names.filter((name) => name !== '--config-file' && name !== 'ETCD_CONFIG_FILE');
  const { advertise } = addressSettings;
  return {
    // Unlike the command line, etcd's file may have listen-client-urls alone.
    values: new Map([[advertise.flag, advertise.default], ...values]),
    warnings: ignored.length === 0 ? warnings : [`ignoring ${ignored.join(', ')}: all settings come from ${path}`, ...warnings],
  };
}

/** Turns `--feature-gates` into values of flags, and warnings. */
function withGates(given: GivenFlags): GivenFlags {
  const values = new Map(given.values);
  const warnings = [...given.warnings];
  const { initialCorruptCheck } = memberSettings;
  for (const gate of valuesOf(commandSettings, given).featureGates.filter((text) => text !== '')) {
    const [name = '', text] = gate.split(/\s*=\s*/);
    if (text === undefined) throw new UsageError(2, `missing bool value for feature gate ${name}. Write ${name}=true or ${name}=false`);
    const isOn = parseValue(initialCorruptCheck, text, 2, `feature gate ${name}`);
    const reason = ignoredGates.get(name);
    if (name === 'InitialCorruptCheck') values.set(initialCorruptCheck.flag, isOn);
    else if (reason !== undefined) warnings.push(`feature gate ${name} has no effect. ${reason}`);
    else throw new UsageError(2, `unrecognized feature gate: ${name}. Only InitialCorruptCheck has an effect`);
  }
  return { values, warnings };
}

/** Replaces values that etcd starts with, although they mean nothing, by the defaults. */
function withLenientValues(given: GivenFlags): GivenFlags {
  const values = new Map(given.values);
  const warnings = [...given.warnings];
  const { autoCompactionMode: mode, autoCompactionRetention: retention, metrics } = memberSettings;
  if (values.get(retention.flag) === '') values.delete(retention.flag);
  if (values.get(mode.flag) === '') {
    if ((values.get(retention.flag) ?? '0') !== '0')
      warnings.push(`--${retention.flag} has no effect, because --${mode.flag} is empty. Set it to periodic or revision`);
    values.delete(mode.flag);
    values.delete(retention.flag);
  }
  const problem = values.has(metrics.flag) ? metrics.check(String(values.get(metrics.flag))) : undefined;
  if (problem !== undefined) {
    warnings.push(`--${metrics.flag} has no effect: ${problem}`);
    values.delete(metrics.flag);
  }
  return { values, warnings };
}

/**
 * Returns a warning for each given flag that has no effect.
 *
 * @throws UsageError for a refused flag, unless its value turns the feature off
 */
function checkUnsupported({ values }: GivenFlags): readonly string[] {
  const off: readonly unknown[] = [false, '', 'off'];
  const warnings: string[] = [];
  for (const group of unsupportedFlags) {
    for (const { flag } of rowsOf(group).filter((row) => values.has(row.flag))) {
      if (group.verdict === 'ignored') warnings.push(`--${flag} has no effect. ${group.reason}`);
      else if (!off.includes(values.get(flag))) throw new UsageError(1, `--${flag} is not supported. ${group.reason}`);
    }
  }
  return warnings;
}

/** Lists flags with their defaults and descriptions. */
export function flagsHelp(flags: readonly Setting[]): string {
  const lines = flags.map((setting) => {
    const { flag, alias, help } = setting;
    const value = defaultText(setting);
    return `  --${flag}${alias === undefined ? '' : `, --${alias}`}${value === '' ? '' : ` '${value}'`}\n    ${help}`;
  });
  return lines.join('\n');
}

/** Returns the text of `--help`. */
export function usage(): string {
  const head = [
    'Usage: conclave-server [flags]',
    '       conclave-server restore FILE [flags]   create a data directory from a backup',
    '       conclave-server verify FILE [flags]    check a backup',
    '',
    'Each flag is shown with its default. It can also be set by an environment variable: --data-dir by ETCD_DATA_DIR.',
    "A flag takes precedence over its variable. etcd's other flags are ignored or refused, with a message that says why.",
  ];
  return `${head.join('\n')}\n\n${flagsHelp(settings)}\n  --version\n    Show the versions.\n  --help\n    Show this help.\n`;
}

/** Returns the table of flags in docs/reference/server.md. */
export function flagsTable(): string {
  const rows = settings.map((setting) => {
    const { flag, alias, help } = setting;
    const value = defaultText(setting);
    const text = alias === undefined ? help : `${help} Also --${alias}.`;
    return `| \`--${flag}\` |${value === '' ? '' : ` \`${value}\``} | ${markdownOf(text)} |`;
  });
  return ['| flag | default | |', '|---|---|---|', ...rows, '| `--version`, `--help` | | |'].join('\n');
}

/** Headings of the ignored flags in the reference. The first pattern that matches a name decides for its whole group. */
const ignoredTopics: readonly (readonly [topic: string, names: RegExp])[] = [
  ['Storage', /wal|snapshot-|backend|mlock|fsync|defrag/],
  ['Compaction and leases', /compact|lease/],
  ['Members and sockets', /election-tick|raft|downgrade|version|socket/],
  ['Logs, profiles and traces', /log|pprof|tracing/],
  ['The v2 API and the proxy', /v2|--proxy/],
  ['Discovery', /discovery/],
  ['Other', /./],
];

/** Returns a table of the refused flags and a list of the ignored ones, in Markdown. */
export function unsupportedFlagsTable(): string {
  const namesOf = (group: (typeof unsupportedFlags)[number]): string =>
    rowsOf(group)
      .flatMap(({ flag, alias }) => (alias === undefined ? [`--${flag}`] : [`--${flag}`, `--${alias}`]))
      .join(', ');
  const refused = unsupportedFlags.filter(({ verdict }) => verdict === 'refused');
  const ignored = unsupportedFlags.filter(({ verdict }) => verdict === 'ignored');
  const topicOf = (group: (typeof unsupportedFlags)[number]): string | undefined =>
    ignoredTopics.find(([, names]) => names.test(namesOf(group)))?.[0];
  const listOf = (topic: string): string =>
    ignored
      .flatMap((group) => (topicOf(group) === topic ? rowsOf(group) : []))
      .map(({ flag, alias }) => `\`--${flag}\`${alias === undefined ? '' : '†'}`)
      .join(', ');
  const gates = [...ignoredGates.keys()].map((name) => `\`${name}\``);
  return [
    '| flag of etcd | effect |',
    '|---|---|',
    ...refused.map((group) => `| ${markdownOf(namesOf(group))} | Refused. ${markdownOf(group.reason)} |`),
    '',
    'The following are ignored. A flag with † is also ignored with `experimental-` before its name.',
    '',
    ...ignoredTopics.map(([topic]) => `- **${topic}:** ${listOf(topic)}`),
    `- **Feature gates:** ${gates.join(', ')}`,
  ].join('\n');
}

/** Marks quoted values and names of flags as code. */
function markdownOf(text: string): string {
  return text.replaceAll(/(?<!\w)'([^']+)'|(--[a-z\d=-]+)/g, '`$1$2`');
}

function defaultText({ type, default: value }: Setting): string {
  const text = type === 'duration' ? durationText(Number(value)) : String(value);
  return value === undefined ? '' : text;
}

function optionsOf(given: GivenFlags): ServerOptions & MemberSettings {
  const { name, dataDir, listen, initialCluster, ...address } = valuesOf(addressSettings, given);
  const member = valuesOf(memberSettings, given);
  if (given.values.has(addressSettings.listen.flag) && listen.length > 0 && !given.values.has(addressSettings.advertise.flag)) {
    throw new UsageError(1, '--advertise-client-urls is required when --listen-client-urls is set explicitly');
  }
  for (const url of [...listen, ...address.listenPeers, ...address.listenHttp, ...address.listenMetrics]) checkBinding(url);
  const shared = address.listenHttp.find((url) => listen.includes(url) && !url.endsWith(':0'));
  if (shared !== undefined)
    throw new UsageError(1, `cannot bind both --listen-client-urls and --listen-client-http-urls on the same url ${shared}`);
  return {
    ...member,
    ...address,
    name,
    dataDir: dataDir || `${name}.etcd`,
    listen: listen.length > 0 ? listen : addressSettings.listen.default,
    initialCluster: parseCluster(initialCluster || defaultCluster(name, address.peerUrls)),
    autoCompactionRetention: retentionOf(member.autoCompactionMode, String(member.autoCompactionRetention)),
  };
}

/** Returns the value of each row: the given one, or the default. */
export function valuesOf<Rows extends Readonly<Record<string, Setting>>>(
  rows: Rows,
  { values }: Pick<GivenFlags, 'values'>,
): ValuesOf<Rows> {
  const entries = Object.entries(rows).map(([name, { flag, default: fallback }]) => [name, values.has(flag) ? values.get(flag) : fallback]);
  return Object.fromEntries(entries) as ValuesOf<Rows>;
}

function checkBinding(url: string): void {
  try {
    parseListenUrl(url);
  } catch (error) {
    throw new UsageError(1, isError(error) ? error.message : String(error));
  }
}

function retentionOf(mode: MemberSettings['autoCompactionMode'], text: string): number {
  const retention = parseRetention(mode, text);
  if (retention !== undefined) return retention;
  const problem = /^[-+]?\d*\.?\d*$/.test(text) ? `missing unit in duration "${text}"` : `invalid duration "${text}"`;
  throw new UsageError(1, `error parsing CompactionRetention: time: ${problem}`);
}

/** Returns the founders without `--initial-cluster`, which is this member. etcd does the same, but only with `--name`. */
function defaultCluster(name: string, peerUrls: readonly string[]): string {
  return name === '' ? '' : peerUrls.map((url) => `${name}=${url}`).join(',');
}

/** Parses `name=url,...`, where a name may appear several times. Does not check the URLs: most starts ignore them. */
export function parseCluster(text: string): InitialCluster {
  const urlsByName = new Map<string, string[]>();
  // As in etcd, a comma too many is ignored. A loop in a template often leaves one.
  for (const entry of listOf(text).filter((one) => one !== '')) {
    const equals = entry.indexOf('=');
    const [member, url] = equals < 0 ? [entry, ''] : [entry.slice(0, equals), entry.slice(equals + 1).trim()];
    urlsByName.getOrInsert(member, []).push(url);
  }
  return Object.fromEntries(urlsByName);
}
