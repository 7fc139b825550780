// Holds random histories of settings to the invariants of packages/recipes/src/config/DESIGN.md. SEED=17 SEEDS=1 repeats one run.
import { operations } from '@conclave/recipes/operations';
import { del, isConclaveError, prefix, preload, put } from '@conclave/sdk';
import { Random } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { type Process, type Program, type Values, World } from './world.ts';

const firstSeed = Number(process.env['SEED'] ?? 1);
const seeds = Array.from({ length: Number(process.env['SEEDS'] ?? repetitions(8, 200)) }, (_, at) => firstSeed + at);
const steps = 60;
/** Time in which all processes reconnect, catch up and save. */
const calmMs = 40_000;

const root = 'conclave/config/1/';
const layers = ['shared/', 'service/default/cart/', 'instance/default/cart/a/'];
const paths = ['host', 'password', 'port', 'limit'];
const number = z.number().optional();
const usual = z.object({ host: number, password: number, port: number, limit: number }).refine(({ host, port }) => !host || host !== port);
const strict = usual.safeExtend({ limit: z.number().max(10_000).optional() });
const programs: readonly Program[] = [
  { name: 'the server', application: 'server', schema: usual },
  { name: 'the next release', application: 'server', schema: strict },
  { name: 'the worker', application: 'worker', schema: usual },
];
const special: Program = { name: 'the instance a', application: 'server', schema: usual, instance: 'a' };

const textOf = (values: Values): string => JSON.stringify(paths.map((path) => values[path]));

class Run {
  readonly #random: Random;
  readonly #world: World;
  readonly #running = new Set<Process>();
  /** Merged layers after each change: without and with those of the instance. Every written value is new. */
  readonly #states: { readonly shared: Values; readonly own: Values }[] = [{ shared: {}, own: {} }];
  /** Position in `#states` of the settings of each process. */
  readonly #positions = new Map<Process, number>();
  /** Programs that have had time to save a copy. */
  readonly #saved = new Set<Program>();
  /** Number of states at the last restore. Processes may come back to older ones from there. */
  #restoredAt = 0;
  #written = 0;
  readonly #faults: string[] = [];
  readonly #seen: (() => void)[] = [];

  constructor(random: Random, world: World) {
    this.#random = random;
    this.#world = world;
  }

