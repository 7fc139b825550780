import { once } from 'node:events';
import { watch } from 'node:fs';
import { join } from 'node:path';
import { KV, Maintenance } from '@conclave/protocol';
import { type RawClient, within } from '@conclave/testkit';
import type { Crossings } from '../../../packages/server/test/index-check.ts';
import { checkStoredIndex } from '../crash/stored-index.ts';
import { checkNoAlarm } from '../damage/false-alarm.ts';
import type { CrashDisk, ImageStore } from './crash-disk.ts';
import { type Bounds, Ledger } from './ledger.ts';
import { RecycledSegments, type Subject } from './subject.ts';

/** Activity during which the power was cut. */
export type Phase = 'first start' | 'conversion' | 'load' | 'restart' | 'after a kill';

interface Image {
  readonly path: string;
  readonly phase: Phase;
  readonly bounds: Bounds;
}

export interface LaneOptions {
  readonly store: ImageStore;
  readonly subject: (dir: string) => Subject;
  /** Counts the unfinished work on the index of keys in the images. */
  readonly crossings: Crossings;
  /** Called before each image is checked. Returns false to end the lane. */
  readonly goOn: (phase: Phase) => boolean;
}

export interface LaneReport {
  readonly steps: number;
  readonly recycled: number;
  readonly lives: number;
  readonly defragmentations: number;
  readonly hasInstalled: boolean;
}

/** Lost or wrong data after a power cut or a kill. */
export class Loss extends Error {
  /** Path of the disk image with the damage. */
  readonly image: string;
  readonly #log: string;

  constructor(what: string, cause: unknown, { image, log }: { readonly image: string; readonly log: string }) {
    super(`${what}: ${cause instanceof Error ? cause.message : String(cause)}`, { cause });
    this.image = image;
    this.#log = log;
  }

  /** Last output of the servers. A getter, so that it is not printed with the error. */
  get log(): string {
    return this.#log;
  }
}

const cutsPerLife = 8;
const freshEvery = 3;
/** A conversion of the ballast takes 20 commits, so with the delayed flushes of `main.ts` it lasts at least twice as long. */
const conversionMs = 3_000;

/** Runs a server or cluster on one disk, with repeated power cuts and checks. */
export class Lane implements AsyncDisposable {
  readonly #options: LaneOptions;
  readonly #disk: CrashDisk;
  readonly #segments = new RecycledSegments();
  #subject: Subject;
  #ledger = new Ledger(0);
  #steps = 0;
  #lives = 0;
  #defragmentations = 0;
  #startMs = 500;
  #hasInstalled = false;

  constructor(options: LaneOptions) {
    this.#options = options;
    this.#disk = options.store.newDisk();
    this.#subject = options.subject(this.#disk.path);
  }

  get report(): LaneReport {
    const hasInstalled = this.#hasInstalled || this.#subject.hasInstalled;
    return {
      steps: this.#steps + this.#ledger.total,
      recycled: this.#segments.count,
      lives: this.#lives,
      defragmentations: this.#defragmentations,
      hasInstalled,
    };
  }

