import type { Runtime } from '@conclave/wire';
import { refusal } from '../refusal.ts';
import { defaultSettings, type MemberSettings } from '../settings.ts';
import { SimpleTokens, type TokenHost } from './simple-tokens.ts';
import { type JwtOptions, parseTokenOptions } from './token-options.ts';
import type { TokenKeys, Tokens } from './tokens.ts';

const noTokens: Tokens = { issue: () => Promise.reject(refusal('authentication-failed')), identify: () => undefined };

const derivedJwt: JwtOptions = { signMethod: 'HS256', privateKeyFile: '', publicKeyFile: '', ttlMs: 3_600_000, unknown: [] };

/**
 * Returns the tokens that the settings ask for. Rejects with a TypeError for unusable keys.
 *
 * @param keys - yields the current secret keys for JWTs of one hour, which then replace the tokens of the settings
 */
export async function openTokens(runtime: Runtime, host: TokenHost, settings: MemberSettings, keys?: () => TokenKeys): Promise<Tokens> {
  const options = keys === undefined ? parseTokenOptions(settings.authToken) : derivedJwt;
  if (options === 'none') return noTokens;
  if (options === 'simple')
    return new SimpleTokens(runtime, host, 1000 * (settings.authTokenTtlSeconds || defaultSettings.authTokenTtlSeconds));
  const { SignedTokens } = await import('./signed-tokens.ts');
  return new SignedTokens(runtime, options, keys);
}
