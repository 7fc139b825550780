/** Chooses what a waiting call of an owner reads and watches. See "Waiting owners" in DESIGN.md. */

import { type KeyValue, list, type Namespace, prefix } from '@conclave/sdk';
import { Gate } from '@conclave/sdk/internal';
import { ownershipIn } from './holder.ts';
import type { OwnerClaim } from './owner-entry.ts';
import { oldestFirst, type TurnRule, type Wake } from './turn.ts';

/** Time after which a client forgets what it has read of a queue. Until then, its reading also has the keys that have left. */
const keptMs = 60_000;

/** Owners that a client has seen in one queue. */
interface Reading {
  /** Lets one call read at a time, so that the next finds most keys read. */
  readonly gate: Gate;
  /** Token of the oldest key of each owner. */
  readonly oldest: Map<string | undefined, bigint>;
  /** Revision up to which the keys were read. */
  revision: bigint;
}

const readingsByClient = new WeakMap<Namespace, Map<string, Reading>>();

/** Returns the rule for the keys with this token. Without an older key of their owner, they wait like those of a plain lock. */
export async function ruleFor(claim: OwnerClaim, token: bigint): Promise<TurnRule> {
  const readings = await Promise.all(claim.queues.map((queue) => readUpTo(claim.client, queue, token)));
  return readings.every(({ oldest }) => oldest.get(claim.owner) === token) ? oldestFirst : ownerRule(claim);
}

/** Reads those keys of a queue that no call of the client has read yet, unless the key with this token was read already. */
async function readUpTo(client: Namespace, queue: string, token: bigint): Promise<Reading> {
  const readings = readingsByClient.getOrInsertComputed(client, () => new Map());
  const reading = readings.getOrInsertComputed(queue, () => {
    client.runtime.timer(keptMs, () => readings.delete(queue), { background: true });
    return { gate: new Gate(1), oldest: new Map(), revision: 0n };
  });
  await reading.gate.pass(async () => {
    if (reading.revision >= token) return;
    const unread = { sort: { by: 'createRevision' }, minCreateRevision: reading.revision + 1n } as const;
    const { kvs, revision } = await client.list(prefix(`${queue}/`), unread);
    for (const { value, createRevision } of kvs) reading.oldest.getOrInsert(ownershipIn(value)?.owner, createRevision);
    reading.revision = revision;
  });
  return reading;
}

/**
 * Ends the wait when the waiter is the oldest, or an older entry of its owner is. It therefore also watches the oldest entry of the owner
 * in each queue, and the key before that.
 */
function ownerRule(claim: OwnerClaim): TurnRule {
  const sort = { by: 'createRevision', order: 'descend' } as const;
  return {
    reads: (queues, before) =>
      queues.map((queue) => list(prefix(`${queue}/`), before === undefined ? { sort } : { sort, maxCreateRevision: before - 1n })),
    judge(queues, found) {
      const wait = oldestFirst.judge(queues, found);
      if (wait === undefined || claim.entryIn(found.map((older) => older.at(-1))) !== undefined) return undefined;
      const watched = new Map<bigint, Wake>();
      const watch = (kv: KeyValue | undefined, onPut: boolean): unknown => kv && watched.set(kv.createRevision, { keys: kv.key, onPut });
      for (const older of found) {
        const at = older.findLastIndex((kv) => claim.isOwn(kv));
        if (at < 0) continue;
        watch(older[at], true);
        watch(older[at + 1], false);
      }
      return { ...wait, wakes: [...wait.wakes, ...watched.values()] };
    },
  };
}
