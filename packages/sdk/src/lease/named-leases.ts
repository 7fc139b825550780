import type { Engine } from '../connection/engine.ts';
import type { PutOptions } from '../kv/operation.ts';
import { toId } from '../kv/text.ts';
import type { Operation } from '../kv/txn-result.ts';

/** Lease ids that the recent puts of each client have passed directly. The `Lease` objects do not know that they have these keys. */
const named = new WeakMap<Engine, Set<bigint>>();
const namedMax = 4_096;

export function noteNamedLease(engine: Engine, options: PutOptions | undefined): void {
  const lease = options?.lease;
  if (lease === undefined || typeof lease === 'object') return;
  const ids = named.getOrInsertComputed(engine, () => new Set());
  ids.add(toId(lease, 'lease'));
  if (ids.size > namedMax) ids.delete(ids.values().next().value as bigint);
}

export function noteNamedLeases(engine: Engine, operations: readonly Operation[]): void {
  for (const operation of operations) {
    if (operation.kind === 'put') noteNamedLease(engine, operation.options);
    if (operation.kind === 'txn') noteNamedLeases(engine, [...operation.success, ...operation.failure]);
  }
}

export function wasNamed(engine: Engine, id: bigint): boolean {
  return named.get(engine)?.has(id) === true;
}
