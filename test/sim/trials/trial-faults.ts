import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { layer, type Member, path, sharedKey, type TrialWorld, trialKey } from './trial-world.ts';

/** Disturbance of a trial. */
export interface TrialFault {
  readonly name: string;
  /** Set if a good value must still complete. */
  readonly isHarmless?: boolean;
  /** Called within the step. */
  begin?(world: TrialWorld): void;
  run?(world: TrialWorld): unknown;
}

const bob = ({ other }: TrialWorld) => operations(other, { by: 'bob' });
const newValue = ({ random }: TrialWorld): number => 2_000 + random.below(1_000_000);

async function pause(world: TrialWorld, party: Client | number, struck: readonly Member[] = []): Promise<void> {
  world.c.pause(party);
  await world.lasting(struck);
  if (struck.length !== 1 || !struck[0]?.isBlocked) world.c.resume(party);
}

/** Cuts some parties off. A client may also lose its connections, and the changes that it has missed. */
async function isolate(world: TrialWorld, parties: readonly (Client | number)[], struck: readonly Member[] = []): Promise<void> {
  const { c, random } = world;
  for (const party of parties) {
    c.isolate(party);
    if (typeof party !== 'number' && random.chance(0.5)) c.disconnect(party);
  }
  await world.lasting(struck);
  if (random.chance(0.5)) world.meanwhile(() => world.compact());
  await world.sleep(50);
  c.heal();
}

async function crashStore(world: TrialWorld, members: readonly number[]): Promise<void> {
  for (const member of members) world.c.crash(member);
  await world.lasting(members.length > 1 ? world.members : []);
  await world.c.restart();
}

export const trialFaults: readonly TrialFault[] = [
  { name: 'the runner crashes', run: ({ c, runner }) => c.crash(runner) },
  { name: 'the runner pauses', run: (world) => pause(world, world.runner) },
  { name: 'the runner is cut off', run: (world) => isolate(world, [world.runner]) },
  { name: 'the runner reconnects', run: ({ c, runner }) => c.disconnect(runner) },
  { name: 'the runner is told to stop', run: ({ trial }) => void trial?.close() },
  { name: 'answers are lost', isHarmless: true, begin: (world) => world.loseAnswers(1 + world.random.below(3)) },
  { name: 'a process crashes', run: (world) => world.crash(world.pickMember()) },
  {
    name: 'a process pauses',
    run(world) {
      const member = world.pickMember();
      return pause(world, member.client, [member]);
    },
  },
  {
    name: 'a process is cut off',
    run(world) {
      const member = world.pickMember();
      return isolate(world, [member.client], [member]);
    },
  },
  {
    name: 'a process is replaced',
    isHarmless: true,
    run(world) {
      const member = world.pickMember();
      member.isClosed = true;
      member.client.close().catch(() => undefined);
      return world.addMember();
    },
  },
  { name: 'a process starts', isHarmless: true, run: (world) => world.addMember() },
  { name: 'the leader crashes', run: async (world) => crashStore(world, [await world.c.leader()]) },
  { name: 'the store crashes', run: (world) => crashStore(world, [1, 2, 3]) },
  { name: 'the leader pauses', run: async (world) => pause(world, await world.c.leader(), world.members) },
  { name: 'the leader is cut off', run: async (world) => isolate(world, [await world.c.leader()], world.members) },
  { name: 'the store loses its majority', run: (world) => isolate(world, [1, 2], world.members) },
  { name: 'a compaction', isHarmless: true, run: (world) => world.compact() },
  { name: 'a change of another path', isHarmless: true, run: (world) => bob(world).config.set('cart', 'other', newValue(world)) },
  { name: 'a change of the path', run: (world) => bob(world).config.set('cart', path, newValue(world)) },
  { name: 'a change of the parent', run: (world) => bob(world).config.set('cart', 'http', { timeoutMs: newValue(world) }) },
  { name: 'a removal of the path', run: (world) => bob(world).config.unset('cart', path) },
  { name: 'a put by hand', run: (world) => world.other.put(world.random.pick([layer + path, sharedKey]), `${newValue(world)}`) },
  { name: 'a deletion by hand', run: ({ other, random }) => other.delete(random.pick([layer + path, sharedKey])) },
  {
    name: 'the key is deleted',
    begin: (world) => world.loseAnswers(world.random.below(3)),
    run: ({ other }) => other.delete(trialKey),
  },
  {
    name: 'an abort',
    run: async (world) => void world.confirmed.push({ action: 'trial-aborted', ...(await bob(world).trials.abort('cart')) }),
  },
  {
    name: 'a promotion',
    async run(world) {
      if (world.random.chance(0.5)) world.meanwhile(() => pause(world, world.runner));
      world.confirmed.push({ action: 'set', ...(await bob(world).trials.promote('cart')) });
      if (world.random.chance(0.5)) await bob(world).config.set('cart', path, newValue(world));
    },
  },
];
