import { isError } from '@conclave/wire';
import { parseDuration } from '../duration.ts';

export interface JwtOptions {
  readonly signMethod: string;
  /** Paths; empty if not given. */
  readonly privateKeyFile: string;
  readonly publicKeyFile: string;
  readonly ttlMs: number;
  /** Names of options without an effect. */
  readonly unknown: readonly string[];
}

const signMethods = [...['RS', 'PS', 'ES', 'HS'].flatMap((family) => [256, 384, 512].map((bits) => `${family}${bits}`)), 'EdDSA'];

/**
 * Parses the value of `--auth-token`. An empty value turns logins by password off. Errors quote no value, because it may be a secret.
 *
 * @throws TypeError
 */
export function parseTokenOptions(text: string): 'none' | 'simple' | JwtOptions {
  const [type, ...pairs] = text.split(',').map((part) => part.trim());
  if (type === '') return 'none';
  if (type === 'simple') return 'simple';
  if (type !== 'jwt') throw invalid('unknown type: use simple or jwt');
  const given = new Map<string, string>();
  for (const pair of pairs) {
    const [, name, value = ''] = /^([^=]+)=(.*)$/.exec(pair) ?? [];
    if (name === undefined) throw invalid('write each option as name=value, with commas between them');
    if (given.has(name)) throw invalid(`${shownName(name)} is given twice`);
    given.set(name, value);
  }
  return jwtOptionsOf(Object.fromEntries(given));
}

/** Returns why a value of `--auth-token` is refused; undefined if it is accepted. */
export function tokenOptionsProblem(text: string): string | undefined {
  try {
    parseTokenOptions(text);
    return undefined;
  } catch (error) {
    return isError(error) ? error.message : String(error);
  }
}

function jwtOptionsOf(given: Readonly<Record<string, string>>): JwtOptions {
  const { 'sign-method': signMethod = '', 'priv-key': privateKeyFile = '', 'pub-key': publicKeyFile = '', ttl, ...others } = given;
  if (!signMethods.includes(signMethod)) throw invalid(`set sign-method to one of ${signMethods.join(', ')}`);
  if (privateKeyFile === '' && signMethod.startsWith('HS')) throw invalid(`${signMethod} needs priv-key, a file with the secret`);
  if (privateKeyFile === '' && publicKeyFile === '') throw invalid('set priv-key to issue tokens, or pub-key to only verify them');
  try {
    return { signMethod, privateKeyFile, publicKeyFile, ttlMs: parseDuration(ttl || '5m'), unknown: Object.keys(others).map(shownName) };
  } catch {
    throw invalid('ttl is not a duration such as 90s or 10m');
  }
}

/** Hides a name that may be a part of a secret with a comma in it. */
function shownName(name: string): string {
  return /^[a-z_-]{1,16}$/.test(name) ? name : 'an option';
}

function invalid(reason: string): TypeError {
  return new TypeError(`--auth-token: ${reason}`);
}
