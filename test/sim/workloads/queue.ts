import { type QueueAddOptions, type QueueConsumer, type QueueItem, queue, type WorkQueue } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { type Client, del, isConclaveError, prefix, put } from '@conclave/sdk';
import { exponential } from '../plan.ts';
import { type ClientProcess, isTrouble } from '../world/client.ts';
import type { World } from '../world/world.ts';
import type { Activity, RecipeCheck } from './recipe-check.ts';

const name = 'work';
const root = 'conclave/queue/1/work/';
const maxItems = 40;
const maxAttempts = 3;

/** History of one call of `add`. */
interface Item {
  outcome: 'unknown' | 'added' | 'refused';
  readonly isPoison: boolean;
  /** Attempts that have begun. */
  readonly attempts: { readonly number: number; readonly token: bigint }[];
  /** Tokens of the guarded writes, by their revision. */
  readonly writes: Map<bigint, bigint>;
  /** Attempt whose process may still act on the item. */
  active: QueueItem<number> | undefined;
  hasSucceeded: boolean;
  /** Set when a call has reported that the item is removed, replaced or gone. */
  hasLeft: boolean;
  /** Revision by which a replacement was stored while the id was running. The item must not be claimed after it. */
  replacedAt: bigint | undefined;
  /** Number of further timers in the chain of a reminder, each of which is set by the body of the one before. */
  repeats: number;
}

/** Options of an `add` that replaces, and the items that it may meet. */
interface Timer {
  readonly options: QueueAddOptions;
  readonly earlier: Item[];
  readonly repeats?: number;
}

/** Queue of a process, and the items that it works on. */
interface Worker {
  readonly work: WorkQueue<number>;
  readonly active: Set<Item>;
}

/** Lets items vanish without having run, because a call may delete them. `undo` is for a call that has deleted nothing. */
function excusing(items: readonly Item[]): { undo(): void } {
  const added = items.filter(({ outcome }) => outcome === 'added');
  for (const item of added) item.outcome = 'unknown';
  return {
    undo() {
      for (const item of added) item.outcome = 'added';
    },
  };
}

/**
 * Each process adds items and consumes them. Checks that no added item is lost and no refused one appears, that an item has one
 * consumer at a time and each attempt once, with rising tokens, that the queue stays within its limit, and that it drains.
 * Some items are timers, which are replaced or removed at about their time, and must then never start. Others are reminders, whose
 * bodies set the next timer. A replacement of a running item must start only after the attempt, and takes the place of its retries.
 */
export class QueueCheck implements RecipeCheck {
  readonly outgrowsQuota = true;
  readonly #world: World;
  readonly #items = new Map<number, Item>();
  /** Item that began last, by its id. */
  readonly #latest = new Map<string, Item>();
  readonly #processes = new Set<ClientProcess>();
  /** While true, the processes add nothing, so that no new item makes up for a lost wake-up. */
  #isQuiet = false;

  constructor(world: World) {
    this.#world = world;
  }

