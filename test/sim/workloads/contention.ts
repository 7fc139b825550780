import { campaign, type Leadership, type Lock, lock } from '@conclave/recipes';
import { isConclaveError, type Lease, put } from '@conclave/sdk';
import { exponential } from '../plan.ts';
import { type ClientProcess, isTrouble } from '../world/client.ts';

/** Error codes with which locks and elections may end under faults. */
const lost: ReadonlySet<string> = new Set([
  'lock-lost',
  'lock-timeout',
  'lock-released',
  'leadership-lost',
  'leadership-resigned',
  'campaign-timeout',
  'lease-lost',
  'lease-not-found',
  'lease-revoked',
  'cancelled',
  'no-space',
]);

export function isContentionTrouble(error: unknown): boolean {
  return isTrouble(error) || (isConclaveError(error) && lost.has(error.code));
}

interface Holding {
  readonly name: string;
  readonly token: number;
  readonly asked: number;
  readonly from: number;
  until: number | undefined;
}

/** Takes locks and leaderships, one at a time, and writes keys that only their holder may write. */
export class Contention {
  readonly #process: ClientProcess;
  readonly #holding = new Set<Holding>();
  readonly #stopping = new AbortController();
  #underWay = '';

  constructor(process: ClientProcess) {
    this.#process = process;
  }

  get underWay(): string {
    return this.#underWay;
  }

  start(): this {
    const { random, runtime } = this.#process;
    const again = (): void => {
      runtime.timer(exponential(random, 1_500), () => {
        if (this.#stopping.signal.aborted) return;
        this.#contend().then(again, (error: unknown) => {
          const { world, name } = this.#process;
          if (!isContentionTrouble(error)) {
            world.findings.add('recipe-error', `${name}: ${error instanceof Error ? error.stack : String(error)}`);
          }
          again();
        });
      });
    };
    again();
    return this;
  }

  stop(): void {
    this.#stopping.abort();
  }

  /** Ends all recorded holds, because the process was paused or killed and cannot act on them. */
  interrupted(): void {
    for (const holding of this.#holding) this.#end(holding);
  }

  async #contend(): Promise<void> {
    const { random } = this.#process;
    const name = random.pick(['lock/a', 'lock/b', 'election/c']);
    this.#underWay = name;
    try {
      await this.#take(name);
    } finally {
      this.#underWay = '';
    }
  }

  async #take(name: string): Promise<void> {
    const { client, random, world } = this.#process;
    const asked = world.time.monotonic();
    const ttlSeconds = world.plan.workload.leaseTtlSeconds;
    const options = { timeoutMs: 5_000 + random.below(10_000), signal: this.#stopping.signal };
    if (name === 'lock/b' && random.chance(0.3)) {
      const lease = await client.lease.grant({ ttlSeconds, keepAlive: false });
      await this.#hold(await lock(client, name, { ...options, lease }), asked, lease);
    } else if (name.startsWith('lock')) await this.#hold(await lock(client, name, { ...options, ttlSeconds }), asked);
    else await this.#hold(await campaign(client, name, { ...options, ttlSeconds, value: this.#process.name }), asked);
  }

  /** @param manual - lease of the lock, if only this holder renews it. It then holds the lock until its signal aborts. */
  async #hold(held: Lock | Leadership, asked: number, manual?: Lease): Promise<void> {
    const { client, random, world, runtime } = this.#process;
    const { name } = held;
    const { signal } = held;
    if (signal.aborted) return;
    const holding: Holding = { name, token: Number(held.token), asked, from: world.time.monotonic(), until: undefined };
    this.#holding.add(holding);
    signal.addEventListener('abort', () => this.#end(holding), { once: true });
    if (this.#process.isPaused()) this.#end(holding);
    try {
      for (let writes = 1 + random.below(3); writes > 0 && held.isHeld; writes--) {
        await client
          .txn()
          .if(held.guard)
          .then(put(`fence/${name}`, `${holding.token} ${world.nextValue()}`))
          .commit();
        if (!signal.aborted) world.fencedWrite(name, holding.token);
        await new Promise<void>((resolve) => void runtime.timer(random.below(400), resolve));
      }
      if (manual !== undefined) await this.#letRunOut(manual, signal);
    } finally {
      this.#end(holding);
      if ('release' in held) await held.release();
      else await held.resign();
    }
  }

  /** Renews a lease a few times, at any point of its TTL, and then waits for the loss of the lock. */
  async #letRunOut(lease: Lease, lost: AbortSignal): Promise<void> {
    const { random, runtime } = this.#process;
    const sleep = (ms: number): Promise<void> => new Promise((resolve) => void runtime.timer(ms, resolve));
    for (let renewals = random.below(3); renewals > 0 && !lost.aborted; renewals--) {
      await sleep(random.below(lease.ttlSeconds * 1_000));
      await lease.renew().catch((error: unknown) => isContentionTrouble(error) || Promise.reject(error));
    }
    // Reads only the signal, because any use of the lock would check the clock for it.
    while (!lost.aborted && !this.#stopping.signal.aborted) await sleep(100);
  }

  #end(holding: Holding): void {
    if (!this.#holding.delete(holding)) return;
    const { world, name: holder } = this.#process;
    world.recorder.hold({
      name: holding.name,
      holder,
      token: holding.token,
      asked: holding.asked,
      from: holding.from,
      until: world.time.monotonic(),
    });
  }
}
