import { ConclaveError, type ConclaveErrorInit } from '@conclave/sdk';
import { expect, test } from 'vitest';
import { failureOf, meantBy } from './failure.ts';

test.each([
  ['nihgtly', 'nightly'],
  ['night', 'nightly'],
  ['carts', 'cart'],
  ['cart-eu', undefined],
  ['x'.repeat(100_000), undefined],
])('suggests a known name only for a typing mistake, in row %$', (name, meant) => {
  expect(meantBy(name, ['nightly', 'cart', `y${'x'.repeat(100_000)}`])).toBe(meant);
});

test.each<[Omit<ConclaveErrorInit<string>, 'outcome'>, string]>([
  [{ code: 'invalid-argument', message: 'pass the option force', details: { options: ['force'] } }, 'pass --force'],
  [{ code: 'invalid-argument', message: 'use locks.release', details: { method: 'locks.release' } }, 'use "conclave locks release"'],
  [{ code: 'invalid-value', message: 'tls.ca: "the option force" is no file' }, 'tls.ca: "the option force" is no file'],
  [{ code: 'invalid-argument', message: 'tls.ca is empty', details: { file: 'a.yaml' } }, 'tls.ca is empty'],
  [{ code: 'invalid-argument', message: 'tls.cert and tls.key must be set together' }, '--cert and --key must be set together'],
  [
    { code: 'permission-denied', message: 'etcdserver: permission denied', grpcCode: 7 },
    'permission denied: log in as a user with the role root',
  ],
  [{ code: 'permission-denied', message: 'needs read', grpcCode: 7, details: { permissions: ['read on all keys'] } }, 'needs read'],
  [{ code: 'compacted', message: 'in any words', grpcCode: 11 }, 'the history of this revision is compacted'],
  [{ code: 'compacted', message: 'the store was restored' }, 'the store was restored'],
])('words the error %j by its fields', (init, message) => {
  expect(failureOf(new ConclaveError({ ...init, outcome: 'not-applied' })).message).toBe(message);
});
