import type { Runtime } from '@conclave/wire';
import type { AuthTable } from '../auth/auth-table.ts';
import { refusal } from '../refusal.ts';
import { defaultSettings, type MemberSettings } from '../settings.ts';
import { SimpleTokens } from './simple-tokens.ts';
import { parseTokenOptions } from './token-options.ts';
import type { Tokens } from './tokens.ts';

const noTokens: Tokens = { issue: () => Promise.reject(refusal('authentication-failed')), identify: () => undefined };

/** Returns the tokens that the settings ask for. Rejects with a TypeError for unusable keys. */
export async function openTokens(runtime: Runtime, table: AuthTable, settings: MemberSettings): Promise<Tokens> {
  const options = parseTokenOptions(settings.authToken);
  if (options === 'none') return noTokens;
  if (options === 'simple')
    return new SimpleTokens(runtime, table, 1000 * (settings.authTokenTtlSeconds || defaultSettings.authTokenTtlSeconds));
  const { SignedTokens } = await import('./signed-tokens.ts');
  return new SignedTokens(runtime, options);
}
