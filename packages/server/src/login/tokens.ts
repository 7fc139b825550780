import type { KeyObject } from 'node:crypto';
import type { Identity } from '../auth/auth-table.ts';

/** Issues tokens after a login, and recognises them in later calls. */
export interface Tokens {
  /** @param announce - sends the digest of a token to all members, through the log */
  issue(identity: Identity, announce: (digest: Uint8Array) => Promise<unknown>): Promise<string>;
  /** Returns the identity of a token that this member knows to be valid. */
  identify(token: string): Identity | undefined;
  /** Examines a token that {@link identify} does not know. Resolves with true if it does from now on. */
  verify?(token: string): Promise<boolean>;
  stop?(): void;
}

/** The keys of JWTs. */
export interface TokenKeys {
  /** Undefined on a member that only verifies the tokens of another issuer. */
  readonly signing: KeyObject | undefined;
  readonly verifying: readonly KeyObject[];
}

/** Maximum of tokens that a member remembers. */
const maxTokens = 100_000;

/** Makes room for a token: deletes tokens from the start of the map while they have expired or are too many. Returns their keys. */
export function dropOldTokens(tokens: Map<string, { readonly expiresAt: number }>, now: number): string[] {
  const dropped: string[] = [];
  for (const [key, { expiresAt }] of tokens) {
    if (expiresAt > now && tokens.size < maxTokens) break;
    tokens.delete(key);
    dropped.push(key);
  }
  return dropped;
}