  async play(): Promise<readonly string[]> {
    await this.#world.restore(0n);
    for (const program of [...programs, ...programs]) await this.#start(program);
    const change = [this.#write, this.#write, this.#write, this.#correct, this.#correct];
    const actions = [...change, ...change, this.#set, this.#deploy, this.#deploy, this.#stop, this.#cut, this.#cut, this.#compact];
    for (let step = 0; step < steps; step++) {
      const rare = this.#random.chance(0.03) ? this.#restore : this.#random.chance(0.1) ? this.#calm : undefined;
      await (rare ?? this.#random.pick(actions)).call(this);
      if (this.#random.chance(0.2)) this.#world.heal();
      await this.#world.time.advance(this.#random.pick([0, 0, 5, 300, 1_500]));
      for (const check of this.#seen.splice(0)) check();
    }
    await this.#calm();
    return this.#faults;
  }

  /** Writes and deletes some settings in one transaction, as `etcdctl` would. */
  async #write(): Promise<void> {
    const random = this.#random;
    const keys = new Set(Array.from({ length: 1 + random.below(3) }, () => this.#someKey()));
    const isSigned = random.chance(0.5);
    const twin = ++this.#written;
    const someValue = (): unknown =>
      random.pick([++this.#written, ++this.#written, twin, 10_000 + ++this.#written, `bad${++this.#written}`]);
    const writes = [...keys].flatMap((key) => [
      random.chance(0.2) ? del(key) : put(key, JSON.stringify(someValue())),
      ...(isSigned ? [put(`${key}/by`, 'ada')] : []),
    ]);
    await this.#commit(writes);
  }

  /** Replaces the values that a schema refuses. */
  async #correct(): Promise<void> {
    const { kvs } = await this.#world.time.run(this.#world.raw.list(prefix(root)));
    const wrong = kvs.filter(({ key, value }) => paths.some((path) => key.endsWith(`/${path}`)) && !(Number(value) < 10_000));
    await this.#commit(wrong.map(({ key }) => put(key, `${++this.#written}`)));
  }

  async #set(): Promise<void> {
    const { raw, time } = this.#world;
    await time.run(operations(raw).config.set('cart', this.#random.pick(paths), ++this.#written)).catch((error: unknown) => {
      if (!isConclaveError(error, 'not-accepted') && !isConclaveError(error, 'invalid-value')) throw error;
    });
    await this.#noteState();
  }

  async #deploy(): Promise<void> {
    const isFree = ![...this.#running].some(({ program }) => program === special);
    await this.#start(this.#random.pick(isFree ? [...programs, special] : programs));
    if (this.#running.size > 7) await this.#stop();
  }

  async #start(program: Program): Promise<void> {
    const started = await this.#world.start(program);
    if (started === undefined) {
      // The copy of an instance is missing if its layer has gained or lost its settings meanwhile.
      if (this.#saved.has(program) && program !== special) this.#faults.push(`${program.name} does not start, although it has run`);
      return;
    }
    this.#running.add(started);
    started.settings.select((value) => value).subscribe((value) => this.#seen.push(() => this.#checkValue(started, textOf(value))));
  }

  async #stop(): Promise<void> {
    if (this.#running.size === 0) return;
    const chosen = this.#random.pick([...this.#running]);
    if (this.#random.chance(0.5)) await this.#world.time.run(chosen.client.close());
    chosen.machine.kill();
    this.#running.delete(chosen);
  }

  async #cut(): Promise<void> {
    for (const one of [...this.#running].filter(() => this.#random.chance(0.3))) this.#world.cutOff(one.machine);
  }

  async #compact(): Promise<void> {
    const { raw, time } = this.#world;
    await time.run(raw.compact(await time.run(raw.put('unrelated', '')).then(({ revision }) => revision)));
  }

  async #restore(): Promise<void> {
    const { raw, time } = this.#world;
    const { revision } = await time.run(raw.put('unrelated', ''));
    // A client notices a restore only while the store is behind the revision that it has seen.
    for (let count = 0; count < 300; count++) await time.run(raw.put('unrelated', ''));
    await this.#commit([put(`${root}shared/host/by`, 'ada')]);
    await this.#calm();
    await this.#world.restore(1n + BigInt(this.#random.below(Number(revision))));
    this.#saved.clear();
    await this.#noteState();
    this.#restoredAt = this.#states.length;
    await this.#calm();
    for (const one of this.#running) this.#positions.delete(one);
  }

  /** Ends all partitions, and checks where the processes and their copies end up. */
  async #calm(): Promise<void> {
    const { raw, time } = this.#world;
    this.#world.heal();
    await time.advance(calmMs);
    for (const check of this.#seen.splice(0)) check();
    const now = this.#states.at(-1);
    const { kvs: copies } = await time.run(raw.list(prefix('conclave/last-good/')));
    const copied = copies.map(({ value }) => textOf(mergedOf(JSON.parse(value).keys, layers)));
    for (const [program, processes] of Map.groupBy(this.#running, (one) => one.program)) {
      const [text, ...others] = new Set(processes.map(({ settings }) => textOf(settings.value)));
      const stored = (program === special ? now?.own : now?.shared) ?? {};
      const isValid = program.schema.safeParse(stored).success;
      const fault = (what: string): void => void this.#faults.push(`${program.name} ${what}: ${text}, in the store ${textOf(stored)}`);
      if (others.length > 0) fault(`has processes that differ, one with ${others[0]}`);
      if (isValid && text !== textOf(stored)) fault('does not use a valid store');
      if (!copied.includes(text ?? '')) fault('has no copy of its settings');
      for (const { state } of processes.map(({ settings }) => settings)) {
        if (!state.isSynced) fault('is not synced');
        if (state.issues.some(({ code }) => code === 'invalid-value') === isValid) fault('has the wrong issues');
      }
      this.#saved.add(program);
    }
  }

  #checkValue(one: Process, text: string): void {
    const { program } = one;
    // An instance that has lost its last setting while it was down starts with the copy of the others.
    const has = ({ shared, own }: { shared: Values; own: Values }): boolean =>
      textOf(shared) === text || (program === special && textOf(own) === text);
    const from = this.#positions.get(one) ?? 0;
    const at = this.#states.findIndex((state, position) => position >= from && has(state));
    if (!this.#states.some(has)) this.#faults.push(`${program.name} uses ${text}, which the store never had`);
    else if (at < 0 && from >= this.#restoredAt) this.#faults.push(`${program.name} goes back to ${text}`);
    else this.#positions.set(one, Math.max(at, 0));
  }

  #someKey(): string {
    const [shared, service, instance] = layers;
    return `${root}${this.#random.pick([shared, service, service, service, service, instance])}${this.#random.pick(paths)}`;
  }

  async #commit(writes: readonly (ReturnType<typeof put> | ReturnType<typeof del>)[]): Promise<void> {
    const { raw, time } = this.#world;
    const write = raw.txn().then(...writes);
    await time.run(write.commit());
    await this.#noteState();
  }

  async #noteState(): Promise<void> {
    const { kvs } = await this.#world.time.run(this.#world.raw.list(prefix(root)));
    const keys = kvs.map(({ key, value }) => [key, value]);
    this.#states.push({ shared: mergedOf(keys, layers.slice(0, 2)), own: mergedOf(keys, layers) });
  }
}

function mergedOf(keys: readonly (readonly string[])[], from: readonly string[]): Values {
  const texts = new Map(keys.map(([key, value]) => [key, value]));
  const set = from.flatMap((layer) => paths.map((path) => [path, texts.get(root + layer + path)] as const));
  return Object.fromEntries(set.flatMap(([path, text]) => (text === undefined ? [] : [[path, JSON.parse(text)]])));
}

test.for(seeds)('processes use the settings of one revision, agree, never go back, and can start again (seed %i)', async (seed) => {
  // Virtual time does not wait for file reads.
  await preload();
  const random = new Random(seed);
  using world = new World(seed, random);
  expect(await new Run(random, world).play()).toEqual([]);
});
