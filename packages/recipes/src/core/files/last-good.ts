import { constants } from 'node:fs';
import { mkdir, open, readdir, readFile, rename, rm, stat } from 'node:fs/promises';
import { basename, dirname } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import type { Client, Namespace } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import type { StoredKey } from '../key-store.ts';
import { holdingTime } from '../time.ts';

/** Time for which a start with saved state waits for a near server to accept a connection, in milliseconds. */
const nearWaitMs = 60;
/** A far server gets this multiple of the time that it took when the state was saved, up to `farWaitMsMax`. */
const farFactor = 3;
const farWaitMsMax = 2_000;
/** Time for which the start waits for a server that has accepted the connection, and is therefore probably just slow. */
const acceptedWaitMs = 5_000;
/** The wait runs in steps, so that it can leave out stalls of this process. */
const stepMs = 10;
/** Number of late steps after which the process is slow rather than stalled, and all time counts. */
const stallsMax = 20;
/** Age at which a temporary file counts as left behind by a process that ended while it saved. */
const leftoverMs = 3_600_000;
/**
 * Creates a file whose writes are durable when they return, because `node --permission` forbids `fsync`. On Windows, Node lacks `O_SYNC`,
 * but passes on libuv's `UV_FS_O_SYNC`, which means `FILE_FLAG_WRITE_THROUGH`.
 */
const createDurable = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | (constants.O_SYNC ?? 0x0800_0000);

/** Time that the starts of each client have waited for the store in the present outage. Namespaces share their client's runtime. */
const outages = new WeakMap<Namespace['runtime'], { waitedMs: number }>();

/**
 * Last good state of a recipe, saved in a file for starts without a server. The file is replaced as a whole: after a crash it
 * contains either the old state or the new one.
 */
export class LastGood {
  readonly path: string;
  readonly #runtime: Namespace['runtime'];
  /** Time that connecting took, as last measured or read from the file. */
  #connectMs = 0;
  #next: Iterable<string> | undefined;
  #saving: Promise<void> | undefined;
  #cleaning: Promise<void> | undefined;

  constructor(path: string, runtime: Namespace['runtime']) {
    this.path = path;
    this.#runtime = runtime;
  }

