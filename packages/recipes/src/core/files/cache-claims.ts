import { resolve } from 'node:path';
import type { Namespace } from '@conclave/sdk';
import { invalidArgument } from '../errors.ts';

/** Recipe that saves its state in a cache file. */
interface CacheUser {
  readonly client: Namespace;
  /** For messages, such as `the flags of shop`. */
  readonly subject: string;
  /** Prefix of the keys that the file stands for. */
  readonly home: string;
  /** Aborted when the recipe closes. */
  readonly signal: AbortSignal;
}

let claims: readonly (CacheUser & { readonly file: string })[] = [];

/**
 * Reserves a cache file within this process, until the recipe or its client closes. Recipes with the same keys may share one, as after
 * a hot reload.
 *
 * @throws ConclaveError `invalid-argument` if they would overwrite each other, which only an outage would show
 */
export function claimCache(path: string, user: CacheUser): void {
  const file = resolve(String(path));
  const keysOf = ({ client, home }: CacheUser): string => `${client.context.prefix} ${home}`;
  claims = claims.filter(({ client, signal }) => !signal.aborted && !client.context.closed.aborted);
  const other = claims.find((claim) => claim.file === file && keysOf(claim) !== keysOf(user));
  if (other !== undefined)
    throw invalidArgument(
      `the cache ${path} is open for ${other.subject}, so ${user.subject} would overwrite it: give each a file of its own`,
    );
  claims = [...claims, { ...user, file }];
}
