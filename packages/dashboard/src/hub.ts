import { type ClusterStatus, type Listing, withoutSecrets } from '@conclave/recipes/operations';
import { sleep } from '@conclave/sdk/internal';
import type { FeedContext, FeedDefinition } from './feed.ts';
import { type FeedRequest, feeds, keptFeeds } from './feeds.ts';
import { type Known, LastKnown } from './last-known.ts';
import { badRequest, type Failure, Refusal } from './refusal.ts';
import { labelOf, type StoreLabel, type StoreLabelOptions } from './store-label.ts';

export interface Session {
  readonly name: string;
  readonly readOnly: boolean;
}

export interface PageSession extends Session {
  readonly namespace: string;
  readonly endpoints: readonly string[];
  readonly store: StoreLabel;
}

/**
 * Line of the stream. `feed` is the position in the request. Lines with only `now` show that the connection is alive. A value with
 * `knownAt` was current until then.
 */
export type Message =
  | { readonly now: number; readonly session?: PageSession; readonly isLast?: true }
  | { readonly feed: number; readonly value: unknown; readonly knownAt?: number }
  | { readonly feed: number; readonly error: Failure };

interface StreamOptions extends StoreLabelOptions {
  /** Ends the stream with the session of its person. */
  readonly ended?: AbortSignal | undefined;
}

/** Subscription to the store, which all pages that show the same thing share. */
interface Source {
  value: Listing | undefined;
  failure: Failure | undefined;
  /** Latest value that was in sync with the store, and the time until which it was. `knownAt` is undefined while it still is. */
  last: { readonly value: object; readonly knownAt: number | undefined } | undefined;
  readonly listeners: Set<() => void>;
  stop(): void;
  cancelLinger(): void;
}

/** Feeds whose operations hide secret values by themselves, and whose other values the page edits. */
const selfMasking: ReadonlySet<string> = new Set(['key', 'settings', 'why']);
const feedsPerStreamMax = 32;
const sourcesMax = 500;
/** Shortest time between two updates of a page. */
const paceMs = 250;
const heartbeatMs = 5_000;
/** Time after which a page must open a new stream, so that `authorize` decides again. */
const streamLifeMs = 60_000;
const retryMs = 2_000;
/** Interval at which background reads look whether the feeds have loaded. */
const loadingMs = 500;
/** Shortest pause between two readings of the lists that no page shows. */
const keepingMs = 30_000;
/** Ratio of that pause to the time of a reading, which limits the load on a large store. */
const keepingRatio = 30;
/** Codes with which a feed fails because the store is away. */
const outageCodes: ReadonlySet<string> = new Set(['unavailable', 'deadline-exceeded', 'no-leader']);
const clusterId = idOf({ name: 'cluster', subject: {} });

/** Follows the store for all open pages, and sends each the latest state of what it shows. */
export class Hub {
  readonly #context: FeedContext;
  readonly #explain: (error: unknown) => Refusal;
  readonly #sources = new Map<string, Source>();
  readonly #streams = new Set<() => void>();
  readonly #lastKnown = new LastKnown();
  #isKeeping = false;
  /** Time at which the cluster last served, and whether it has failed since. */
  #store = { servedAt: 0, isDown: false };
  isClosed = false;

  constructor(context: FeedContext, explain: (error: unknown) => Refusal) {
    this.#context = context;
    this.#explain = explain;
  }

