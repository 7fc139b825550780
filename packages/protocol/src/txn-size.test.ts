import { expect, test } from 'vitest';
import { DecodeError, hasMoreOperations, TxnRequest } from './index.ts';

test('counts the conditions and operations of both branches at every depth, and nothing within values', () => {
  const inner = { compare: [{}, {}], success: [{}], failure: [{ requestPut: { value: TxnRequest.encode({ success: [{}, {}] }) } }] };
  const txn = TxnRequest.encode({ compare: [{}], success: [{ requestTxn: inner }], failure: [{ requestTxn: inner }] });
  for (let max = 0; max < 14; max++) expect(hasMoreOperations(txn, max), `${max}`).toBe(max < 11);
});

test('throws for an operation that is cut off, unless it has found too many before', () => {
  const txn = Uint8Array.of(0x12, 0, 0x12, 0, 0x12, 9, 0);
  expect(hasMoreOperations(txn, 1)).toBe(true);
  expect(() => hasMoreOperations(txn, 2)).toThrow(DecodeError);
});
