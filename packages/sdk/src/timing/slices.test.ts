import {
  KV,
  Maintenance,
  RangeRequest,
  RangeResponse,
  StatusResponse,
  WatchRequest,
  WatchResponse,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import { prefix } from '@conclave/sdk';
import { VirtualRuntime } from '@conclave/testing';
import { type ScriptedClient, type ScriptedStream, scriptedClient } from '@conclave/testkit';
import * as fc from 'fast-check';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { Slices } from './slices.ts';

const keys = 20_000;
/** Keys that may be processed in one turn of the event loop. */
const keysMax = 2_000;

let scripted: ScriptedClient;
let revision: number;
let turn: TurnMeter;

/** Measures the work in one turn of the event loop. Each reading of the clock advances it by 0.1 ms, as if work took time. */
class TurnMeter {
  longest = 0;
  #done = 0;

  constructor(runtime: VirtualRuntime) {
    const monotonic = runtime.monotonic.bind(runtime);
    const endOfTurn = runtime.endOfTurn.bind(runtime);
    let worked = 0;
    runtime.monotonic = () => {
      worked += 0.1;
      return monotonic() + worked;
    };
    runtime.endOfTurn = (callback) =>
      endOfTurn(() => {
        this.#done = 0;
        callback();
      });
  }

  readonly count = (): void => {
    this.longest = Math.max(this.longest, ++this.#done);
  };
}

const stored = (): Partial<WireKeyValue>[] =>
  Array.from({ length: keys }, (_, at) => ({ key: Buffer.from(`k${at}`), modRevision: revision - (at % 100), version: 1 }));

beforeEach(async () => {
  scripted = await scriptedClient({ deadlineMs: 60_000 });
  revision = 1_000;
  turn = new TurnMeter(scripted.runtime);
  const { script } = scripted;
  script.unimplemented.add(KV.methods.rangeStream.path);
  script.onCall = (call) => {
    if (call.path === Maintenance.methods.status.path) return call.reply(StatusResponse.encode({ version: '3.5.30' }));
    const { limit } = RangeRequest.decode(call.request);
    const kvs = limit === 1 ? [] : stored();
    call.reply(RangeResponse.encode({ header: { revision }, kvs, count: kvs.length }));
  };
  script.onStream = (stream) => {
    stream.onWrite = (written) => {
      const { createRequest, progressRequest } = WatchRequest.decode(written);
      const header = { revision };
      if (progressRequest !== undefined) stream.send(WatchResponse.encode({ header, watchId: -1n }));
      else if (createRequest !== undefined) stream.send(WatchResponse.encode({ header, watchId: createRequest.watchId, created: true }));
    };
  };
});

afterEach(() => scripted.runtime.run(scripted.client.close()));

/** Compacts the history that the only watch has not seen. Every key was written in it. */
function compact(stream: ScriptedStream): void {
  revision = 2_000;
  const { createRequest } = WatchRequest.decode(stream.written[0] as Uint8Array);
  stream.send(WatchResponse.encode({ watchId: createRequest?.watchId ?? 0n, canceled: true, compactRevision: 1_990 }));
}

describe('the event loop is not blocked while', () => {
  test('a view loads many keys, and reports that all have changed', async () => {
    const { client, runtime, script } = scripted;
    const indexes = {
      all: () => {
        turn.count();
        return 'yes';
      },
    };
    const view = await runtime.run(client.view(prefix('k'), { indexes }));
    expect(view.by('all', 'yes')).toHaveLength(keys);
    expect(turn.longest).toBeGreaterThan(0);
    expect(turn.longest).toBeLessThan(keysMax);

    const told = { changed: 0, resync: 0, early: 0 };
    turn.longest = 0;
    view.changes().subscribe(({ type }) => {
      turn.count();
      if (type === 'changed' || type === 'resync') told[type]++;
      if (view.revision !== 2_000n || view.get('k7')?.modRevision !== 1_993n) told.early++;
    });
    compact(script.stream);
    await runtime.runUntil(() => told.changed === keys);
    // The view applies all changes before it reports the first.
    expect(told).toEqual({ changed: keys, resync: 1, early: 0 });
    expect(turn.longest).toBeLessThan(keysMax);
  });

  test('a watch reports the keys it has read again after a compaction', async () => {
    const { client, runtime, script } = scripted;
    const revisions: bigint[] = [];
    client.watch(prefix('k'), { onCompacted: 'relist' }).subscribe((event) => {
      turn.count();
      if (event.type === 'put') revisions.push(event.kv.modRevision);
    });
    await runtime.runUntil(() => (script.streams[0]?.written.length ?? 0) > 0);
    compact(script.stream);
    await runtime.runUntil(() => revisions.length === keys);
    expect(revisions).toEqual([...revisions].sort((one, other) => Number(one - other)));
    expect(turn.longest).toBeLessThan(keysMax);
  });
});

test('sorts items as a stable sort does', async () => {
  const runtime = new VirtualRuntime();
  const sizes = fc.constantFrom(0, 1, 2, 1_024, 1_025, 5_000);
  await fc.assert(
    fc.property(sizes, fc.integer({ min: 1, max: 9_999 }), async (size, step) => {
      const items = Array.from({ length: size }, (_, at) => ({ at, rank: (at * step) % 1_009 }));
      const sorted = await runtime.run(new Slices(runtime).sorted(items, ({ rank }) => rank));
      expect(sorted).toEqual([...items].sort((one, other) => one.rank - other.rank));
    }),
    { numRuns: 20 },
  );
});
