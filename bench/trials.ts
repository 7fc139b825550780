import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, testTargets } from '@conclave/testkit';
import { SupervisedFleet } from '../test/faults/trials/supervised-fleet.ts';
import { median } from './figures.ts';

const size = 20;
const aimMs = 1_000;

interface Row {
  readonly server: string;
  /** Milliseconds, one value per round. */
  readonly times: readonly number[];
}

/** Measures the time from a failed `verify` in the last stage of a trial until all processes have the old value. */
export async function benchTrials(rounds: number): Promise<readonly Row[]> {
  const rows: Row[] = [];
  for (const { name, skip, start } of testTargets()) {
    if (skip !== undefined) continue;
    await using server = await start();
    await using client = await connect({ endpoints: server.address });
    await using fleet = new SupervisedFleet(server.address, 'cart', size);
    await fleet.allHave('old');
    const times: number[] = [];
    for (let round = 0; round < rounds; round++) {
      const trial = await operations(client).trials.start('cart', { mode: `new-${round}` }, { stages: ['100%'] });
      await eventually('the stage soaks', () => trial.state.phase === 'soaking');
      fleet.running[round % size]?.child.kill('SIGUSR2');
      if ((await trial.result).outcome !== 'failed') throw new Error(`the trial has not failed: ${trial.state.message}`);
      await fleet.allHave('old');
      // The process that fails returns first, before it reports.
      const returns = fleet.running.map(({ changedAt }) => changedAt);
      times.push(Math.max(...returns) - Math.min(...returns));
    }
    const slowest = Math.max(...times);
    console.log(`${name}: ${size} processes are back in ${median(times).toFixed(0)} ms (slowest ${slowest.toFixed(0)}, aim ${aimMs})`);
    rows.push({ server: name, times });
  }
  return rows;
}
