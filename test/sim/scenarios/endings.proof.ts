// Begins `drain()` or `close()` at each moment of each scenario that has a body. Vitest fails on an unhandled rejection.
import { isConclaveError } from '@conclave/sdk';
import { sampleOf } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { type Disturbance, type Scenario, ScenarioRun, stopped } from './scenario-run.ts';
import { scenarios } from './scenarios.ts';

interface Ending {
  readonly method: 'drain' | 'close';
  /** Number of earlier moments. */
  readonly moment: number;
  /** Number of promise reactions between the moment and the call. */
  readonly reactions: number;
}

/** Longer than any scenario takes to start its next body. */
const aftermathMs = 6_000;

async function momentsOf(scenario: Scenario): Promise<number> {
  let moments = 0;
  await ScenarioRun.open({ at: () => void moments++ }, (run) => scenario.play(run));
  return moments;
}

/** Ends the client, and returns what is wrong from then on. */
async function end(run: ScenarioRun, { method, reactions }: Ending): Promise<string[]> {
  for (let reaction = 0; reaction < reactions; reaction++) await Promise.resolve();
  run.isStopped = true;
  await run.client[method]();
  const running = [...run.running].filter(({ signal }) => method === 'drain' || signal?.aborted === false);
  const before = run.started.length;
  await run.sleep(aftermathMs);
  // A closing client does not wait for bodies. Those that begin to clean up after their abort are no fault.
  const late = method === 'drain' ? run.started.slice(before) : run.unaborted.filter((name) => run.started.indexOf(name) >= before);
  return [...running.map(({ name }) => `${name} still runs`), ...late.map((name) => `${name} starts afterwards`)];
}

function faultsOf(scenario: Scenario, ending: Ending): Promise<string[]> {
  let moments = 0;
  let ended: Promise<string[]> | undefined;
  const disturbance: Disturbance = {
    at(_, run) {
      if (moments++ === ending.moment) ended = end(run, ending);
    },
  };
  return ScenarioRun.open(disturbance, async (run) => {
    await scenario.play(run).catch((error: unknown) => {
      // Calls under way may reject once the client ends.
      if (error !== stopped && !(run.isStopped && isConclaveError(error))) throw error;
    });
    return (await ended) ?? ['the moment did not come'];
  }).catch((error: Error) => [String(error)]);
}

describe.for(['drain', 'close'] as const)('%s() at any moment', (method) => {
  test.for(scenarios.filter(({ hasBody }) => hasBody))('leaves no body at work with $name', { timeout: 1_200_000 }, async (scenario) => {
    const moments = Array.from({ length: await momentsOf(scenario) }, (_, moment) => moment);
    const endings = moments.flatMap((moment) => [1, 4, 10].map((reactions) => ({ method, moment, reactions })));
    const faults: string[] = [];
    for (const ending of sampleOf(endings, 4))
      for (const fault of await faultsOf(scenario, ending)) faults.push(`${JSON.stringify(ending)}: ${fault}`);
    expect(faults.length, faults.join('\n')).toBe(0);
  });
});
