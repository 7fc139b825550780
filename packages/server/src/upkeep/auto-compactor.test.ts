import { CompactionRequest } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { describe, expect, it } from 'vitest';
import type { Applied } from '../apply/apply.ts';
import { AutoCompactor } from './auto-compactor.ts';

const minute = 60_000;
const hour = 60 * minute;

/** A store that grows by one revision per minute. By default, the member leads. */
function running(autoCompactionMode: 'periodic' | 'revision', autoCompactionRetention: number) {
  const runtime = new VirtualRuntime();
  const compacted: { readonly at: number; readonly revision: number }[] = [];
  const world = { isLeader: true, failures: 0, compactRevision: -1 };
  const mvcc = {
    get revision() {
      return 1 + Math.floor(runtime.monotonic() / minute);
    },
    get compactRevision() {
      return world.compactRevision;
    },
  };
  const replica = {
    get isLeader() {
      return world.isLeader;
    },
    propose(_kind: 'compaction', body: Uint8Array): Promise<Applied> {
      if (world.failures-- > 0) return Promise.reject(new Error('etcdserver: request timed out'));
      const { revision } = CompactionRequest.decode(body);
      world.compactRevision = revision;
      compacted.push({ at: runtime.monotonic() / minute, revision });
      return Promise.resolve({ kind: 'compaction', response: { header: undefined } });
    },
  };
  const compactor = new AutoCompactor({
    runtime,
    settings: { autoCompactionMode, autoCompactionRetention },
    mvcc,
    replica,
  });
  return { runtime, compacted, world, compactor };
}

describe('AutoCompactor', () => {
  it('keeps the newest revisions, and compacts every five minutes', async () => {
    const { runtime, compacted } = running('revision', 12);
    await runtime.advance(21 * minute);
    // Revision 16 at 15 minutes, 21 at 20.
    expect(compacted).toEqual([
      { at: 15, revision: 4 },
      { at: 20, revision: 9 },
    ]);
  });

  it.for([
    { minutes: 10, stepMinutes: 1 },
    { minutes: 65, stepMinutes: 6 },
    { minutes: 120, stepMinutes: 6 },
  ])('keeps the last $minutes minutes, and compacts every $stepMinutes', async ({ minutes, stepMinutes }) => {
    const { runtime, compacted } = running('periodic', minutes * minute);
    await runtime.advance(4 * hour);
    // The revision n is the current one from the minute n - 1 on.
    const ages = compacted.map(({ at, revision }) => at - (revision - 1));
    expect(Math.min(...ages)).toBeGreaterThanOrEqual(minutes);
    expect(Math.max(...ages)).toBeLessThan(minutes + stepMinutes);
    expect(new Set(compacted.slice(1).map(({ at }, index) => at - compacted[index]!.at))).toEqual(new Set([stepMinutes]));
  });

  it('compacts only on the leader, and a new leader knows which revision to compact', async () => {
    const { runtime, compacted, world } = running('periodic', 10 * minute);
    world.isLeader = false;
    await runtime.advance(30.5 * minute);
    expect(compacted).toEqual([]);
    world.isLeader = true;
    await runtime.advance(minute);
    expect(compacted).toEqual([{ at: 31, revision: 22 }]);
  });

  it('retries soon after a failure', async () => {
    const { runtime, compacted, world } = running('periodic', 10 * minute);
    world.failures = 2;
    await runtime.advance(13.5 * minute);
    expect(compacted.map(({ at }) => at)).toEqual([13]);
  });

  it('warns once its failures have lasted', async () => {
    using warnings = captureWarnings();
    const { runtime, world } = running('periodic', 10 * minute);
    world.failures = 1;
    await runtime.advance(20 * minute);
    expect(warnings.all).toEqual([]);
    world.failures = 2;
    await runtime.advance(10 * minute);
    expect(warnings.all).toEqual([
      { code: 'CONCLAVE_UPKEEP_FAILING', message: expect.stringMatching(/could not compact.*request timed out/) },
    ]);
  });

  it('does nothing without a retention or once stopped', async () => {
    const never = running('periodic', 0);
    await never.runtime.advance(10 * hour);
    const stopped = running('revision', 1);
    stopped.compactor.stop();
    await stopped.runtime.advance(10 * hour);
    expect([never.compacted, stopped.compacted]).toEqual([[], []]);
  });
});
