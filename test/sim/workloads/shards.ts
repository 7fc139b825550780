import { type Shard, type ShardGroup, shards } from '@conclave/recipes/kit';
import { type Client, isConclaveError, prefix, put } from '@conclave/sdk';
import { exponential } from '../plan.ts';
import { type ClientProcess, isTrouble } from '../world/client.ts';
import type { World } from '../world/world.ts';
import type { Activity, RecipeCheck } from './recipe-check.ts';

const agreed = ['a', 'b', 'c', 'd', 'e', 'f', 'g'];
const lists = [agreed, agreed, agreed.slice(2), [...agreed.slice(0, 5), 'x', 'y']];

interface Running {
  readonly shard: Shard;
  readonly worker: Worker;
}

/**
 * Processes join and leave a group and change their items. A body starts only when no other body holds its item, with a higher
 * token. After the faults, every listed item runs, and the shares become even once the members agree.
 */
export class ShardsCheck implements RecipeCheck {
  readonly world: World;
  readonly running = new Set<Running>();
  /** True once the processes must stay in the group and keep their items. */
  isCalm = false;
  readonly #workers: Worker[] = [];
  readonly #tokens = new Map<string, bigint>();
  readonly #writes = new Map<string, { readonly token: bigint; readonly revision: bigint }[]>();

  constructor(world: World) {
    this.world = world;
  }

  start(process: ClientProcess): Activity {
    const worker = new Worker(this, process);
    this.#workers.push(worker);
    return worker;
  }

  begin({ shard: { item, token }, worker }: Running): void {
    const { findings } = this.world;
    const { name } = worker.process;
    if (!worker.items.includes(item)) findings.add('shard-unlisted', `${name} runs ${item}, which it does not list`);
    if (token <= (this.#tokens.get(item) ?? 0n))
      findings.add('token-order', `${name} got ${item} with the token ${token}, after ${this.#tokens.get(item)}`);
    this.#tokens.set(item, token);
    for (const { shard, worker: other } of this.#active())
      if (shard.item === item && (shard.isHeld || !shard.signal.aborted))
        findings.add('exclusion', `${name} started ${item} while ${other.process.name} still held it`);
  }

  /** Checks that each body that still runs at the start of another for its item has lost its lease, as the store sees it. */
  async checkOverlaps({ shard: { item }, worker: { process } }: Running): Promise<void> {
    const others = [...this.running].filter(({ shard }) => shard.item === item);
    if (others.length === 0) return;
    const { kvs } = await process.client.list(prefix('conclave/shards/1/tenants/roster/members/'));
    for (const { shard, worker } of others)
      if (kvs.some(({ lease }) => (shard.guard.target as string).includes(`/grants/${lease.toString(16)}/`)))
        this.world.findings.add('exclusion', `${process.name} started ${item} while it ran on ${worker.process.name}, whose lease lives`);
  }

  /** Checks that the store has accepted guarded writes in the order of their tokens. */
  wrote({ item, token }: Shard, revision: bigint): void {
    const writes = this.#writes.get(item) ?? [];
    if (writes.some((other) => other.token !== token && other.token < token !== other.revision < revision))
      this.world.findings.add('fencing', `the guard of ${item} with the token ${token} held out of order, at revision ${revision}`);
    this.#writes.set(item, [...writes, { token, revision }]);
  }

  async recovered(): Promise<void> {
    this.isCalm = true;
    await this.#expect('every listed item runs', (workers) => this.#runAll(workers.flatMap(({ items }) => items)));
    await this.#expect('the shares are even', (workers) => {
      for (const worker of workers) if (worker.items !== agreed) worker.setItems(agreed);
      const shares = workers.map(({ group }) => group?.state.owned.length ?? 0);
      const isSettled = ({ group }: Worker): boolean =>
        group?.members.length === workers.length && group.state.isSynced && group.state.issues.length === 0;
      return this.#runAll(agreed) && workers.every(isSettled) && Math.max(...shares) - Math.min(...shares) <= 1;
    });
  }

  async finish(client: Client): Promise<void> {
    for (let tries = 0; tries < 60; tries++) {
      const left = await client.list(prefix('conclave/shards/')).catch(() => undefined);
      if (left?.count === 0) return;
      await this.world.sleep(500);
    }
    this.world.findings.add('shard-litter', 'keys of the group are left after all members have closed');
  }

  /** Leaves out paused and killed processes, which cannot act on what they hold. */
  #active(): Running[] {
    return [...this.running].filter(({ worker: { process } }) => process.isAlive() && !process.isPaused());
  }

