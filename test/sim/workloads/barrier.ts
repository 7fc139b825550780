import { type Barrier, barrier, latch } from '@conclave/recipes/kit';
import { isConclaveError, prefix } from '@conclave/sdk';
import type { World } from '../world/world.ts';
import type { RecipeCheck } from './recipe-check.ts';
import { expectProgress, repeating } from './repeating.ts';

interface Wait {
  readonly name: string;
  readonly from: number;
  /** For `unknown`, the time at which its name had joined again. */
  until: number;
  /** `unknown` for a participant that was killed or lost its place, which may have counted in one round. */
  result: 'passed' | 'withdrawn' | 'unknown';
}

const withdrawals = ['barrier-timeout', 'participant-lost', 'cancelled'];

/** The waits that went on form rounds of exactly `parties` names that were there together. A wait that was taken back is in none. Losses are reported. */
export function barrierCheck(world: World): RecipeCheck {
  const parties = Math.min(3, world.plan.clients);
  const waits: Wait[] = [];
  const passed = (): Wait[] => waits.filter(({ result }) => result === 'passed');
  return {
    start(process) {
      const { client, random, name } = process;
      let own: Barrier | undefined;
      let joinedBefore = 0;
      return repeating(process, {
        loops: 1,
        pauseMs: 40,
        expected: [...withdrawals, 'barrier-lost'],
        async step(signal) {
          own ??= await barrier(client, 'step', {
            parties,
            participant: name,
            ttlSeconds: world.plan.workload.leaseTtlSeconds,
            timeoutMs: 5_000,
            signal,
          });
          const last = waits.findLast((one) => one.name === name);
          if (last?.result === 'unknown') last.until = world.time.monotonic();
          const hasLoss = own.state.joined < Math.min(parties, joinedBefore);
          const wait: Wait = { name, from: world.time.monotonic(), until: Number.POSITIVE_INFINITY, result: 'unknown' };
          waits.push(wait);
          try {
            await own.wait({ timeoutMs: 1 + random.below(random.pick([30, 100, 3_000])) });
            Object.assign(wait, { until: world.time.monotonic(), result: 'passed' });
          } catch (error) {
            if (isConclaveError(error) && withdrawals.includes(error.code)) wait.result = 'withdrawn';
            else own = undefined;
            if (hasLoss && isConclaveError(error, 'barrier-timeout'))
              world.findings.add('loss-unreported', `${name} timed out after a loss`);
            throw error;
          } finally {
            joinedBefore = own?.state.joined ?? 0;
          }
          if (!random.chance(0.02)) return;
          await own.close();
          [own, joinedBefore] = [undefined, 0];
        },
      });
    },
    async recovered() {
      const goal = passed().length + 3 * parties;
      await expectProgress(world, 'no three rounds passed', () => passed().length >= goal);
    },
    async finish(client) {
      const alone = firstAlone(waits, parties);
      if (alone !== undefined)
        return world.findings.add('went-on-alone', `the wait of ${alone.name} from ${alone.from} to ${alone.until} ms fits into no round`);
      for (let seconds = 0; (await client.list(prefix('conclave/barrier/1/step/members/'))).count > 0; seconds++) {
        if (seconds > 30) return world.findings.add('left-behind', 'participants are listed after all have left');
        await world.sleep(1_000);
      }
    },
  };
}

/** Returns the first wait that went on and fits into no round, trying each division of the waits into rounds. */
function firstAlone(waits: readonly Wait[], parties: number): Wait | undefined {
  const open = waits.filter(({ result }) => result !== 'withdrawn').sort((one, other) => Math.sign(one.until - other.until) || 0);
  // Each division is known by the places of the later waits that its rounds have used up.
  let divisions: number[][] = [[]];
  for (const [at, wait] of open.entries()) {
    const present = [...open.entries()].filter(([place, { from }]) => place > at && from <= wait.until);
    const next = divisions.flatMap((used) => {
      if (used.includes(at)) return [used.filter((place) => place !== at)];
      let rounds = [{ names: [wait.name], used }];
      for (const [place, { name }] of present.filter(([one]) => !used.includes(one))) {
        const fitting = rounds.filter(({ names }) => names.length < parties && !names.includes(name));
        rounds = [...rounds, ...fitting.map((round) => ({ names: [...round.names, name], used: [...round.used, place] }))];
      }
      return [
        ...rounds.filter(({ names }) => names.length === parties).map((round) => round.used),
        ...(wait.result === 'unknown' ? [used] : []),
      ];
    });
    if (next.length === 0) return wait;
    divisions = [...new Map(next.map((used) => [used.toSorted((one, other) => one - other).join(), used])).values()];
  }
  return undefined;
}

/** A latch opens when `count` different participants have counted down, and no sooner. A participant that leaves is reported. */
export function latchCheck(world: World): RecipeCheck {
  const count = world.plan.clients;
  const latches = new Map<string, Record<'joined' | 'begun' | 'counted', Set<string>>>();
  let opened = 0;
  return {
    start(process) {
      const { client, random, name } = process;
      return repeating(process, {
        loops: 1,
        pauseMs: 300,
        expected: ['latch-timeout', 'participant-lost'],
        async step(signal) {
          const own = `phase-${Math.floor(world.time.monotonic() / 3_000)}`;
          const known = latches.get(own) ?? { joined: new Set(), begun: new Set(), counted: new Set() };
          latches.set(own, known);
          const limit = { timeoutMs: 5_000, signal };
          const shared = await latch(client, own, { count, ttlSeconds: world.plan.workload.leaseTtlSeconds, ...limit });
          await using participant = await shared.join(name, limit);
          known.joined.add(name);
          if (random.chance(0.3)) return;
          known.begun.add(name);
          await participant.countDown(limit);
          known.counted.add(name);
          await shared.countDown(name, limit);
          await shared.wait({ timeoutMs: 1_000, signal });
          opened++;
          if (known.begun.size < count) world.findings.add('opened-early', `${own} opened with ${known.begun.size} of ${count}`);
        },
      });
    },
    async recovered() {
      const goal = opened + count;
      await expectProgress(world, 'no latch opened', () => opened >= goal);
    },
    async finish(client) {
      for (const [name, { joined, begun, counted }] of latches) {
        const hasLoss = [...joined].some((one) => !begun.has(one));
        if (!hasLoss && counted.size < count) continue;
        const result = await (await latch(client, name, { count })).wait({ timeoutMs: 30_000 }).then(
          () => 'open',
          (error: unknown) => (isConclaveError(error) ? error.code : String(error)),
        );
        if (result !== (hasLoss ? 'participant-lost' : 'open'))
          world.findings.add('latch-silent', `waiting for ${name} ended with ${result}`);
      }
    },
  };
}
