import { isError } from '@conclave/wire';
import { mayBeSecret } from '@conclave/wire/certificates';
import { parseDuration } from '../duration.ts';
import { checkUrl } from '../membership/member-url.ts';
import type { Setting } from '../settings.ts';

/** A command line or an environment that the command refuses. */
export class UsageError extends Error {
  /** Exit code, as in etcd: 2 for an unknown flag or an invalid value, 1 for values that contradict each other. */
  readonly exitCode: 1 | 2;

  constructor(exitCode: 1 | 2, message: string) {
    super(message);
    this.name = 'UsageError';
    this.exitCode = exitCode;
  }
}

export interface GivenFlags {
  /** Parsed values, by the flag's current name. Without the flags that were not given. */
  readonly values: ReadonlyMap<string, unknown>;
  readonly warnings: readonly string[];
}

/** Returns the row with this name or earlier name. */
export function settingNamed(flags: readonly Setting[], name: string): Setting | undefined {
  return flags.find(({ flag, alias }) => name === flag || name === alias);
}

/**
 * Adds the environment variables to the values of the command line: `ETCD_` and the flag's name in capitals. A flag takes
 * precedence over its variable; an empty variable counts as unset.
 *
 * @throws UsageError in etcd's words
 */
export function withVariables(flags: readonly Setting[], given: GivenFlags['values'], env: Environment): GivenFlags {
  const values = new Map(given);
  const warnings: string[] = [];
  for (const [variable, text] of variablesOf(env)) {
    const setting = settingNamed(flags, variable.slice('ETCD_'.length).toLowerCase().replaceAll('_', '-'));
    if (setting === undefined) warnings.push(`unrecognized environment variable ${variable}`);
    else if (given.has(setting.flag)) warnings.push(`environment variable ${variable} is shadowed by the command-line flag`);
    else values.set(setting.flag, parseValue(setting, text, 1, variable));
  }
  return { values, warnings };
}

export type Environment = Readonly<Record<string, string | undefined>>;

/** Returns the names and values of the `ETCD_` variables that are set. */
export function variablesOf(env: Environment): readonly (readonly [string, string])[] {
  return Object.entries(env).flatMap(([name, text = '']) => (name.startsWith('ETCD_') && text !== '' ? [[name, text] as const] : []));
}

/**
 * Reads `--flag value`, `--flag=value` and the same with one dash. Returns the values by flag, and the switches that were given
 * alone or with `=true`.
 *
 * @throws UsageError in etcd's words
 */
export function readArguments(
  flags: readonly Setting[],
  switches: readonly string[],
  argv: readonly string[],
): { readonly values: GivenFlags['values']; readonly switches: ReadonlySet<string> } {
  const values = new Map<string, unknown>();
  const on = new Set<string>();
  const rest = [...argv];
  for (let argument = rest.shift(); argument !== undefined; argument = rest.shift()) {
    const [, name, equals, attached = ''] = /^--?([^-=][^=]*)(=(.*))?$/s.exec(argument) ?? [];
    if (name === undefined)
      throw new UsageError(1, `${mayBeSecret(argument) ? 'an argument that looks like a key' : `'${argument}'`} is not a valid flag`);
    if (switches.includes(name)) {
      if (equals === undefined || attached === 'true') on.add(name);
      continue;
    }
    const setting = settingNamed(flags, name);
    if (setting === undefined) throw new UsageError(2, `flag provided but not defined: -${name}`);
    if (setting.type === 'boolean') {
      // Its value can only follow an equals sign.
      values.set(setting.flag, booleanOf(name, equals === undefined ? 'true' : attached));
      continue;
    }
    const text = equals === undefined && setting.type !== 'switch' ? rest.shift() : attached;
    if (text === undefined) throw new UsageError(2, `flag needs an argument: -${name}`);
    values.set(setting.flag, parseValue(setting, text, 2, `flag -${name}`));
  }
  return { values, switches: on };
}

/** Follows the error of etcd, which does not say what it expects. */
const forms: Readonly<Partial<Record<Setting['type'], string>>> = {
  count: 'a whole number of at least 0, without a unit',
  integer: 'a whole number without a unit',
  duration: 'a duration with a unit, such as 300ms, 5s or 1h30m',
};

/** @throws UsageError that names the text and `where` it stands */
export function parseValue({ type, values }: Setting, text: string, exitCode: 1 | 2, where: string): unknown {
  try {
    if (values === undefined) return parsers[type](text);
    // etcd takes a log level in capitals.
    if (!values.includes(text.toLowerCase())) throw new Error('invalid value');
    return text.toLowerCase();
  } catch (error) {
    const reason = isError(error) ? error.message : String(error);
    const advice = forms[type] === undefined || values !== undefined ? '' : `; expected ${forms[type]}`;
    throw new UsageError(exitCode, `invalid value ${JSON.stringify(text)} for ${where}: ${reason}${advice}`);
  }
}

function booleanOf(name: string, text: string): boolean {
  const value = booleans.get(text);
  if (value === undefined) throw new UsageError(2, `invalid boolean value ${JSON.stringify(text)} for -${name}: parse error`);
  return value;
}

/** The spellings that Go accepts. */
const booleans: ReadonlyMap<string, boolean> = new Map(
  ['1', 't', 'T', 'TRUE', 'true', 'True', '0', 'f', 'F', 'FALSE', 'false', 'False'].map((text, at) => [text, at < 6]),
);

const parsers: Readonly<Record<Setting['type'], (text: string) => unknown>> = {
  text: (text) => text,
  switch: (text) => text,
  list: listOf,
  urls: parseUrls,
  boolean: parseBoolean,
  count: parseCount,
  integer: parseInteger,
  duration: parseDuration,
};

function parseBoolean(text: string): boolean {
  const value = booleans.get(text);
  if (value === undefined) throw new Error('parse error');
  return value;
}

/** Parses a whole number, with or without a sign. */
function parseInteger(text: string): number {
  return text.startsWith('-') ? -parseCount(text.slice(1)) : parseCount(text.replace(/^\+/, ''));
}

/** Parses a whole number of at least 0. As in Go, it may begin with `0x`, `0o` or `0b`, and have underscores between its digits. */
function parseCount(text: string): number {
  const value = Number(text.replaceAll('_', ''));
  if (!/^(\d(_?\d)*|0[xob](_?[\da-f])+)$/i.test(text) || Number.isNaN(value)) throw new Error('parse error');
  if (!Number.isSafeInteger(value)) throw new Error('value out of range');
  return value;
}

function parseUrls(text: string): readonly string[] {
  const urls = listOf(text);
  for (const url of urls) checkUrl(url);
  return urls;
}

/** Splits a comma-separated list. */
export function listOf(text: string): readonly string[] {
  return text === '' ? [] : text.split(',').map((part) => part.trim());
}