  /** Returns lines of JSON. A page that reads slowly skips states, so nothing queues up for it. */
  stream(
    given: unknown,
    session: Omit<PageSession, 'endpoints' | 'store'>,
    { ended, ...label }: StreamOptions,
  ): ReadableStream<Uint8Array> {
    const requests = requestsIn(given);
    const { runtime } = this.#context.client;
    const endpoints = this.#context.client.state.endpoints.map(({ address }) => address);
    const endsAt = runtime.monotonic() + streamLifeMs;
    const dirty = new Set(requests.keys());
    let isFirst = true;
    let isEnded = false;
    let sentAt = 0;
    let wake = (): void => undefined;
    const ids = requests.map(idOf);
    this.#makeRoom(requests.length);
    const parts = requests.map((request, feed) => {
      const listener = (): void => {
        dirty.add(feed);
        // The first answer of a feed does not wait for the pace.
        if (part.sent === '') sentAt = 0;
        wake();
      };
      const part = { request, sent: '', ...this.#join(ids[feed] as string, request, listener) };
      return part;
    });
    const end = (): void => {
      if (!this.#streams.delete(end)) return;
      isEnded = true;
      overdue.cancel();
      ended?.removeEventListener('abort', end);
      for (const { leave } of parts) leave();
      wake();
    };
    // Ends a stream that nobody reads and nobody has cancelled.
    const overdue = runtime.timer(streamLifeMs + 2 * heartbeatMs, end, { background: true });
    this.#streams.add(end);
    ended?.addEventListener('abort', end);
    if (requests.some(({ name }) => name === 'doctor')) void this.#keepLists();

    const changedLines = (): string[] => {
      const changed = parts.filter((_, feed) => dirty.delete(feed));
      return changed.flatMap((part) => {
        const line = this.#lineOf(parts.indexOf(part), part, session);
        if (line === part.sent) return [];
        part.sent = line;
        return [line];
      });
    };
    const next = async (): Promise<readonly string[]> => {
      const beatAt = runtime.monotonic() + heartbeatMs;
      while (!isEnded) {
        const now = runtime.monotonic();
        if (now >= endsAt) {
          end();
          return [lineOf({ now: runtime.wall(), isLast: true })];
        }
        const lines = now >= sentAt + paceMs ? changedLines() : [];
        if (isFirst || now >= beatAt)
          lines.unshift(
            lineOf({ now: runtime.wall(), ...(isFirst && { session: { ...session, endpoints, store: labelOf(label, endpoints) } }) }),
          );
        isFirst = false;
        if (lines.length > 0) {
          sentAt = now;
          return lines;
        }
        await new Promise<void>((resolve) => {
          const timer = runtime.timer((dirty.size > 0 ? sentAt + paceMs : beatAt) - now, resolve, { background: true });
          wake = () => {
            timer.cancel();
            resolve();
          };
        });
      }
      return [];
    };
    let isCancelled = false;
    return new ReadableStream(
      {
        pull: async (controller) => {
          const lines = await next();
          if (isCancelled) return;
          if (lines.length > 0) controller.enqueue(Buffer.from(lines.join('')));
          if (isEnded) controller.close();
        },
        cancel: () => {
          isCancelled = true;
          end();
        },
      },
      { highWaterMark: 0 },
    );
  }

  close(): void {
    this.isClosed = true;
    for (const end of this.#streams) end();
    for (const source of this.#sources.values()) source.stop();
  }

  /** Waits up to 5 s for a page, and then up to 5 s for its answers. Background reads call it, so that a person's screen goes first. */
  async untilLoaded(): Promise<void> {
    await this.#waitWhile(() => this.#streams.size === 0);
    await this.#waitWhile(() => [...this.#sources.values()].some(isLoading));
  }

  async #waitWhile(condition: () => boolean): Promise<void> {
    for (let waits = 0; waits < 10 && condition(); waits++) await sleep(this.#context.client.runtime, loadingMs, { background: true });
  }

  /** Returns the empty text while the feed has no answer. */
  #lineOf(feed: number, { request, source }: { readonly request: FeedRequest; readonly source: Source }, { readOnly }: Session): string {
    const { name, window = {} } = request;
    const old = this.#oldValueOf(name, source);
    const { value } = old ?? source;
    if (old === undefined && source.failure !== undefined) return lineOf({ feed, error: source.failure });
    try {
      if (value === undefined) return '';
      const view = (feeds[name] as FeedDefinition).view(value, window);
      // A page that may write saves a value as it has received it, so it must not get a masked one.
      const isEdited = !readOnly && (selfMasking.has(name) || (name === 'flags' && window.name !== undefined));
      return lineOf({ feed, value: isEdited ? view : withoutSecrets(view), ...(old && { knownAt: old.knownAt }) });
    } catch (error) {
      return lineOf({ feed, error: this.#failureOf(error) });
    }
  }

  /** Returns the last known value of a source that has failed or is out of sync. Undefined while its value is current. */
  #oldValueOf(name: FeedRequest['name'], { value, failure, last }: Source): Known | undefined {
    // These feeds describe the outage itself, so an old value would mislead.
    if (name === 'cluster' || name === 'doctor' || name === 'chart') return undefined;
    const { isDown, servedAt } = this.#store;
    // A feed that was opened in the outage can have a value from the watches that it shares with others.
    if (last === undefined) return isDown && servedAt && value?.isSynced === false ? { value, knownAt: servedAt } : undefined;
    if (!isDown && failure === undefined && value?.isSynced !== false) return undefined;
    // A silent store is noticed late, so a value counts as current only until the cluster last served.
    const knownAt = Math.min(last.knownAt ?? this.#context.client.runtime.wall(), (isDown && servedAt) || Number.POSITIVE_INFINITY);
    return { value: { ...last.value, isSynced: false }, knownAt };
  }

  /** Reads the main lists from time to time while a page is open, so that each screen has something to show in an outage. */
  async #keepLists(): Promise<void> {
    if (this.#isKeeping) return;
    this.#isKeeping = true;
    const { runtime } = this.#context.client;
    await sleep(this.#context.client.runtime, loadingMs, { background: true });
    await this.untilLoaded();
    do {
      const startedAt = runtime.monotonic();
      for (const request of keptFeeds) if (!this.isClosed && !this.#store.isDown) await this.#readOnce(request);
      const pauseMs = Math.min(10 * keepingMs, Math.max(keepingMs, keepingRatio * (runtime.monotonic() - startedAt)));
      await sleep(runtime, pauseMs, { background: true });
    } while (this.#streams.size > 0);
    this.#isKeeping = false;
  }

  async #readOnce(request: FeedRequest): Promise<void> {
    const id = idOf(request);
    if (this.#sources.has(id)) return;
    const answered = Promise.withResolvers<void>();
    const { source, leave } = this.#join(id, request, () => isLoading(source) || answered.resolve());
    this.#context.client.runtime.timer(keepingMs, answered.resolve, { background: true });
    await answered.promise;
    leave();
    // Lets the feed of leaders linger: stopping it after each read would fill its timeline with terms of zero length.
    if (source.listeners.size === 0 && request.name !== 'leaders') source.stop();
  }

  #noteCluster({ outage }: ClusterStatus): void {
    const wasDown = this.#store.isDown;
    this.#store = outage === null ? { servedAt: this.#context.client.runtime.wall(), isDown: false } : { ...this.#store, isDown: true };
    if (wasDown !== this.#store.isDown) for (const { listeners } of this.#sources.values()) for (const listener of listeners) listener();
  }

  #makeRoom(count: number): void {
    if (this.isClosed) throw new Refusal(503, 'closed', 'the dashboard was closed');
    const isFull = (): boolean => this.#sources.size + count > sourcesMax;
    for (const source of this.#sources.values()) if (isFull() && source.listeners.size === 0) source.stop();
    if (isFull()) throw new Refusal(503, 'too-many-feeds', `the dashboard follows at most ${sourcesMax} things at once: close some pages`);
  }

  #join(id: string, request: FeedRequest, listener: () => void): { readonly source: Source; leave(): void } {
    const source = this.#sources.get(id) ?? this.#open(id, request);
    source.cancelLinger();
    source.listeners.add(listener);
    const leave = (): void => {
      source.listeners.delete(listener);
      if (source.listeners.size > 0) return;
      // A page opens a new stream whenever it shows something else, and usually needs most feeds again.
      const timer = this.#context.client.runtime.timer(feeds[request.name].lingerMs, source.stop, { background: true });
      source.cancelLinger = () => timer.cancel();
    };
    return { source, leave };
  }

  #open(id: string, { name, subject = {} }: FeedRequest): Source {
    const { runtime } = this.#context.client;
    let cancel = (): void => undefined;
    const source: Source = {
      value: undefined,
      failure: undefined,
      last: this.#lastKnown.get(id),
      listeners: new Set(),
      cancelLinger: () => undefined,
      stop: () => {
        if (this.#sources.get(id) !== source) return;
        this.#sources.delete(id);
        const { last } = source;
        const { isDown, servedAt } = this.#store;
        this.#lastKnown.set(id, last && { value: last.value, knownAt: last.knownAt ?? ((isDown && servedAt) || runtime.wall()) });
        source.cancelLinger();
        cancel();
      },
    };
    const tell = (value: Listing | undefined, failure: Failure | undefined): void => {
      Object.assign(source, { value, failure });
      if (value?.isSynced === true) source.last = { value, knownAt: undefined };
      // A value that the user may no longer read is not shown again.
      else if (failure !== undefined && !outageCodes.has(failure.code)) source.last = undefined;
      else source.last &&= { value: source.last.value, knownAt: source.last.knownAt ?? runtime.wall() };
      if (id === clusterId && value !== undefined) this.#noteCluster(value as ClusterStatus);
      for (const listener of source.listeners) listener();
    };
    const fail = (error: unknown): void => {
      tell(undefined, this.#failureOf(error));
      const timer = runtime.timer(retryMs, start, { background: true });
      cancel = () => timer.cancel();
    };
    const complete = (): void => fail(new Refusal(503, 'client-closed', 'the client of this dashboard was closed'));
    const start = (): void => {
      try {
        const feed = (feeds[name] as FeedDefinition).open(this.#context, subject);
        const subscription = feed.subscribe({ next: (value) => tell(value as Listing, undefined), error: fail, complete });
        if (!subscription.closed) cancel = () => subscription.unsubscribe();
      } catch (error) {
        fail(error);
      }
    };
    this.#sources.set(id, source);
    start();
    return source;
  }

  #failureOf(error: unknown): Failure {
    const { code, message } = this.#explain(error);
    return withoutSecrets({ code, message });
  }
}

function isLoading({ value, failure }: Source): boolean {
  return value === undefined ? failure === undefined : 'isPending' in value && value.isPending === true;
}

function idOf({ name, subject }: FeedRequest): string {
  try {
    return JSON.stringify([name, subject]);
  } catch {
    throw badRequest('the subject of a feed is nested too deeply');
  }
}

function lineOf(message: Message): string {
  return `${JSON.stringify(message)}\n`;
}

function requestsIn(given: unknown): readonly FeedRequest[] {
  const isObject = (one: unknown): boolean => one === undefined || (typeof one === 'object' && one !== null);
  const isRequest = (one: FeedRequest | null): boolean =>
    Object.hasOwn(feeds, one?.name ?? '') && isObject(one?.subject) && isObject(one?.window);
  if (Array.isArray(given) && given.length <= feedsPerStreamMax && given.every(isRequest)) return given;
  throw badRequest(`feeds must be a list of up to ${feedsPerStreamMax} known feeds: load the page again`);
}