  /** Runs until `goOn` returns false. @throws Loss */
  async run(): Promise<void> {
    for (;;) {
      const images = await this.#live();
      let last: Bounds | undefined;
      for (let image = images.shift(); image !== undefined; image = images.shift()) {
        if (!this.#options.goOn(image.phase)) return;
        const { found, more } = await this.#verify(image);
        last = found;
        images.push(...more);
      }
      // The next life continues on the last checked image, which is still mounted.
      if (last !== undefined) this.#ledger.goOnFrom(last);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#subject[Symbol.asyncDispose]();
    this.#disk.unmount();
  }

  /** Starts the servers, puts load on them and kills them. Returns the images of the power cuts in the meantime. */
  async #live(): Promise<Image[]> {
    const images: Image[] = [];
    if (this.#lives++ % freshEvery === 0) await this.#beginAnew(images);
    else await this.#start();
    await this.#load(images);
    // After a kill, unflushed data is still in the page cache. Once a restarted server has served it, it must survive a power
    // cut.
    const seen = await this.#seenAfterKill();
    images.push({ ...(await this.#cut('after a kill')), bounds: seen });
    this.#ledger.goOnFrom(seen);
    await this.#subject.kill();
    return images;
  }

  /** Starts new servers on an empty disk, with a power cut during the first start. */
  async #beginAnew(images: Image[]): Promise<void> {
    this.#steps += this.#ledger.total;
    // With three large writers, every other run reaches the maximum size of log segments.
    this.#ledger = new Ledger(this.#lives % 2 === 0 ? 3 : 1);
    this.#hasInstalled ||= this.#subject.hasInstalled;
    await this.#subject[Symbol.asyncDispose]();
    this.#disk.format();
    this.#segments.forget();
    this.#subject = this.#options.subject(this.#disk.path);
    await this.#startAndCut('first start', images);
  }

  async #load(images: Image[]): Promise<void> {
    if (this.#lives % 2 === 0) {
      await this.#writeBallast();
      await this.#cutInConversion(images);
    }
    const clients = this.#subject.clients();
    const load = this.#ledger.write(clients);
    // The result is awaited below. Until then, a rejection must not count as unhandled.
    load.catch(() => {});
    const defragmenting = this.#lives % 4 === 1 ? clients.map((client) => this.#defragment(client)) : [];
    for (let cut = 0; cut < cutsPerLife; cut++) {
      if (cut % 2 === 1) this.#subject.disturb();
      // The first cut follows the first step, when the log has little more than the entries of the start.
      const steps = this.#ledger.steps(cut === 0 ? 1 : 1 + Math.floor(Math.random() * 150));
      await within('the next acknowledged steps', Promise.race([steps, load]), 60_000);
      // Half of the cuts follow an acknowledgement immediately, the others come at a random time.
      if (cut > 0 && Math.random() < 0.5) await pause(Math.random() * 20);
      images.push(await this.#cut('load'));
      this.#segments.look(this.#subject.dataDirs);
    }
    this.#ledger.stop();
    await this.#subject.kill();
    await within('the writers end after the kill', Promise.all([load, ...defragmenting]), 60_000);
    for (const { connection } of clients) connection.close();
  }

  /** Restarts a single server on its data in format 1, with a power cut while it converts them. */
  async #cutInConversion(images: Image[]): Promise<void> {
    if (this.#subject.returnToFormat1 === undefined) return;
    await this.#subject.returnToFormat1();
    const watcher = watch(join(this.#subject.dataDirs[0]!, 'FORMAT'));
    const raised = once(watcher, 'change');
    const starting = this.#start();
    await Promise.race([raised, starting]).finally(() => watcher.close());
    await pause(Math.random() * conversionMs);
    images.push(await this.#cut('conversion'));
    await starting;
  }

  /** Defragments a member again and again, until it is killed. */
  async #defragment(client: RawClient): Promise<void> {
    while ((await client.unary(Maintenance.methods.defragment, {})).code === 0) this.#defragmentations++;
  }

  /** Writes two versions of so many keys that a compaction and a conversion take several commits. Nothing depends on the answers. */
  async #writeBallast(): Promise<void> {
    const clients = this.#subject.clients();
    for (let txn = 0; txn < 20; txn++) {
      const success = Array.from({ length: 128 }, (_, at) => ({ requestPut: { key: Buffer.from(`~ballast/${txn % 10}/${at}`) } }));
      await clients[0]!.unary(KV.methods.txn, { success });
    }
    for (const { connection } of clients) connection.close();
  }

  async #seenAfterKill(): Promise<Bounds> {
    await this.#subject.kill();
    try {
      await this.#start();
      return await this.#check(this.#ledger.now);
    } catch (error) {
      throw await this.#loss('killed under load', error);
    }
  }

  async #verify(image: Image): Promise<{ found: Bounds; more: Image[] }> {
    const more: Image[] = [];
    try {
      await this.#subject.kill();
      this.#disk.mount(image.path);
      this.#segments.forget();
      if (image.phase !== 'first start') for (const dir of this.#subject.dataDirs) await checkStoredIndex(dir, this.#options.crossings);
      // Some restarts have a power cut as well. Images of such cuts are checked without further ones.
      if (image.phase === 'load' && Math.random() < 0.25) await this.#startAndCut('restart', more, image.bounds);
      else await this.#start();
      return { found: await this.#check(image.bounds), more };
    } catch (error) {
      throw await this.#loss(`power lost during ${image.phase}`, error);
    }
  }

  async #loss(what: string, cause: unknown): Promise<Loss> {
    const log = this.#subject.lastOutput;
    await this.#subject.kill();
    // The kept image must include data that is only in the page cache.
    this.#disk.sync();
    return new Loss(what, cause, { image: await this.#disk.cut(), log });
  }

  async #check(bounds: Bounds): Promise<Bounds> {
    const clients = this.#subject.clients();
    try {
      let found = bounds;
      for (const client of clients) found = await this.#ledger.check(client, found);
      await this.#subject.checkMembersAgree();
      checkNoAlarm(this.#subject.output);
      return found;
    } finally {
      for (const { connection } of clients) connection.close();
    }
  }

  async #start(): Promise<void> {
    const startedAt = performance.now();
    await this.#subject.start();
    this.#startMs = 0.9 * this.#startMs + 0.1 * (performance.now() - startedAt);
  }

  async #startAndCut(phase: Phase, images: Image[], bounds: Bounds = this.#ledger.now): Promise<void> {
    const starting = this.#start();
    starting.catch(() => {});
    await pause(Math.random() * this.#startMs);
    images.push({ ...(await this.#cut(phase)), bounds });
    await starting;
  }

  async #cut(phase: Phase): Promise<Image> {
    const before = this.#ledger.now;
    const path = await this.#disk.cut();
    return { path, phase, bounds: { ...before, begun: this.#ledger.now.begun, compacting: this.#ledger.now.compacting } };
  }
}

/** Waits for a random time, to vary the instant of a power cut. */
function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
