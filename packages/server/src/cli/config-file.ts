import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { isMap } from 'node:util/types';
import { isError } from '@conclave/wire';
import { decodeText } from '../decode-text.ts';
import type { Setting } from '../settings.ts';
import { type GivenFlags, parseValue, settingNamed, UsageError } from './flag.ts';

/** Sections of etcd's file. Each returns the flag that a key in it stands for. */
const sections: ReadonlyMap<string, (key: string) => string> = new Map<string, (key: string) => string>([
  ['client-transport-security', (key) => key.replace(/^allowed-/, 'client-cert-$&').replace(/^crl-/, 'client-$&')],
  ['peer-transport-security', (key) => `peer-${key.replace(/^allowed-/, 'cert-$&')}`],
  ['socket-options', (key) => `socket-${key}`],
  ['discovery-config', (key) => `discovery-${key}`],
]);

interface Entry {
  /** Key as the file has it, after its section and a dot. */
  readonly key: string;
  readonly flag: string;
  readonly value: unknown;
}

/**
 * Reads etcd's configuration file: YAML or JSON, with the names of the flags as keys in any letter case. A key without a value
 * counts as unset.
 *
 * @throws UsageError with the path, and the line or the key
 */
export function readConfigFile(flags: readonly Setting[], path: string): GivenFlags {
  const values = new Map<string, unknown>();
  const keys = new Map<string, string>();
  const warnings: string[] = [];
  for (const { key, flag, value } of entriesOf(parseYaml(readText(path), path), path)) {
    const setting = settingNamed(flags, flag);
    if (setting === undefined) {
      // The server would admit more clients or members than the operator meant to.
      if (/transport.security/i.test(key)) throw new UsageError(1, `${path}: the TLS setting ${key} is unknown. Correct or remove it`);
      warnings.push(`${path}: ${key} is unknown and has no effect. Run conclave-server --help to list the settings`);
      continue;
    }
    const earlier = keys.get(setting.flag);
    if (earlier !== undefined) throw new UsageError(1, `${path}: ${earlier} and ${key} are the same setting. Remove one of them`);
    keys.set(setting.flag, key);
    const text = flagText(setting, value);
    if (text === undefined) throw new UsageError(1, `${path}: ${key} must have a single value or a list. Check the indentation below it`);
    values.set(setting.flag, parseValue(setting, text, 1, `${key} in ${path}`));
  }
  return { values, warnings };
}

function readText(path: string): string {
  let bytes: Buffer;
  try {
    bytes = readFileSync(path);
  } catch (error) {
    throw new UsageError(1, `cannot read --config-file ${path}: ${isError(error) ? error.message : String(error)}`);
  }
  try {
    return decodeText(bytes);
  } catch (error) {
    throw new UsageError(1, `${path} is ${isError(error) ? error.message : String(error)}`);
  }
}

/** Returns maps, arrays, null and strings: a name such as `007` stays as it is written. */
function parseYaml(text: string, path: string): unknown {
  // Loaded here, because most starts have no file.
  const { parseDocument } = createRequire(import.meta.url)('yaml') as typeof import('yaml');
  const faultAt = (offset: number, message: string) => new UsageError(1, `${path}:${text.slice(0, offset).split('\n').length}: ${message}`);
  const noBreakSpace = text.search(/^[^#\n]*\u00A0/m);
  if (noBreakSpace >= 0) throw faultAt(noBreakSpace, 'the line has a no-break space. Replace it with a normal space');
  const document = parseDocument(text, { schema: 'failsafe', customTags: ['null'], merge: true, prettyErrors: false, logLevel: 'error' });
  const [fault] = document.errors;
  if (fault?.code === 'MULTIPLE_DOCS') throw faultAt(fault.pos[0], 'a second document begins here. Remove the line ---');
  if (fault !== undefined) throw faultAt(fault.pos[0], fault.message);
  try {
    return document.toJS({ mapAsMap: true });
  } catch (error) {
    throw new UsageError(1, `${path}: ${isError(error) ? error.message : String(error)}`);
  }
}

function entriesOf(content: unknown, path: string): readonly Entry[] {
  return pairsOf(content, path).flatMap(([key, value]) => {
    const flagOf = sections.get(key.toLowerCase());
    if (flagOf === undefined) return [{ key, flag: key.toLowerCase(), value }];
    return pairsOf(value, `${key} in ${path}`).map(([inner, item]) => ({
      key: `${key}.${inner}`,
      flag: flagOf(inner.toLowerCase()),
      value: item,
    }));
  });
}

/** Returns the keys of a map that have a value. */
function pairsOf(map: unknown, where: string): readonly (readonly [string, unknown])[] {
  if (map === null) return [];
  if (!isMap(map)) throw new UsageError(1, `${where} must be YAML with lines of the form "key: value"`);
  const isEmpty = (value: unknown): boolean => value === null || value === '' || (Array.isArray(value) && value.length === 0);
  return [...map].filter(([, value]) => !isEmpty(value)).map(([key, value]) => [String(key), value]);
}

/** Returns the value as the command line would have it; undefined if it is nested. */
function flagText({ type }: Setting, value: unknown): string | undefined {
  const items: unknown[] = Array.isArray(value) ? value : [value];
  if (!items.every((item) => typeof item === 'string')) return undefined;
  const text = items.join(',').trim();
  if (type === 'boolean') return text.replace(/^(y|yes|on)$/i, 'true').replace(/^(n|no|off)$/i, 'false');
  // Templates write large numbers as 8.589934592e+09.
  const number = Number(text.replaceAll('_', ''));
  if (text === '' || !Number.isSafeInteger(number)) return text;
  if (type === 'duration') return `${number}ns`;
  return type === 'count' || type === 'integer' ? String(number) : text;
}