  start(process: ClientProcess): Activity {
    const { client, random, runtime } = process;
    const active = new Set<Item>();
    let adding = 0;
    let isStopped = false;
    let isOpen = true;
    let consumer: QueueConsumer | undefined;
    const close = (): void =>
      void consumer?.close().then(() => {
        isOpen = false;
      });
    const produce = (work: WorkQueue<number>): void =>
      void runtime.timer(exponential(random, 400), () => {
        if (isStopped || this.#isQuiet) return;
        produce(work);
        adding++;
        void this.#produce(process, work).finally(() => adding--);
      });
    const begin = async (): Promise<void> => {
      const work = await queue<number>(client, name, { maxItems });
      produce(work);
      const { leaseTtlSeconds: ttlSeconds } = this.#world.plan.workload;
      const options = { concurrency: random.pick([1, 1, 3]), maxAttempts, retryDelayMs: 300, ttlSeconds, lazy: true };
      consumer = await work.consume(options, (item) => this.#work(process, item, { work, active }));
      if (isStopped) close();
    };
    begin().catch((error: unknown) => this.#report('recipe-error', `${process.name}: ${String(error)}`));
    this.#processes.add(process);
    return {
      get underWay() {
        return adding > 0 ? 'add' : isOpen ? 'consume' : '';
      },
      stop() {
        isStopped = true;
        close();
      },
      interrupted() {
        for (const item of active) item.active = undefined;
        active.clear();
      },
    };
  }

  /** Checks that the consumers that have lived through the faults still take a new item, and then a whole burst. */
  async recovered(): Promise<void> {
    const known = this.#items.size;
    const isTaken = (): boolean => [...this.#items.values()].slice(known).some(({ attempts }) => attempts.length > 0);
    const client = (): Client | undefined => [...this.#processes].find((one) => one.isAlive() && !one.isPaused())?.client;
    for (let waitedMs = 0; !isTaken(); waitedMs += 500) {
      if (waitedMs > 60_000) return this.#report('queue-stuck', 'no new item was taken for a minute after the faults');
      // Dead letters and items that a wrong clock has delayed can fill the queue.
      if (waitedMs === 20_000 && (await client()?.list(prefix(`${root}values/`), { countOnly: true }))?.count === maxItems) return;
      await this.#world.sleep(500);
    }
    await this.#burst();
  }

  /** Lets the consumers fall idle, adds more items than fit, and expects those consumers to take all that were accepted. */
  async #burst(): Promise<void> {
    this.#isQuiet = true;
    const process = [...this.#processes].find((one) => one.isAlive() && !one.isPaused());
    if (process === undefined) return;
    const work = await queue<number>(process.client, name, { maxItems });
    await this.#world.sleep(5_000);
    await Promise.all(Array.from({ length: 2 * maxItems }, () => this.#add(process, work)));
    for (let waitedMs = 0; (await work.counts().catch(() => undefined))?.waiting !== 0; waitedMs += 500) {
      if (waitedMs > 45_000 && (await this.#isFull(process.client))) return;
      if (waitedMs > 45_000) return this.#report('queue-stuck', 'the consumers leave the items of a burst waiting');
      await this.#world.sleep(500);
    }
  }

  /** Returns whether a member exceeds its quota, as the markers of a burst can make it. `finish` then checks that the queue drains. */
  async #isFull(client: Client): Promise<boolean> {
    const { members, plan } = this.#world;
    const statuses = await Promise.allSettled(members.map((member) => client.maintenance.at(member.name).status()));
    return statuses.some((status, at) => status.status === 'fulfilled' && status.value.dbSizeBytes > (plan.quotas[at] ?? Infinity));
  }

  async finish(client: Client): Promise<void> {
    const work = await queue<number>(client, name);
    const consumer = await work.consume({ maxAttempts, retryDelayMs: 0 }, (item) => {
      const known = this.#begin(item);
      if (known?.isPoison !== false) throw new Error('poison');
      known.hasSucceeded = true;
    });
    for (let round = 0; ; round++) {
      const { waiting, delayed, running } = await work.counts().catch(() => ({ waiting: 1, delayed: 0, running: 0 }));
      if (waiting + delayed + running === 0) break;
      if (round === 120) return this.#report('queue-stuck', `${waiting} waiting, ${delayed} delayed and ${running} running items stay`);
      await this.#hurry(client).catch(() => undefined);
      await this.#world.sleep(500);
    }
    await consumer.close();
    await this.#judge(client);
  }

  /** Makes the items due that a process with its clock far ahead has delayed. */
  async #hurry(client: Client): Promise<void> {
    for (const { key, value } of (await client.list(prefix(`${root}waiting/later/`))).kvs) {
      const [, dueMs, id] = /later\/(\d+)\/(.*)/.exec(key) ?? [];
      if (Number(dueMs) < client.runtime.wall() + 600_000) continue;
      await client
        .txn()
        .then(del(key), put(`${root}waiting/later/${'0'.repeat(15)}/${id}`, value))
        .commit();
    }
  }

  async #judge(client: Client): Promise<void> {
    const { deadLetters } = await operations(client).queues.get(name);
    const dead = new Map(deadLetters.map((letter) => [Number(letter.value), letter]));
    const { count } = await client.list(prefix(`${root}values/`), { countOnly: true });
    if (count !== deadLetters.length) this.#report('queue-leak', `${count} values stay for ${deadLetters.length} dead letters`);
    const replacements = await client.list(prefix(`${root}replacements/`), { countOnly: true });
    if (replacements.count > 0) this.#report('queue-leak', `${replacements.count} replacements stay`);
    for (const [value, { outcome, hasSucceeded, hasLeft, replacedAt, attempts, writes }] of this.#items) {
      if (replacedAt !== undefined && dead.has(value)) this.#report('item-replaced', `item ${value} is dead after it was replaced`);
      if (hasLeft && dead.has(value)) this.#report('item-removed', `item ${value} is dead after it has left the queue`);
      if (outcome === 'added' && !hasSucceeded && !dead.has(value)) this.#report('item-lost', `item ${value} is neither done nor dead`);
      if (outcome === 'refused' && (attempts.length > 0 || dead.has(value)))
        this.#report('item-refused', `item ${value} exists all the same`);
      if ((dead.get(value)?.attempts ?? maxAttempts) !== maxAttempts) this.#report('item-attempts', `item ${value} died too early`);
      const tokens = [...writes].sort(([one], [other]) => Number(one - other)).map(([, token]) => token);
      if (tokens.some((token, at) => token < (tokens[at - 1] ?? 0n))) this.#report('item-guard', `an old guard of item ${value} held`);
    }
    if (![...this.#items.values()].some((item) => item.hasSucceeded)) this.#report('queue-vacuous', 'no item was done');
  }

  async #produce(process: ClientProcess, work: WorkQueue<number>): Promise<void> {
    const { random } = process;
    if (random.chance(0.3)) return await this.#useTimer(process, work);
    if (random.chance(0.9)) return void (await this.#add(process, work));
    await this.#add(process, work, { options: { id: `reminder-${this.#world.nextValue()}` }, earlier: [], repeats: 2 });
  }

  /** Sets the next timer of a reminder. Only one attempt does so, and only after the `add` of its item, so that the calls do not overlap. */
  async #repeat(process: ClientProcess, work: WorkQueue<number>, { id, value }: QueueItem<number>): Promise<void> {
    const item = this.#items.get(value);
    if (item === undefined || item.repeats === 0 || item.outcome !== 'added' || this.#isQuiet) return;
    const repeats = item.repeats - 1;
    item.repeats = 0;
    await this.#add(process, work, { options: { id, delayMs: process.random.pick([0, 300]), replace: true }, earlier: [item], repeats });
  }

  /** Adds an item, and then replaces or removes it a few times, while consumers make it ready, claim it and run it. */
  async #useTimer(process: ClientProcess, work: WorkQueue<number>): Promise<void> {
    const { random, runtime } = process;
    const id = `timer-${this.#world.nextValue()}`;
    // After an unknown outcome, the id may stand for any of several items.
    const earlier: Item[] = [];
    for (let step = 0; step < 3; step++) {
      const delayMs = random.pick([0, 300, 300]);
      if (step > 0 && random.chance(0.4)) await this.#remove(work, id, earlier);
      else
        earlier.push(await this.#add(process, work, { options: { id, at: new Date(runtime.wall() + delayMs), replace: true }, earlier }));
      await new Promise<void>(
        (resolve) => void runtime.timer(random.pick([0, Math.max(0, delayMs - 20 * random.pick([0, 1, 2])), 400]), resolve),
      );
    }
  }

  async #remove(work: WorkQueue<number>, id: string, earlier: Item[]): Promise<void> {
    const excuse = excusing(earlier);
    // If the call cancels a replacement, the running item has its retries again.
    for (const item of earlier) item.replacedAt = undefined;
    try {
      const { isRemoved, state } = await work.remove(id);
      const mayHaveCancelled = state === 'running' && earlier.length > 1;
      if (!isRemoved && !mayHaveCancelled) excuse.undo();
      if (state !== 'running') for (const item of earlier.splice(0)) item.hasLeft = true;
    } catch (error) {
      if (this.#isRefusal(error)) excuse.undo();
    }
  }

  /** Reports an unexpected error, and returns whether the call has certainly changed nothing. */
  #isRefusal(error: unknown): boolean {
    const isExpected = ['queue-full', 'no-space', 'lease-not-found', 'conflict'].some((code) => isConclaveError(error, code));
    if (!isExpected && !isTrouble(error)) this.#report('recipe-error', error instanceof Error ? `${error.stack}` : String(error));
    return isConclaveError(error) && error.outcome === 'not-applied';
  }

  async #add({ client, random }: ClientProcess, work: WorkQueue<number>, timer?: Timer): Promise<Item> {
    const value = this.#world.nextValue();
    const isPoison = random.chance(0.02);
    const item: Item = {
      outcome: 'unknown',
      isPoison,
      attempts: [],
      writes: new Map(),
      active: undefined,
      hasSucceeded: false,
      hasLeft: false,
      replacedAt: undefined,
      repeats: timer?.repeats ?? 0,
    };
    this.#items.set(value, item);
    const earlier = timer?.earlier ?? [];
    const excuse = excusing(earlier);
    let followed: readonly Item[] = [];
    try {
      const options = timer?.options ?? { delayMs: random.pick([0, 0, 0, 700]) };
      const { isNew, state } = await work.add(value, { priority: random.pick([0, 0, 5]), ...options });
      if (!isNew && earlier.length === 0) this.#report('item-twice', `the new item ${value} was there before`);
      if (isNew) excuse.undo();
      // The body of a claimed item may still begin.
      if (state === 'running') followed = [...earlier];
      else for (const old of earlier.splice(0)) old.hasLeft = true;
      item.outcome = 'added';
    } catch (error) {
      if (this.#isRefusal(error)) {
        item.outcome = 'refused';
        excuse.undo();
      }
    }
    const stored = await client.list(prefix(`${root}values/`), { countOnly: true }).catch(() => undefined);
    if ((stored?.count ?? 0) > maxItems) this.#report('queue-limit', `the queue has ${stored?.count} items`);
    for (const old of followed) old.replacedAt ??= stored?.revision;
    return item;
  }

  async #work(process: ClientProcess, attempt: QueueItem<number>, { work, active }: Worker): Promise<void> {
    const { client, random, runtime } = process;
    const item = this.#begin(attempt);
    if (item === undefined) return;
    if (!process.isPaused()) {
      item.active = attempt;
      active.add(item);
    }
    try {
      await new Promise<void>((resolve) => void runtime.timer(random.pick([0, 50, 300, 1_500]), resolve));
      await this.#repeat(process, work, attempt);
      const { succeeded, revision } = await client
        .txn()
        .if(attempt.guard)
        .then(put('fence/queue', `${this.#world.nextValue()}`))
        .commit();
      if (succeeded) item.writes.set(revision, attempt.token);
      if (item.isPoison || random.chance(0.15)) throw new Error('failed on purpose');
      if (!attempt.signal.aborted) item.hasSucceeded = true;
    } finally {
      if (item.active === attempt) item.active = undefined;
      active.delete(item);
    }
  }

  #begin(attempt: QueueItem<number>): Item | undefined {
    const { id, value, token, attempt: number } = attempt;
    const item = this.#items.get(value);
    if (item === undefined) this.#report('item-invented', `nobody has added the item ${value}`);
    if (item === undefined) return undefined;
    if (item.hasLeft) this.#report('item-removed', `item ${value} starts after it has left the queue`);
    if (item.active?.signal.aborted === false) this.#report('item-shared', `item ${value} has two consumers`);
    if (this.#latest.get(id)?.active?.signal.aborted === false) this.#report('item-shared', `item ${value} starts while its id runs`);
    this.#latest.set(id, item);
    if (token > (item.replacedAt ?? token)) this.#report('item-replaced', `item ${value} is claimed after it was replaced`);
    if (number > maxAttempts) this.#report('item-attempts', `item ${value} has the attempt ${number}`);
    if (item.attempts.some((earlier) => earlier.number >= number || earlier.token >= token))
      this.#report('item-twice', `item ${value} has the attempt ${number} with the token ${token} after an equal or later one`);
    item.attempts.push({ number, token });
    return item;
  }

  #report(rule: string, what: string): void {
    this.#world.findings.add(rule, what);
  }
}
