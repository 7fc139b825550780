import { type RateLimit, rateLimit } from '@conclave/recipes/kit';
import type { ClientProcess } from '../world/client.ts';
import type { World } from '../world/world.ts';
import type { RecipeCheck } from './recipe-check.ts';
import { expectProgress, repeating } from './repeating.ts';

const limit = 20;
const perMs = 1_000;
const batch = 4;
const offlineLimit = 5;

interface Take {
  readonly at: number;
  readonly amount: number;
  readonly by: ClientProcess;
  readonly isOffline: boolean;
}

/** Holds the tokens of every span of time against the formula of the guide. Without faults, all get tokens, and the fleet most of its limit. */
export function rateLimitCheck(world: World): RecipeCheck {
  const takes: Take[] = [];
  const starts: { readonly process: ClientProcess; readonly at: number; readonly offset: number; reportedAt: number }[] = [];
  const offsets = { least: Number.POSITIVE_INFINITY, most: Number.NEGATIVE_INFINITY };
  const now = (): number => world.time.monotonic();
  const noteClocks = (): void => {
    for (const { process } of starts.filter((one) => one.process.isAlive())) {
      const offset = process.runtime.wall() - now();
      [offsets.least, offsets.most] = [Math.min(offsets.least, offset), Math.max(offsets.most, offset)];
    }
  };
  return {
    start(process) {
      const start = { process, at: now(), offset: process.runtime.wall() - now(), reportedAt: Number.POSITIVE_INFINITY };
      starts.push(start);
      let onCredit = 0;
      const { client, random } = process;
      let shared: RateLimit | undefined;
      return repeating(process, {
        loops: 1,
        pauseMs: process.number === 2 ? 400 : 10,
        expected: ['rate-limit-timeout'],
        async step(signal) {
          noteClocks();
          shared ??= await rateLimit(client, 'mail', {
            limit,
            perMs,
            batch,
            offlineLimit: process.number === 1 ? offlineLimit : 0,
            lazy: random.chance(0.3),
          });
          const amount = random.pick([1, 1, 1, 3]);
          if (random.chance(0.5)) await shared.take(amount, { timeoutMs: 3_000, signal });
          else if (!shared.tryTake(amount)) return;
          const isOffline = process.number === 1 && !shared.state.isSynced;
          takes.push({ at: now(), amount, by: process, isOffline });
          if (!isOffline) onCredit += amount;
          if (onCredit > batch) start.reportedAt = Math.min(start.reportedAt, now());
        },
      });
    },
    async recovered() {
      const from = now();
      await expectProgress(world, 'the fleet did not reach 80% of its limit with tokens for all', () => {
        const recent = takes.filter(({ at }) => at > now() - 5 * perMs);
        const isFair = new Set(recent.map(({ by }) => by.name)).size === world.plan.clients;
        return now() - from >= 5 * perMs && isFair && recent.reduce((sum, { amount }) => sum + amount, 0) >= 0.8 * 5 * limit;
      });
    },
    async finish() {
      const perStart = Math.min(((offsets.most - offsets.least) * limit) / perMs, limit + world.plan.clients * batch);
      // A clock that is ahead has had its effect once its first report is in the bucket. A clock that is behind backdates its reports,
      // which drain too early when another process reads them.
      const effects = starts.map(({ process, at, offset, reportedAt }) => ({
        at,
        endsAt: offset < offsets.most - 1 ? nextReport(takes, reportedAt, process) : reportedAt,
      }));
      for (const [first, { at: from }] of takes.entries()) {
        const processes = new Set<ClientProcess>();
        const offline = new Set<ClientProcess>();
        const fresh = effects.filter(({ endsAt }) => endsAt >= from);
        let taken = 0;
        for (const { at, amount, by, isOffline } of takes.slice(first)) {
          taken += amount;
          processes.add(by);
          if (isOffline) offline.add(by);
          // The extra token allows for the rounding of the clocks.
          const bound =
            (limit + offline.size * offlineLimit) * (1 + (at - from) / perMs) +
            processes.size * batch +
            fresh.filter((one) => one.at <= at).length * perStart +
            1;
          if (taken > bound)
            return world.findings.add('overshoot', `${taken} tokens from ${from} to ${at} ms, where the bound is ${bound}`);
        }
      }
    },
  };
}

/** Returns the first time after `from` by which another process must have reported, because it has taken more than a batch. */
function nextReport(takes: readonly Take[], from: number, process: ClientProcess): number {
  const sums = new Map<ClientProcess, number>();
  for (const { at, amount, by, isOffline } of takes) {
    if (at < from || isOffline || by === process) continue;
    const sum = (sums.get(by) ?? 0) + amount;
    if (sum > batch) return at;
    sums.set(by, sum);
  }
  return from;
}
