import { KV } from '@conclave/protocol';
import { expect, vi } from 'vitest';
import type { Applied } from '../src/apply/apply.ts';
import type { DowngradeKind } from '../src/apply/downgrade.ts';
import { Replica } from '../src/replica/replica.ts';
import type { VirtualCluster } from './virtual-cluster.ts';

/** Proposes the entry with which 0.8.0 begins a downgrade. No request leads to it, so another one reveals the leader's replica. */
export async function beginDowngrade(world: VirtualCluster, kind: DowngradeKind): Promise<void> {
  const propose = vi.spyOn(Replica.prototype, 'propose');
  await world.ask(world.leader, KV.methods.deleteRange, { key: Buffer.from('no such key') });
  const replica = propose.mock.contexts[0] as Replica<Applied>;
  propose.mockRestore();
  expect(await world.runtime.run(replica.propose(kind, new Uint8Array(0)))).toMatchObject({ kind });
}
