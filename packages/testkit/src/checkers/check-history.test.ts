import { expect, test } from 'vitest';
import { HistoryRecorder } from '../history.ts';
import { repetitions } from '../proof-size.ts';
import { checkHistory } from './check-history.ts';
import { showFinding } from './finding.ts';
import { validHistory } from './valid-history.ts';

test.each([true, false])('finds nothing in valid histories, with a watch of all keys: %s', (hasWitness) => {
  for (let seed = 0; seed < repetitions(15, 60); seed++) {
    const { history, model } = validHistory(seed, { operations: 400, hasWitness });
    const found = checkHistory(history, { settledRevision: model.revision });
    expect(found.map(showFinding), `seed ${seed}`).toEqual([]);
  }
});

test('distinguishes unanswered writes that have the same effect now and different effects later', () => {
  const recorder = new HistoryRecorder();
  const watch = recorder.watch(9, 0, { key: '\0', end: '\0', startRevision: 1 });
  watch.message({ type: 'created', time: 0, revision: 1 });
  const event = (type: 'put' | 'delete', key: string, value: string, modRevision: number, time: number): void => {
    const kv = { key, value, createRevision: type === 'put' ? modRevision : 0, modRevision, version: type === 'put' ? 1 : 0 };
    watch.message({ type: 'events', time, revision: modRevision, events: [{ type, kv }] });
  };
  const put = (key: string, value: string, revision: number, at: number): void => {
    recorder.call(1, at, { type: 'put', key, value }).ok(at + 1, revision, { type: 'put' });
    event('put', key, value, revision, at + 1);
  };
  put('k', '1', 2, 10);
  recorder.call(2, 20, { type: 'deleteRange', key: 'k' }).unknown(90);
  // Executed first. It has no effect once the gate exists.
  const noGate = { key: 'gate', target: 'version', is: '=', operand: 0 } as const;
  recorder.call(3, 21, { type: 'txn', compares: [noGate], success: [{ type: 'deleteRange', key: 'k' }], failure: [] }).unknown(90);
  event('delete', 'k', '', 3, 30);
  put('k', '2', 4, 40);
  put('gate', 'shut', 5, 50);
  event('delete', 'k', '', 6, 60);
  expect(checkHistory(recorder.finish(100), { settledRevision: 6 }).map(showFinding)).toEqual([]);
});

test.each([
  { goneAt: 1_010, rules: [] },
  { goneAt: 1_009.9, rules: ['lease-early'] },
])('finds $rules if a lease of 1 s, requested in a busy instant at 10 ms, is gone at $goneAt ms', ({ goneAt, rules }) => {
  const recorder = new HistoryRecorder();
  const watch = recorder.watch(9, 0, { key: 'k', startRevision: 1 });
  watch.message({ type: 'created', time: 0, revision: 1 });
  for (let count = 0; count < 200; count++)
    recorder.call(2, 10, { type: 'range', key: 'k' }).ok(10, 1, { type: 'range', kvs: [], count: 0, more: false });
  recorder.call(1, 10, { type: 'leaseGrant', ttl: 1 }).ok(11, 1, { type: 'leaseGrant', id: '7', ttl: 1 });
  recorder.call(1, 20, { type: 'put', key: 'k', value: '1', lease: '7' }).ok(21, 2, { type: 'put' });
  const kv = { key: 'k', value: '1', createRevision: 2, modRevision: 2, version: 1, lease: '7' };
  watch.message({ type: 'events', time: 21, revision: 2, events: [{ type: 'put', kv }] });
  const deleted = { key: 'k', value: '', createRevision: 0, modRevision: 3, version: 0 };
  watch.message({ type: 'events', time: goneAt, revision: 3, events: [{ type: 'delete', kv: deleted }] });
  expect(checkHistory(recorder.finish(2_000)).map(({ rule }) => rule)).toEqual(rules);
});
