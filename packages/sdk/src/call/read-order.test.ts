import { KV, PutResponse, RangeRequest, RangeResponse, TxnResponse, WatchRequest, WatchResponse } from '@conclave/protocol';
import { get } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

/** Revision of each member. A linearizable read is at the highest revision that any member has had. */
let revisions: Record<string, number>;

let committed: number;

function answer(call: ScriptedCall): void {
  committed = Math.max(committed, ...Object.values(revisions));
  const isCheck = call.path === KV.methods.range.path && RangeRequest.decode(call.request).keysOnly;
  const header = { revision: isCheck ? committed : (revisions[call.address] ?? 0) };
  if (call.path === KV.methods.put.path) call.reply(PutResponse.encode({ header }));
  else if (call.path === KV.methods.txn.path)
    call.reply(TxnResponse.encode({ header, succeeded: true, responses: [{ responseRange: { header } }] }));
  else call.reply(RangeResponse.encode({ header }));
}

async function client(options: { readonly ordered?: boolean; readonly endpoints?: string } = {}): Promise<ScriptedClient> {
  const scripted = await scriptedClient({ endpoints: 'a:1,b:2', ordered: true, ...options });
  committed = 0;
  scripted.script.onCall = answer;
  return scripted;
}

const listed = async ({ client, runtime }: ScriptedClient): Promise<number> =>
  Number((await runtime.run(client.list('k', { serializable: true, deadlineMs: 1_000 }))).revision);

describe('a client with the option ordered', () => {
  test('retries a read at once on another member when one lags behind', async () => {
    revisions = { 'a:1': 5, 'b:2': 9 };
    const scripted = await client();
    const seen: number[] = [];
    for (let n = 0; n < 6; n++) seen.push(await listed(scripted));
    expect(seen).toEqual([...seen].sort((one, other) => one - other));
    expect(seen.at(-1)).toBe(9);
    expect(scripted.runtime.monotonic()).toBe(0);
  });

  test('waits until a single member has caught up', async () => {
    revisions = { 'a:1': 9 };
    const scripted = await client({ endpoints: 'a:1' });
    await listed(scripted);
    revisions = { 'a:1': 8 };
    scripted.runtime.timer(300, () => {
      revisions = { 'a:1': 10 };
    });
    expect(await listed(scripted)).toBe(10);
    expect(scripted.runtime.monotonic()).toBeGreaterThanOrEqual(300);
  });

  test('fails instead of returning an older state', async () => {
    revisions = { 'a:1': 9, 'b:2': 9 };
    const scripted = await client();
    await listed(scripted);
    revisions = { 'a:1': 8, 'b:2': 7 };
    await expect(listed(scripted)).rejects.toMatchObject({ code: 'stale', outcome: 'not-applied' });
    expect(scripted.runtime.monotonic()).toBeLessThanOrEqual(1_000);
    const controller = new AbortController();
    scripted.runtime.timer(50, () => controller.abort());
    await expect(scripted.runtime.run(scripted.client.get('k', { serializable: true, signal: controller.signal }))).rejects.toMatchObject({
      code: 'cancelled',
    });
  });

  test.each(['put', 'txn', 'watch'] as const)('takes the revision of its own %s into account', async (kind) => {
    revisions = { 'a:1': 9, 'b:2': 9 };
    const scripted = await client();
    const { runtime, script } = scripted;
    if (kind === 'put') await runtime.run(scripted.client.put('k', ''));
    if (kind === 'txn') await runtime.run(scripted.client.txn().then(get('k')).commit());
    if (kind === 'watch') {
      script.onStream = (stream) => {
        stream.onWrite = (bytes) => {
          if (WatchRequest.decode(bytes).createRequest === undefined) return;
          const header = { revision: 9 };
          stream.send(WatchResponse.encode({ header, created: true, watchId: 1_000_001n }));
          stream.send(WatchResponse.encode({ header, watchId: 1_000_001n, events: [{ kv: { key: Buffer.from('k'), modRevision: 9 } }] }));
        };
      };
      const events = scripted.client.watch('k', { startRevision: 9 })[Symbol.asyncIterator]();
      await runtime.run(events.next());
      await runtime.run(Promise.resolve(events.return?.()));
    }
    committed = 9;
    revisions = { 'a:1': 8, 'b:2': 8 };
    await expect(listed(scripted)).rejects.toMatchObject({ code: 'stale' });
  });

  test('accepts a response older than a revision seen during the call', async () => {
    revisions = { 'a:1': 5, 'b:2': 5 };
    const scripted = await client();
    const { runtime, script } = scripted;
    const pending: ScriptedCall[] = [];
    script.onCall = (call) => pending.push(call);
    const reading = scripted.client.list('k');
    const writing = scripted.client.put('k', '');
    await runtime.advance(0);
    revisions = { 'a:1': 6, 'b:2': 6 };
    answer(pending[1] as ScriptedCall);
    await runtime.run(writing);
    revisions = { 'a:1': 5, 'b:2': 5 };
    answer(pending[0] as ScriptedCall);
    expect((await runtime.run(reading)).revision).toBe(5n);
  });

  test('accepts any revision in the response to a write', async () => {
    revisions = { 'a:1': 9, 'b:2': 9 };
    const scripted = await client();
    await listed(scripted);
    revisions = { 'a:1': 8, 'b:2': 8 };
    expect((await scripted.runtime.run(scripted.client.put('k', ''))).revision).toBe(8n);
  });
});

test('a client without the option accepts any revision', async () => {
  revisions = { 'a:1': 5, 'b:2': 9 };
  const scripted = await client({ ordered: false });
  const seen = [await listed(scripted), await listed(scripted), await listed(scripted)];
  expect(new Set(seen)).toEqual(new Set([5, 9]));
  expect(scripted.script.calls.filter(({ request }) => RangeRequest.decode(request).serializable)).toHaveLength(3);
});
