import { type Held, lock, tryLock } from '@conclave/recipes';
import { readLock, semaphore, trySemaphore, writeLock } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, isConclaveError, prefix } from '@conclave/sdk';
import { exponential } from '../plan.ts';
import type { ClientProcess } from '../world/client.ts';
import type { World } from '../world/world.ts';
import { isContentionTrouble } from './contention.ts';
import type { Activity, RecipeCheck } from './recipe-check.ts';

interface Holding {
  readonly process: ClientProcess;
  readonly name: string;
  readonly token: bigint;
  /** Number of holders that this one tolerates, itself included. */
  limit: number;
}

/** Call of a process, with the means to say what it holds. */
interface Caller {
  readonly process: ClientProcess;
  readonly options: { readonly ttlSeconds: number; readonly timeoutMs: number; readonly signal: AbortSignal };
  /** Counts as a holder of the names for a moment. @param midway - called in the middle of that */
  hold(held: Held, names: readonly string[], limit: number, midway?: (own: readonly Holding[]) => Promise<void>): Promise<void>;
}

interface TurnSpecification {
  /** Prefix of all places. */
  readonly root: string;
  call(caller: Caller): Promise<unknown>;
  /** Returns the rule that a new holder breaks. @param highest - highest token that has held the name before */
  violation(fresh: Holding, present: readonly Holding[], highest: bigint): string | undefined;
}

/** Time that a wait may take when the faults and their leases have ended. */
const calmWaitMs = 8_000;

/** Checks a recipe whose callers wait for their turn: who holds a name together, that nobody is forgotten, and that nothing stays. */
class Turns implements RecipeCheck {
  readonly #world: World;
  readonly #specification: TurnSpecification;
  readonly #holdings = new Set<Holding>();
  readonly #highest = new Map<string, bigint>();
  #calmSince = Number.POSITIVE_INFINITY;
  #turns = 0;

  constructor(world: World, specification: TurnSpecification) {
    this.#world = world;
    this.#specification = specification;
  }

