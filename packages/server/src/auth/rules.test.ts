import { KV, RequestOp, TxnRequest } from '@conclave/protocol';
import { expect, test } from 'vitest';
import { ruleOf } from './rules.ts';

const needsOf = ruleOf(KV.methods.txn);
const key = Uint8Array.of(1);

test('nesting a txn adds no needs', () => {
  const flat = TxnRequest.create({ compare: [{ key }], failure: [{ requestPut: { key, lease: 1n, prevKv: true } }] });
  let nested = flat;
  for (let depth = 0; depth < 100; depth++) {
    nested = { ...TxnRequest.create({}), success: [{ ...RequestOp.create({}), requestTxn: nested }] };
  }
  expect(needsOf(nested)).toEqual(needsOf(flat));
});

test('a txn needs each lease once, however many keys it attaches', () => {
  const puts = [1n, 2n, 0n, 1n].map((lease) => ({ requestPut: { key, lease } }));
  const needs = needsOf(TxnRequest.create({ success: puts, failure: [{ requestTxn: { success: puts } }] }));
  expect(needs.flatMap((need) => (need.kind === 'lease' ? [need.id] : []))).toEqual([1n, 2n]);
});