  /**
   * Returns the saved state, or undefined if there is none. Warns if the file cannot be read, or if `parse` throws.
   *
   * @param subject - such as `the flags of shop`
   */
  async read<T>(subject: string, parse: (text: string) => T): Promise<T | undefined> {
    let text: string | undefined;
    try {
      text = await holdingTime(this.#runtime, readFile(this.path, 'utf8'));
      const state = parse(text);
      this.#connectMs = Number(/^\{"connectMs":(\d+),/.exec(text)?.[1] ?? 0);
      return state;
    } catch (err) {
      // The message of the parser would quote the file.
      if (text !== undefined) this.#ignore(`is damaged, or does not belong to ${subject}`);
      else if ((err as NodeJS.ErrnoException).code !== 'ENOENT') this.#ignore('cannot be read', err);
      return undefined;
    }
  }

  /**
   * Waits for as long as a start with the saved state should wait for the store. Earlier waits of the client count, so that it waits
   * once for each outage.
   *
   * @param reading - first read of the store, which outlasts the wait. Its end also ends the outage
   */
  async waitForStore(client: Namespace & Partial<Pick<Client, 'state'>>, reading: Promise<void>, signal: AbortSignal): Promise<void> {
    const { runtime } = client;
    const outage = outages.getOrInsert(runtime, { waitedMs: 0 });
    const endOutage = (): void => void outages.delete(runtime);
    reading.then(endOutage, endOutage);
    const earlierMs = outage.waitedMs;
    let limitMs = Math.min(farWaitMsMax, Math.max(nearWaitMs, farFactor * this.#connectMs));
    let waitedMs = 0;
    let stalls = 0;
    while (!signal.aborted && client.state?.state !== 'failed') {
      const isAccepted = client.context.isAccepted;
      const totalMs = waitedMs + (outages.get(runtime) === outage ? earlierMs : 0);
      outage.waitedMs = Math.max(outage.waitedMs, totalMs);
      if (totalMs >= limitMs && isAccepted) limitMs = acceptedWaitMs;
      if (totalMs >= limitMs && waitedMs >= nearWaitMs) return;
      const began = this.#runtime.monotonic();
      await pause(client, stepMs, signal);
      const tookMs = this.#runtime.monotonic() - began;
      if (tookMs <= 2 * stepMs || stalls++ >= stallsMax) waitedMs += Math.max(stepMs, tookMs);
    }
  }

  #ignore(problem: string, err?: unknown): void {
    const { path } = this;
    this.#runtime.log.warn(
      { code: 'CONCLAVE_CACHE_IGNORED', err, path },
      `the cache ${path} ${problem}, so this start needs the store: give each config, flags and discover a readable file of its own`,
    );
  }

  /**
   * Saves the state in the background. If states follow each other quickly, only the last one may be saved.
   *
   * @param state - JSON object as text, or its parts, each of which is taken in its own turn of the event loop
   * @param client - that the state comes from. If its store is far, the object gets the first field `connectMs`
   */
  save(state: string | Iterable<string>, client?: Namespace): void {
    this.#connectMs = Math.round(client?.context.connectMs ?? this.#connectMs);
    this.#next = typeof state === 'string' ? [state] : state;
    this.#saving ??= holdingTime(this.#runtime, this.#saveAll());
  }

  /** Resolves when everything has been saved, or has failed to. */
  async saved(): Promise<void> {
    await this.#saving;
  }

  async #saveAll(): Promise<void> {
    for (let state = this.#next; state !== undefined; state = this.#next) {
      this.#next = undefined;
      await this.#replace(state).catch((err: unknown) => {
        this.#runtime.log.warn(
          { code: 'CONCLAVE_CACHE_NOT_SAVED', err, path: this.path },
          `the cache ${this.path} cannot be saved, so a start without the store would get old values or none: choose a writable ` +
            'path with free space',
        );
      });
    }
    this.#saving = undefined;
  }

  async #replace(parts: Iterable<string>): Promise<void> {
    await mkdir(dirname(this.path), { recursive: true });
    // Several writers may share the path. Threads and containers may also share a pid, and virtual runtimes their random numbers.
    const unfinished = `${this.path}.${crypto.randomUUID().slice(0, 8)}.tmp`;
    const file = await open(unfinished, createDurable, 0o600);
    const write = async (): Promise<void> => {
      let text = '';
      for (const part of parts) text += await setImmediate(part);
      const isTimeDue = farFactor * this.#connectMs > nearWaitMs;
      // Each write waits for the disk, so the parts are written together.
      await file.writeFile(isTimeDue ? text.replace('{', `{"connectMs":${this.#connectMs},`) : text);
    };
    try {
      await write().finally(() => file.close());
      await rename(unfinished, this.path);
    } catch (error) {
      await rm(unfinished, { force: true });
      throw error;
    }
    // The state is saved either way, and another writer may be removing the same files.
    this.#cleaning ??= this.#removeLeftovers().catch(() => undefined);
    await this.#cleaning;
  }

  async #removeLeftovers(): Promise<void> {
    const own = basename(this.path);
    const savedAt = (await stat(this.path)).mtimeMs;
    for (const name of await readdir(dirname(this.path))) {
      const suffix = name.slice(own.length);
      if (!name.startsWith(own) || !/^\.[\da-f]{8}\.tmp$/.test(suffix)) continue;
      const path = this.path + suffix;
      if (savedAt - (await stat(path)).mtimeMs > leftoverMs) await rm(path);
    }
  }
}

/** Returns the content of a cache of keys. @param of - prefix with the version of the format and the name of the owner */
export function writeKeys(of: string, keys: readonly StoredKey[]): string {
  return JSON.stringify({ of, keys: keys.map(({ key, value, modRevision }) => [key, value, `${modRevision}`]) });
}

/** Reverses {@link writeKeys}. */
export function parseKeys(of: string, text: string): readonly StoredKey[] {
  const cached = JSON.parse(text) as { readonly of: string; readonly keys: readonly (readonly [string, string, string])[] };
  if (cached.of !== of) throw new TypeError(`the file contains ${cached.of}`);
  return cached.keys.map(([key, value, revision]) => ({ key, value, modRevision: BigInt(revision) }));
}