  start(process: ClientProcess): Activity {
    const stopping = new AbortController();
    let running = 0;
    const repeat = async (): Promise<void> => {
      running++;
      while (!stopping.signal.aborted) {
        await this.#call(process, stopping.signal);
        await sleep(process, exponential(process.random, 150));
      }
      running--;
    };
    void repeat();
    void repeat();
    return {
      get underWay() {
        return running === 0 ? '' : `${running} callers`;
      },
      stop: () => stopping.abort(),
      interrupted: () => {
        for (const one of this.#holdings) if (one.process === process) this.#holdings.delete(one);
      },
    };
  }

  async recovered(): Promise<void> {
    const { time, plan } = this.#world;
    // A new leader renews all leases, and requests arrive up to 4 s late.
    await this.#world.sleep(plan.workload.leaseTtlSeconds * 1_000 + 5_000);
    this.#calmSince = time.monotonic();
    await this.#world.sleep(calmWaitMs + 2_000);
  }

  async finish(client: Client): Promise<void> {
    const { findings, plan } = this.#world;
    if (this.#turns === 0 && plan.quotas.length === 0) findings.add('liveness', 'no caller has had its turn');
    await this.#world.sleep(plan.workload.leaseTtlSeconds * 1_000 + 3_000);
    const { kvs } = await client.list(prefix(this.#specification.root), { deadlineMs: 60_000 });
    if (kvs.length > 0) findings.add('clean-up', `keys stay after all callers have ended: ${kvs.map(({ key }) => key).join(', ')}`);
  }

  async #call(process: ClientProcess, signal: AbortSignal): Promise<void> {
    const { findings, plan, time } = this.#world;
    const isCalm = time.monotonic() >= this.#calmSince;
    const timeoutMs = isCalm ? calmWaitMs : process.random.pick([300, 3_000, 6_000]);
    const options = { ttlSeconds: plan.workload.leaseTtlSeconds, timeoutMs, signal };
    try {
      await this.#specification.call({ process, options, hold: (...given) => this.#hold(process, ...given) });
    } catch (error) {
      if (isCalm && isConclaveError(error, 'lock-timeout')) findings.add('liveness', `${process.name} was forgotten: ${error.message}`);
      else if (!isContentionTrouble(error) && !isConclaveError(error, 'conflict'))
        findings.add('recipe-error', `${process.name}: ${(error as Error).stack}`);
    }
  }

  async #hold(process: ClientProcess, ...[held, names, limit, midway]: Parameters<Caller['hold']>): Promise<void> {
    if (!held.isHeld || process.isPaused()) return;
    const { token, signal } = held;
    // Reading `held.key` would keep the lease from being reused.
    const key = held.guard.target as string;
    const own = names.map((name) => ({ process, name, token, limit }));
    this.#turns++;
    for (const fresh of own) {
      const highest = this.#highest.get(fresh.name) ?? 0n;
      const present = [...this.#holdings].filter(({ name }) => name === fresh.name);
      const violation = this.#specification.violation(fresh, present, highest);
      const others = present.map((one) => `${one.process.name} with the token ${one.token}`);
      if (violation !== undefined)
        this.#world.findings.add(violation, `${process.name} holds ${fresh.name} with the token ${token}, after ${highest}`, others);
      if (token > highest) this.#highest.set(fresh.name, token);
      this.#holdings.add(fresh);
    }
    const end = (): void => void own.map((one) => this.#holdings.delete(one));
    signal.addEventListener('abort', end);
    try {
      await sleep(process, process.random.below(process.random.pick([20, 300])));
      await midway?.(own);
      // A late request of an earlier user of the lease would show as a further key.
      const info = await process.client.lease.timeToLive(BigInt(`0x${key.split('/').at(-1)}`), { keys: true, signal });
      const stray = info?.keys.filter((one) => !names.some((name) => one.includes(`${name}/`))) ?? [];
      if (stray.length > 0 && held.isHeld) this.#world.findings.add('late-request', `the lease of ${key} keeps ${stray.join(', ')} alive`);
    } finally {
      end();
    }
  }
}

function sleep({ runtime }: ClientProcess, ms: number): Promise<void> {
  return new Promise((resolve) => void runtime.timer(ms, resolve));
}

/** Judges locks: a writer has the limit 1, holds alone, and never after a younger caller. */
const exclusion: TurnSpecification['violation'] = (fresh, present, highest) => {
  if (present.some(({ limit }) => Math.min(limit, fresh.limit) === 1)) return 'exclusion';
  return fresh.limit === 1 && fresh.token <= highest ? 'token-order' : undefined;
};

/** Locks of one or several names, in any order, in quick succession so that their leases are reused. */
export function severalNamesCheck(world: World): RecipeCheck {
  const all = ['locks/a', 'locks/b', 'locks/c', 'locks/d', 'locks/e'];
  return new Turns(world, {
    root: 'locks/',
    violation: exclusion,
    call({ process: { client, random }, options, hold }) {
      const names = [...new Set(Array.from({ length: 1 + random.below(3) }, () => random.pick(all)))];
      const body = (held: Held): Promise<void> => hold(held, names, 1);
      const name = names.length === 1 ? (names[0] as string) : names;
      return random.chance(0.2) ? tryLock(client, name, { ttlSeconds: options.ttlSeconds }, body) : lock(client, name, options, body);
    },
  });
}

export function readWriteCheck(world: World): RecipeCheck {
  const name = 'locks/catalog';
  const many = Number.POSITIVE_INFINITY;
  return new Turns(world, {
    root: 'locks/',
    violation: exclusion,
    call({ process: { client, random }, options, hold }) {
      if (random.chance(0.6)) return readLock(client, name, options, (held) => hold(held, [name], many));
      if (random.chance(0.3)) return lock(client, name, options, (held) => hold(held, [name], 1));
      return writeLock(client, name, options, (held) =>
        hold(held, [name], 1, async (own) => {
          for (const one of own) one.limit = many;
          await held.downgrade();
          await new Promise<void>((resolve) => void client.runtime.timer(random.below(100), resolve));
        }),
      );
    },
  });
}

/** Callers of `mixed` disagree about the limit. An operator keeps changing that of `live`. */
export function semaphoreCheck(world: World): RecipeCheck {
  return new Turns(world, {
    root: 'conclave/semaphores/1/places/',
    violation(fresh, present) {
      const all = [fresh, ...present];
      // A lower limit takes no permit back, so the youngest holder decides.
      const youngest = all.reduce((one, other) => (one.token > other.token ? one : other));
      return all.length > (fresh.name === 'live' ? youngest.limit : Math.min(...all.map(({ limit }) => limit))) ? 'limit' : undefined;
    },
    call({ process: { client, random }, options, hold }) {
      if (random.chance(0.05)) return operations(client).semaphores.setLimit('live', 1 + random.below(4));
      if (random.chance(0.5))
        return semaphore(client, 'live', { ...options, limit: 2 }, (permit) => hold(permit, ['live'], Math.min(4, permit.limit)));
      const limit = random.pick([2, 3, 3]);
      const body = (permit: Held): Promise<void> => hold(permit, ['mixed'], limit);
      if (random.chance(0.2)) return trySemaphore(client, 'mixed', { ttlSeconds: options.ttlSeconds, limit }, body);
      return semaphore(client, 'mixed', { ...options, limit }, body);
    },
  });
}
