import { lead, lock, register } from '@conclave/recipes';
import { type Client, connect, prefix, type View } from '@conclave/sdk';
import { SickMember } from '../faults/sick-member.ts';
import type { Activity, RecipeCheck } from '../workloads/recipe-check.ts';
import { repeating } from '../workloads/repeating.ts';
import type { ClientProcess } from '../world/client.ts';
import type { World } from '../world/world.ts';

/** Time within which a client of all members gets a free lock, writes, and sees a change. It allows for a second round of an election. */
const progressMs = 10_000;
/** Time after which a view that is behind must say so: the default of `staleAfterMs`, and a second for a busy process. */
const staleMs = 11_000;

/**
 * Checks applications with default options, while one member of three is sick. They lose no lock, leadership or registration, their
 * locks and writes with `once` succeed, and their views follow. A view that knows only the sick member says when it is behind.
 */
export class LivenessCheck implements RecipeCheck {
  readonly #world: World;
  readonly #sick: SickMember;
  /** Acknowledged writes under `ticks/`, in the order of their answers. */
  readonly #ticks: { readonly at: number; readonly key: string }[] = [];
  #ready = 0;

  constructor(world: World) {
    this.#world = world;
    this.#sick = new SickMember(world);
  }

  start(process: ClientProcess): Activity {
    const stopping = new AbortController();
    let isRunning = true;
    void this.#run(process, stopping.signal)
      .catch((error: unknown) => this.#report('call-failed', `${process.name}: ${String(error)}`))
      .then(() => {
        isRunning = false;
      });
    const calls = repeating(process, { loops: 1, pauseMs: 1_000, expected: [], step: () => this.#call(process) });
    return {
      get underWay() {
        return isRunning ? 'the application' : calls.underWay;
      },
      stop() {
        stopping.abort();
        calls.stop();
      },
      interrupted() {},
    };
  }

  async finish(client: Client): Promise<void> {
    const { kvs } = await client.list(prefix('ticks/'));
    for (const { key, version } of kvs) if (version > 1n) this.#report('written-twice', `${key} has version ${version}`);
    if (this.#sick.log.length === 0 || kvs.length === 0) this.#report('simulation', 'the run had no fault, or no write');
  }

  async #run(process: ClientProcess, stopping: AbortSignal): Promise<void> {
    const { client, name, number, runtime, transport } = process;
    const lose = (what: string): void => {
      if (!stopping.aborted) this.#report('lease-lost', `${name} has lost its ${what}`);
    };
    await using held = await lock(client, `held/${name}`);
    held.signal.addEventListener('abort', () => lose('lock'));
    await using _registration = await register(client, name, { address: `${name}:80` });
    const instances = prefix(`conclave/services/1/${name}/instances/`);
    const createdAt = async (): Promise<bigint | undefined> => (await client.list(instances)).kvs[0]?.createRevision;
    const registeredAt = await createdAt();
    const untilLost = ({ signal }: { readonly signal: AbortSignal }): Promise<void> =>
      new Promise((resolve) => signal.addEventListener('abort', () => resolve(lose('leadership'))));
    const leading = lead(client, 'boss', { signal: stopping }, untilLost).catch((error: unknown) => lose(`candidacy: ${String(error)}`));
    await using view = await client.view(prefix('ticks/'));
    await using single = await connect({ endpoints: `m${number}`, transport, runtime, identity: false });
    await using singleView = await single.view(prefix('ticks/'));
    await this.#sick.add(process);
    if (++this.#ready === this.#world.plan.clients) void this.#sick.run();

    while (!stopping.aborted) {
      await new Promise<void>((resolve) => runtime.timer(500, resolve));
      if (this.#isBehind(view, this.#limitOf(process))) this.#report('late-view', `the view of ${name} does not follow`);
      for (const one of [view, singleView])
        if (one.state.state === 'synced' && this.#isBehind(one, staleMs))
          this.#report('stale-view', `the ${one === view ? 'view' : `view of m${number}`} in ${name} is behind, and says synced`);
    }
    await leading;
    if (registeredAt === undefined || (await createdAt()) !== registeredAt) this.#report('lease-lost', `${name} has lost its registration`);
  }

  async #call(process: ClientProcess): Promise<void> {
    const { client, name, random } = process;
    const { time } = this.#world;
    const startedAt = time.monotonic();
    const key = `${random.pick(['free', 'ticks'])}/${this.#world.nextValue()}`;
    try {
      if (key.startsWith('free')) await lock(client, key, async () => undefined);
      else {
        await client.put(key, key, { once: true });
        this.#ticks.push({ at: time.monotonic(), key });
      }
    } catch (error) {
      this.#report('call-failed', `${name}, ${key}, begun at ${startedAt} ms: ${String(error)}`);
    }
    const tookMs = time.monotonic() - startedAt;
    if (tookMs > this.#limitOf(process)) this.#report('slow-call', `${name} took ${tookMs} ms for ${key}`);
  }

  #limitOf(process: ClientProcess): number {
    return this.#sick.isBusy(process) ? 2 * progressMs : progressMs;
  }

  #isBehind(view: View, ms: number): boolean {
    const due = this.#ticks.findLast(({ at }) => at < this.#world.time.monotonic() - ms);
    return due !== undefined && view.get(due.key) === undefined;
  }

  #report(rule: string, what: string): void {
    this.#world.findings.add(rule, `${what} (${this.#sick.log.at(-1) ?? 'no fault'})`, [...this.#sick.log]);
  }
}
