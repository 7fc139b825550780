import { type Barrier, barrier, latch } from '@conclave/recipes/kit';
import { isConclaveError, prefix } from '@conclave/sdk';
import type { RecipeCheck } from './recipe-check.ts';
import { expectProgress, repeating } from './repeating.ts';
import type { World } from './world.ts';

interface Wait {
  readonly from: number;
  until: number;
  /** `unknown` for a participant that was killed or lost its place, which may have counted in one round. */
  result: 'passed' | 'withdrawn' | 'unknown';
}

const withdrawals = ['barrier-timeout', 'participant-lost', 'cancelled'];

/** The waits that went on form rounds of exactly `parties` that were there together. A wait that was taken back is in none. */
export function barrierCheck(world: World): RecipeCheck {
  const parties = Math.min(3, world.plan.clients);
  const waits: Wait[] = [];
  const passed = (): Wait[] => waits.filter(({ result }) => result === 'passed');
  return {
    start(process) {
      const { client, random, name } = process;
      let own: Barrier | undefined;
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
          const wait: Wait = { from: world.time.monotonic(), until: Number.POSITIVE_INFINITY, result: 'unknown' };
          waits.push(wait);
          try {
            await own.wait({ timeoutMs: 1 + random.below(random.pick([30, 100, 3_000])) });
            Object.assign(wait, { until: world.time.monotonic(), result: 'passed' });
          } catch (error) {
            if (isConclaveError(error) && withdrawals.includes(error.code)) wait.result = 'withdrawn';
            else own = undefined;
            throw error;
          }
          if (!random.chance(0.02)) return;
          await own.close();
          own = undefined;
        },
      });
    },
    async recovered() {
      const goal = passed().length + 3 * parties;
      await expectProgress(world, 'no three rounds passed', () => passed().length >= goal);
    },
    async finish(client) {
      // Fills each round with the waits that end first, which succeeds if any division into rounds does.
      const open = waits.filter(({ result }) => result !== 'withdrawn').sort((one, other) => Math.sign(one.until - other.until) || 0);
      for (let [first] = open; first?.result === 'passed'; [first] = open) {
        const { from, until } = first;
        const round = open.filter((wait) => wait.from <= until).slice(0, parties);
        if (round.length < parties)
          return world.findings.add('went-on-alone', `the wait from ${from} to ${until} ms had ${round.length} of ${parties}`);
        for (const wait of round) open.splice(open.indexOf(wait), 1);
      }
      for (let seconds = 0; (await client.list(prefix('conclave/barrier/1/step/members/'))).count > 0; seconds++) {
        if (seconds > 30) return world.findings.add('left-behind', 'participants are listed after all have left');
        await world.sleep(1_000);
      }
    },
  };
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
        expected: ['latch-timeout', 'participant-lost', 'lease-not-found'],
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
