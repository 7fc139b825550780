import { afterEach, expect, test, vi } from 'vitest';
import { unpack } from './release.ts';

const missing = 'f'.repeat(40);

afterEach(() => void vi.unstubAllEnvs());

test('a commit that the checkout lacks fails a proof in CI', () => {
  vi.stubEnv('CI', 'true');
  expect(() => unpack(missing, 'test')).toThrow('git fetch --unshallow');
});

test('a commit that the checkout lacks can be skipped outside CI', () => {
  vi.stubEnv('CI', undefined);
  expect(unpack(missing, 'test')).toBeUndefined();
});
