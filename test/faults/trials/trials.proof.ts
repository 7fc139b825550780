// Tries harmful and good values on real processes under a supervisor. The sample runs each case on one server, all at once.
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, proofSize, type TestTarget, testTargets } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { SupervisedFleet } from './supervised-fleet.ts';

interface Scene {
  readonly fleet: SupervisedFleet;
  readonly ops: ReturnType<typeof operations>;
}

const size = proofSize(3, 20);
const isSample = size < 20;
const options = { stages: [1, '50%', '100%'], soakMs: 500 };
const vanished = 'has ended without closing, is blocked, or has lost the store';

function harms(mode: string, reason: string, restarts: number): (scene: Scene) => Promise<void> {
  return async ({ fleet, ops }) => {
    const end = await (await ops.trials.start('cart', { mode }, options)).result;
    await fleet.allHave('old');
    const harmed = fleet.all.filter(({ seen }) => seen.some((value) => value !== 'old'));
    expect(harmed).toHaveLength(1);
    expect(end).toMatchObject({ outcome: 'failed', stage: 1, failedProcess: { process: { pid: harmed[0]?.child.pid }, reason } });
    expect(fleet.all).toHaveLength(size + restarts);
    expect((await ops.config.history('cart')).changes).toMatchObject([{ action: 'trial-failed', reason: end.message }]);
  };
}

const cases: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  'a value that crashes its process harms one': harms('crash', vanished, 1),
  'a value that blocks its event loop harms one process': harms('block', vanished, 1),
  'a value that fails verify harms one process': harms('unhealthy', 'fails verify: it returned false', 0),
  async 'a good value reaches each process once'({ fleet, ops }) {
    expect((await (await ops.trials.start('cart', { mode: 'good' }, options)).result).outcome).toBe('completed');
    // The next value shows that each process has seen the end of the trial.
    await ops.config.set('cart', 'mode', 'next');
    await fleet.allHave('next');
    expect(fleet.all.map(({ seen, errors }) => seen.join() + errors)).toEqual(Array(size).fill('old,good,next'));
  },
  async 'the fleet returns by itself after a kill of the runner'({ fleet, ops }) {
    const runner = fleet.startRunner('good');
    const trying = (): number => fleet.all.filter(({ seen }) => seen.includes('good')).length;
    await eventually('half of the fleet has the value', () => trying() >= size / 2);
    runner.kill('SIGKILL');
    await fleet.allHave('old');
    expect(trying()).toBe(Math.ceil(size / 2));
    expect((await ops.config.get('cart')).trial).toBeUndefined();
  },
};

const targets = testTargets().filter(({ skip }) => skip === undefined);
for (const [at, [title, play]] of Object.entries(cases).entries())
  for (const target of isSample ? [targets[at % Math.min(2, targets.length)] as TestTarget] : targets)
    test(`${title}, on ${target.name}`, { concurrent: isSample }, async () => {
      await using server = await target.start();
      await using client = await connect({ endpoints: server.address, deadlineMs: 60_000 });
      await using fleet = new SupervisedFleet(server.address, 'cart', size);
      await fleet.allHave('old');
      await play({ fleet, ops: operations(client) });
    });