  #runAll(items: readonly string[]): boolean {
    const running = this.#active().flatMap(({ shard }) => (shard.signal.aborted ? [] : shard.item));
    return `${running.sort()}` === `${[...new Set(items)].sort()}`;
  }

  async #expect(what: string, holds: (workers: readonly Worker[]) => boolean): Promise<void> {
    const alive = (): Worker[] => this.#workers.filter(({ process }) => process.isAlive());
    for (let tries = 0; tries < 200; tries++) {
      if (alive().length > 0 && holds(alive())) return;
      await this.world.sleep(250);
    }
    const states = alive().map(({ process, group, items }) => `${process.name} lists ${items}: ${JSON.stringify(group?.state)}`);
    this.world.findings.add('liveness', `not within 50 s after the faults: ${what}`, states);
  }
}

class Worker implements Activity {
  readonly process: ClientProcess;
  group: ShardGroup | undefined;
  items: readonly string[] = agreed;
  underWay = 'shards';
  readonly #check: ShardsCheck;
  readonly #stopping = new AbortController();

  constructor(check: ShardsCheck, process: ClientProcess) {
    this.#check = check;
    this.process = process;
    this.#live().catch((error: unknown) => this.#failed(error));
  }

  stop(): void {
    this.#stopping.abort();
  }

  /** The check asks the process itself whether it is paused or dead. */
  interrupted(): void {}

  setItems(items: readonly string[]): void {
    if (this.group === undefined) return;
    this.items = items;
    this.group.setItems(items).catch((error: unknown) => this.#failed(error));
  }

  async #live(): Promise<void> {
    const { client, random, world } = this.process;
    const { signal } = this.#stopping;
    const options = { ttlSeconds: world.plan.workload.leaseTtlSeconds, settleMs: random.pick([0, 300, 1_000]), lazy: true };
    while (!signal.aborted) {
      const group = await shards(client, 'tenants', this.items, options, (shard) => this.#work(shard));
      this.group = group;
      for (let isStaying = true; isStaying && !signal.aborted;) {
        await this.#sleep(Math.min(5_000, exponential(random, 2_000)));
        if (this.#check.isCalm) continue;
        isStaying = random.chance(0.6);
        if (isStaying) this.setItems(random.pick(lists));
      }
      this.group = undefined;
      await group.close();
      await this.#sleep(random.below(1_000));
    }
    this.underWay = '';
  }

  async #work(shard: Shard): Promise<void> {
    const { client, random, world } = this.process;
    const running = { shard, worker: this };
    if (!this.process.isPaused()) this.#check.begin(running);
    this.#check.checkOverlaps(running).catch((error: unknown) => this.#failed(error));
    this.#check.running.add(running);
    const write = async (): Promise<void> => {
      const transaction = client
        .txn()
        .if(shard.guard)
        .then(put(`fence/${shard.item}`, `${world.nextValue()}`));
      const result = await transaction.commit().catch((error: unknown) => this.#failed(error));
      if (result?.succeeded === true) this.#check.wrote(shard, result.revision);
    };
    await write();
    const { signal } = shard;
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve));
    await this.#sleep(random.pick([0, 50, 600]));
    await write();
    this.#check.running.delete(running);
  }

  #sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.process.runtime.timer(ms, resolve));
  }

  #failed(error: unknown): undefined {
    if (isTrouble(error) || isConclaveError(error, 'no-space')) return;
    this.process.world.findings.add('recipe-error', `${this.process.name}: ${error instanceof Error ? error.stack : String(error)}`);
  }
}
