import { replay } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { validHistory } from '../../../packages/testkit/src/checkers/valid-history.ts';

// A replay that took quadratic time would not end.
test('replays a million operations', () => {
  const { history } = validHistory(1, { operations: 1_000_000, clients: 16, keys: 500, unknown: 0.01, isPlain: true });
  const before = process.cpuUsage();
  const { findings, truth } = replay(history);
  const seconds = process.cpuUsage(before).user / 1_000_000;
  console.log(`${history.operations.length} operations, ${truth.revision} revisions: ${seconds.toFixed(1)} s of CPU time`);
  expect(findings).toEqual([]);
  expect(truth.revision).toBeGreaterThan(400_000);
});
