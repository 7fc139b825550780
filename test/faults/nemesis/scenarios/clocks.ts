import { ProcessFaults } from '@conclave/testkit';
import { type Prepared, reignOf, type Scenario, type ScenarioContext } from '../scenario.ts';

const hour = 3_600_000;
const day = 24 * hour;

/** Changes the wall clocks of the members. Elections, leases and revisions must not depend on them. */
export const clocks: readonly Scenario[] = [
  {
    name: 'clock-jumps',
    size: 3,
    oursOnly: 'a preloaded library changes the clock, which works only for programs that use the C library',
    prepare: () => new Clocks(),
    run: jump,
  },
];

class Clocks implements Prepared, Disposable {
  readonly #faults = new Map<string, ProcessFaults>();
  readonly cluster = {
    member: (name: string) => {
      const faults = new ProcessFaults();
      this.#faults.set(name, faults);
      return { environment: faults.environment };
    },
  };

  set(name: string, offsetMs: number): void {
    this.#faults.get(name)?.set([{ on: 'clock', offsetMs }]);
  }

  [Symbol.dispose](): void {
    for (const faults of this.#faults.values()) faults[Symbol.dispose]();
  }
}

async function jump({ cluster, workload, lasts, note }: ScenarioContext, prepared: Prepared): Promise<void> {
  const clocksOf = prepared as Clocks;
  const reign = await reignOf(cluster);
  for (const offset of [hour, -hour, 2 * day, -2 * day]) {
    // First only the leader's clock, then the clocks of all members in opposite directions.
    clocksOf.set(reign.name, offset);
    await workload.changes(30);
    for (const [at, name] of cluster.names.entries()) clocksOf.set(name, at % 2 === 0 ? offset : -offset);
    await workload.changes(30);
  }
  for (let step = 0; step < 20; step++) {
    clocksOf.set(reign.name, step % 2 === 0 ? hour : 0);
    await lasts(100);
  }
  for (const name of cluster.names) clocksOf.set(name, 0);
  const after = await reignOf(cluster);
  if (after.term !== reign.term)
    throw new Error(`the clock jumps caused an election: the term changed from ${reign.term} to ${after.term}`);
  note(`${reign.name} stayed the leader in term ${reign.term}`);
}
