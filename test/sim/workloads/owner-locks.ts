import { lock, tryLock, unlock } from '@conclave/recipes';
import { type Client, prefix } from '@conclave/sdk';
import type { ClientProcess } from '../world/client.ts';
import type { World } from '../world/world.ts';
import type { Activity, RecipeCheck } from './recipe-check.ts';
import { expectProgress, repeating } from './repeating.ts';

/** Call of `lock` or `unlock`. Its times are those of the world. */
interface Call {
  readonly process: ClientProcess;
  readonly names: readonly string[];
  /** Undefined for a plain lock. */
  readonly owner: string | undefined;
  /** Time after its start before which it lets no lock end: 0 for `unlock`. */
  readonly lastsMs: number;
  /** Token that the call has passed. */
  readonly given: bigint | undefined;
  readonly start: number;
  end: number;
  token?: bigint;
  /** For a plain lock, the last time at which its holder relied on it. */
  heldAt?: number;
  wasHeld?: boolean;
}

const lists = [['locks/a'], ['locks/b'], ['locks/a', 'locks/b']] as const;
/** Time for which all processes use the same three owners. */
const epochMs = 6_000;
/** Share of a lease that is left on the fastest clock. */
const leaseShare = 0.98;

/** Checks locks of owners beside plain locks: none ends early, tokens rise, `unlock` tells the truth, and `token` takes no lock anew. */
export class OwnerLocksCheck implements RecipeCheck {
  readonly #world: World;
  readonly #calls: Call[] = [];

  constructor(world: World) {
    this.#world = world;
  }

  start(process: ClientProcess): Activity {
    const expected = ['lock-timeout', 'lock-lost', 'conflict', 'lease-not-found'];
    const activity = repeating(process, { loops: 2, pauseMs: 500, expected, step: (signal) => this.#step(process, signal) });
    const interrupted = (): void => {
      for (const call of this.#calls) if (call.process === process && !process.isAlive()) call.end = Math.min(call.end, this.#now());
    };
    return Object.assign(activity, { interrupted });
  }

  async recovered(): Promise<void> {
    const since = this.#now();
    const isTaken = ({ owner, start, token }: Call): boolean => owner !== undefined && token !== undefined && start > since;
    await expectProgress(this.#world, 'no owner got a lock', () => this.#calls.some(isTaken));
  }

  async finish(client: Client): Promise<void> {
    const { findings } = this.#world;
    const taken = this.#calls.filter(({ token }) => token !== undefined) as (Call & { token: bigint })[];
    for (const one of taken) {
      const until = this.#promisedUntil(one);
      if (one.given !== undefined && one.given !== one.token) findings.add('token', `${describe(one)}, but has passed ${one.given}`);
      for (const other of this.#calls.filter(({ names }) => names.some((name) => one.names.includes(name)))) {
        const fault = (rule: string): void => findings.add(rule, `${describe(one)}, which lasts until ${until}`, [describe(other)]);
        const isOwners = other.owner !== undefined && other.owner === one.owner;
        const isDenied = other.wasHeld === false && isOwners && (other.given ?? one.token) === one.token;
        if (isDenied && other.start > one.end && other.end < this.#promisedUntil(one, other)) fault('unlock');
        if (other === one || other.token === undefined) continue;
        if (other.token > one.token && other.end < until) fault('exclusion');
        if (other.token === one.token ? !isOwners : other.token < one.token && other.start > one.end) fault('token-order');
      }
    }
    // A waiter's lease has 10 s, and requests arrive up to 4 s late.
    await this.#world.sleep(20_000);
    const { kvs } = await client.list(prefix('locks/'), { deadlineMs: 60_000 });
    if (kvs.length > 0) findings.add('clean-up', `keys stay after all callers have ended: ${kvs.map(({ key }) => key).join(', ')}`);
  }

  /** Returns the time before which nobody else may get the lock. Only calls of the owner that had not ended before can shorten it. */
  #promisedUntil(call: Call, except?: Call): number {
    if (call.owner === undefined) return call.heldAt ?? 0;
    const later = this.#calls.filter((one) => one !== except && one.owner === call.owner && one.end >= call.start);
    const concerned = later.filter(({ given }) => (given ?? call.token) === call.token);
    return Math.min(...concerned.map(({ start, lastsMs }) => start + lastsMs));
  }

  async #step(process: ClientProcess, signal: AbortSignal): Promise<void> {
    const { client, random } = process;
    const at = random.below(lists.length);
    const names = lists[at] as readonly string[];
    const owner = `owner-${at}-${Math.floor(this.#now() / epochMs)}`;
    const ttlSeconds = random.pick([3, 3, 3, 2, 5]);
    const wait = { timeoutMs: random.pick([0, 300, 3_000, 6_000]), signal };
    const action = random.pick(['plain', 'plain', 'unlock', 'try', 'lock', 'lock', 'lock'] as const);
    const lastsMs = action === 'unlock' ? 0 : ttlSeconds * 1_000 * leaseShare;
    const last = this.#calls.findLast((one) => one.owner === owner && one.token !== undefined);
    const token = action !== 'plain' && random.below(3) === 0 ? last?.token : undefined;
    const call: Call = {
      process,
      names,
      owner: action === 'plain' ? undefined : owner,
      lastsMs,
      given: token,
      start: this.#now(),
      end: Number.POSITIVE_INFINITY,
    };
    this.#calls.push(call);
    try {
      if (action === 'unlock') call.wasHeld = await unlock(client, names, { owner, token, signal });
      if (action === 'lock') call.token = (await lock(client, names, { owner, token, ttlSeconds, ...wait })).token;
      if (action === 'try') Object.assign(call, { token: (await tryLock(client, names, { owner, token, ttlSeconds, signal }))?.token });
      if (action !== 'plain') return;
      await lock(client, names, { ttlSeconds, ...wait }, async (held) => {
        Object.assign(call, { token: held.token, end: this.#now() });
        await new Promise<void>((resolve) => void process.runtime.timer(random.below(300), resolve));
        if (held.isHeld && !process.isPaused()) call.heldAt = this.#now();
      });
    } finally {
      call.end = Math.min(call.end, this.#now());
    }
  }

  #now(): number {
    return this.#world.time.monotonic();
  }
}

function describe({ process, names, owner, lastsMs, start, end, token }: Call): string {
  const what = lastsMs === 0 ? 'unlocked' : `got the token ${token} for`;
  return `${process.name} ${what} ${names.join(', ')} as ${owner ?? 'itself'} between ${start} and ${end}`;
}
