// Delivers a copy of each write of each scenario at each later point. The copy must change nothing that a program can see.
import { isDeepStrictEqual } from 'node:util';
import { sampleOf } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { type Disturbance, type Scenario, ScenarioRun } from './scenario-run.ts';
import { scenarios } from './scenarios.ts';

interface Copy {
  /** Number of earlier writes. */
  readonly write: number;
  /** Whether the original is held back. Otherwise it is answered, and the copy is a duplicate. */
  readonly isHeld: boolean;
  /** Number of writes and steps that end before the copy arrives. If there are fewer, it arrives after the scenario. */
  readonly after: number;
}

interface Outcome {
  readonly started: readonly string[];
  readonly seen: readonly unknown[];
  readonly isUncertain: boolean;
  readonly writes: number;
  /** Number of writes and steps that ended after the copy was made. */
  readonly points: number;
}

/** Three TTLs. */
const settleMs = 9_000;

function play(scenario: Scenario, copy?: Copy): Promise<Outcome> {
  let writes = 0;
  let points = 0;
  let send: (() => void) | undefined;
  const deliver = (): void => {
    send?.();
    send = undefined;
  };
  const disturbance: Disturbance = {
    holdsBack(given) {
      if (writes++ !== copy?.write) return false;
      send = given;
      return copy.isHeld;
    },
    at(moment) {
      if (copy === undefined || writes <= copy.write || (moment !== 'written' && moment !== 'step')) return;
      if (points++ === copy.after) deliver();
    },
  };
  return ScenarioRun.open(disturbance, async (run) => {
    await scenario.play(run);
    const counts = { writes, points };
    deliver();
    await run.sleep(settleMs);
    await scenario.probe?.(run.other);
    return { ...counts, started: run.started.toSorted(), seen: run.seen, isUncertain: run.isUncertain };
  });
}

/** Returns what is wrong with an outcome. */
function faultOf({ started, seen, isUncertain }: Outcome, expected: Outcome): string | undefined {
  if (new Set(started).size < started.length) return `a body ran twice: ${started.join(', ')}`;
  if (started.some((name) => !expected.started.includes(name))) return `a further body ran: ${started.join(', ')}`;
  if (isUncertain) return undefined;
  if (started.length < expected.started.length) return `a body did not run: only ${started.join(', ')}`;
  return isDeepStrictEqual(seen, expected.seen) ? undefined : `saw ${JSON.stringify(seen)} instead of ${JSON.stringify(expected.seen)}`;
}

test.for(scenarios)('a late copy of a write does not disturb $name', { timeout: 1_200_000 }, async (scenario) => {
  const expected = await play(scenario);
  const faults: string[] = [];
  const attempt = async (copy: Copy): Promise<number> => {
    const outcome = await play(scenario, copy).catch((error: Error) => error);
    const fault = outcome instanceof Error ? outcome.message : faultOf(outcome, expected);
    if (fault !== undefined) faults.push(`${JSON.stringify(copy)}: ${fault}`);
    return outcome instanceof Error ? expected.writes : outcome.points;
  };
  const modes = scenario.skipsDuplicates === true ? [true] : [true, false];
  const originals = modes.flatMap((isHeld) => Array.from({ length: expected.writes }, (_, write) => ({ write, isHeld })));
  expect(originals).not.toEqual([]);
  for (const original of sampleOf(originals, 4)) {
    const points = await attempt({ ...original, after: Number.MAX_SAFE_INTEGER });
    const earlier = Array.from({ length: points }, (_, after) => after);
    for (const after of sampleOf(earlier, 1)) await attempt({ ...original, after });
  }
  expect(faults.length, faults.join('\n')).toBe(0);
});
