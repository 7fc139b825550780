import type { MethodDescriptor } from '@conclave/protocol';
import * as protocol from '@conclave/protocol';
import { expect, test } from 'vitest';
import { ruleOf } from '../../../packages/server/src/auth/rules.ts';
import { attemptedPaths } from './cases/denials.ts';

const procedures = Object.values<unknown>(protocol).flatMap((exported) =>
  Object.values((exported as { methods?: Record<string, MethodDescriptor<unknown, unknown>> }).methods ?? {}),
);

test('every procedure of every service has a rule, and one without a rule is denied', () => {
  const added = { ...protocol.KV.methods.range, path: '/etcdserverpb.KV/Added' };
  const denied = [...procedures, added].filter((method) =>
    ruleOf<unknown>(method)(method.input.decode(new Uint8Array(0))).some(({ kind }) => kind === 'never'),
  );
  expect(denied.map(({ path }) => path)).toEqual([added.path]);
});

test('callers without rights try every procedure but those that are open to all', () => {
  expect(
    procedures
      .map(({ path }) => path)
      .filter((path) => !attemptedPaths.has(path))
      .sort(),
  ).toEqual([
    '/etcdserverpb.Auth/AuthStatus',
    '/etcdserverpb.Auth/Authenticate',
    '/grpc.health.v1.Health/Check',
    '/grpc.health.v1.Health/Watch',
  ]);
});
