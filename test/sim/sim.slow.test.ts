import { repetitions, showFinding } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { drawPlan, faultKinds } from './plan.ts';
import { runSeed } from './run-seeds.ts';

/** Limits for a few short runs in `npm test`. `npm run sim` runs longer ones, and `npm run ci:proofs` a hundred of them. */
const short = { faultyMs: 6_000 };

describe('a simulated cluster under faults', () => {
  test.each([4, 1, 2].slice(0, repetitions(1, 3)))('passes all checks with seed %i', async (seed) => {
    const { result } = await runSeed(seed, short, false);
    expect(result.findings.map(showFinding)).toEqual([]);
    expect(result.answered).toBeGreaterThan(100);
  });

  test('lets a member with a slow disk and small buffers catch up after minutes', { timeout: 600_000 }, async () => {
    const { result } = await runSeed(420, { recipe: 'liveness' }, false);
    expect(result.findings.map(showFinding)).toEqual([]);
  });

  test('repeats the same events with the same seed, and other events with another seed', async () => {
    const limits = { ...short, faultyMs: 2_000, members: 3 };
    const { result } = await runSeed(9, limits, true);
    expect(result.findings.map(showFinding)).toEqual([]);
    const other = await runSeed(10, limits, false);
    expect(other.result.traceHash).not.toBe(result.traceHash);
  });
});

describe('the plan of a simulation', () => {
  test('keeps all other settings when one kind of fault is left out', () => {
    const whole = drawPlan(12);
    const { crash: _, ...others } = whole.faults;
    expect(drawPlan(12, { without: ['crash'], faultyMs: 1_000 })).toEqual({ ...whole, faults: others, faultyMs: 1_000 });
  });

  test('contains every kind of fault for some seeds, and for some not', () => {
    const plans = Array.from({ length: 100 }, (_, seed) => drawPlan(seed));
    for (const kind of faultKinds) {
      const on = plans.filter((plan) => plan.faults[kind] !== undefined).length;
      expect(on, kind).toBeGreaterThan(10);
      expect(on, kind).toBeLessThan(90);
    }
  });
});
