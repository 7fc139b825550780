import type { Namespace } from '@conclave/sdk';
import { notGenerator } from '@conclave/sdk/internal';
import { assertClient, type StartOptions, toName } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, OptionTable, rule, shared, startRules } from '../core/options.ts';
import { type ShardItems, toItemList } from './item-list.ts';
import type { ShardBody } from './ownership.ts';
import { ShardGroup } from './shard-group.ts';

/** Options of {@link shards}. */
export interface ShardsOptions extends StartOptions {
  /** Time after which the items of a member that died move, in whole seconds from 1. Default: 10. */
  readonly ttlSeconds?: number | undefined;
  /**
   * Time for which the members must stay the same before items are taken from live owners, in milliseconds. Items without an owner
   * never wait. The value of the oldest member counts. Default: 5,000.
   */
  readonly settleMs?: number | undefined;
  /** Text that the other members and operators see, such as an address. At most 1,024 bytes. Default: empty. */
  readonly value?: string | undefined;
  /** For tests: owns all items without a store, and the client may be undefined. Default: false. */
  readonly fixed?: boolean | undefined;
}

const valueBytesMax = 1_024;
const shardsOptions = new OptionTable<ShardsOptions>('shards', {
  ...startRules,
  ttlSeconds: shared.ttlSeconds,
  settleMs: rule('a finite number of 0 or more', (value) => Number.isFinite(value) && (value as number) >= 0),
  value: rule(
    `a string of at most ${valueBytesMax} bytes`,
    (value) => typeof value === 'string' && Buffer.byteLength(value) <= valueBytesMax,
  ),
  fixed: aBoolean,
});

/**
 * Joins a group whose live members share the items evenly, and runs the body for each item that this member owns. An item has one
 * owner at a time, and its old body has ended before the new one starts, unless the old owner has lost its lease. Resolves when this
 * process is a member; its items follow.
 *
 * @param items - at most 50,000 different strings of 1 to 512 bytes, and 1 MiB as JSON; or their number
 * @throws ConclaveError `invalid-argument`, `cancelled`, `deadline-exceeded`, `permission-denied`, …
 * @example
 * ```ts
 * import { once } from 'node:events';
 * import { shards } from '@conclave/recipes/kit';
 *
 * const group = await shards(client, 'tenants', ['acme', 'globex'], async ({ item, token, signal }) => {
 *   console.log('serving', item, token);
 *   if (!signal.aborted) await once(signal, 'abort');
 * });
 * await group.close();
 * ```
 */
export function shards(
  client: Namespace | undefined,
  name: string,
  items: ShardItems,
  body: ShardBody,
  options?: ShardsOptions,
): Promise<ShardGroup>;
export function shards(
  client: Namespace | undefined,
  name: string,
  items: ShardItems,
  options: ShardsOptions | undefined,
  body: ShardBody,
): Promise<ShardGroup>;
export function shards(
  client: Namespace | undefined,
  name: string,
  items: ShardItems,
  ...rest: readonly (ShardsOptions | ShardBody | undefined)[]
): Promise<ShardGroup> {
  return quietAtClose(join(client, { name, items }, rest));
}

async function join(
  given: Namespace | undefined,
  { name: givenName, items }: { readonly name: string; readonly items: ShardItems },
  rest: readonly (ShardsOptions | ShardBody | undefined)[],
): Promise<ShardGroup> {
  const [body, unchecked] = (typeof rest[0] === 'function' ? rest : [rest[1], rest[0]]) as [ShardBody, ShardsOptions?];
  const name = toName(givenName, 'a group');
  const list = toItemList(items);
  if (typeof body !== 'function') throw invalidArgument('shards needs a function that works on one item until its signal aborts');
  const options = shardsOptions.check(unchecked);
  const { ttlSeconds = 10, settleMs = 5_000, value = '', fixed: isFixed = false } = options;
  const client = isFixed && given === undefined ? await offlineClient() : given;
  assertClient(client);
  const group = new ShardGroup({ client, name, list, body: notGenerator(body), value, ttlSeconds, settleMs, isFixed });
  await group.open(options);
  return group;
}
