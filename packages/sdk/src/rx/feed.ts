// The main entry of rxjs would add two thirds to the CPU time of a process that loads the SDK. deep-imports.test.ts guards the paths.
import { Observable } from 'rxjs/internal/Observable';
import { EventQueue, type QueueBounds, type Source } from '../watch/event-queue.ts';
import { mappedSource } from './mapped-source.ts';
import { Outlet, type PauseBuffer } from './pause-buffer.ts';

/**
 * Source of a {@link Feed}. It can be cancelled, and paused while a loop is slow.
 *
 * @hidden
 */
export type FeedSource = Source;

/**
 * Receives the values of a {@link FeedSource}, possibly before `open` returns. `error` or `complete` is the last call.
 *
 * @hidden
 */
export interface FeedSink<T> {
  next(value: T): void;
  error(error: unknown): void;
  complete(): void;
}

/**
 * Creates feeds, as a client or a namespace does.
 *
 * @hidden
 */
export interface FeedHost {
  feed<T>(open: (sink: FeedSink<T>) => FeedSource): Feed<T>;
}

/**
 * An rxjs Observable that also supports `for await`, and can be closed as a whole.
 *
 * Each subscription and each loop opens its own source. Subscribers are called as values arrive. A loop takes them one by one,
 * and the source is paused while too many are queued.
 *
 * An error of the source ends a loop by throwing, and a subscription by calling `error`. Without an `error` observer, rxjs throws
 * it as an uncaught exception, which ends the process.
 *
 * @example
 * ```ts
 * const changes = client.watch(prefix('config/'));
 * changes.subscribe({ next: (event) => console.log(event.key), error: (error) => console.error('the watch has ended', error) });
 * changes.close(); // completes every subscription and loop
 * ```
 */
export class Feed<T> extends Observable<T> implements AsyncIterable<T>, AsyncDisposable {
  readonly #open: (sink: FeedSink<T>) => Source;
  readonly #bounds: QueueBounds<T>;
  /** Open sources, each with the function that completes its subscription or loop. One map, as there may be many feeds. */
  readonly #active = new Map<Source, () => void>();

  /** @internal */
  constructor(open: (sink: FeedSink<T>) => Source, bounds: QueueBounds<T>) {
    super((subscriber) => {
      const source = open(subscriber);
      this.#active.set(source, () => subscriber.complete());
      return () => {
        this.#active.delete(source);
        source.cancel();
      };
    });
    this.#open = open;
    this.#bounds = bounds;
  }

  [Symbol.asyncIterator](): AsyncIterator<T, undefined> {
    const queue = new EventQueue<T>(this.#bounds);
    let source: Source | undefined;
    const end = (ending?: { error: unknown }): void => {
      if (source !== undefined) this.#active.delete(source);
      queue.end(ending);
    };
    const close = (): void => {
      end();
      source?.cancel();
    };
    let isEnded = false;
    source = this.#open({
      next: (value) => queue.push(value),
      error: (error) => {
        isEnded = true;
        end({ error });
      },
      complete: () => {
        isEnded = true;
        end();
      },
    });
    // The source may have ended before `open` returned.
    if (!isEnded) this.#active.set(source, close);
    const { pause, resume } = source;
    queue.attach({ pause: pause.bind(source), resume: resume.bind(source), cancel: close });
    return queue;
  }

  /** Sources of all open subscriptions and loops. */
  protected get sources(): readonly Source[] {
    return [...this.#active.keys()];
  }

  /** @internal Opens a source without a subscription. The caller must cancel it, even after it has ended. */
  draw(sink: FeedSink<T>): Source {
    const source = this.#open(sink);
    this.#active.set(source, () => sink.complete());
    return {
      cancel: () => {
        this.#active.delete(source);
        source.cancel();
      },
      pause: () => source.pause(),
      resume: () => source.resume(),
    };
  }

  /** Completes all subscriptions and loops. */
  close(): void {
    for (const close of [...this.#active.values()]) close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }
}

/**
 * A feed that maps the values of another, in order. An error of `map` ends it, and its source.
 *
 * A loop maps each value when it takes it, so that the queue holds the values of the source.
 */
export class MappedFeed<T, U> extends Feed<U> {
  readonly #source: Feed<T>;
  readonly #map: (value: T) => U | Promise<U>;

  /** @internal @param buffer - holds the mapped values while the source is paused */
  constructor(source: Feed<T>, map: (value: T) => U | Promise<U>, buffer?: PauseBuffer) {
    const open = mappedSource((sink: FeedSink<T>) => source.draw(sink), map);
    super(buffer === undefined ? open : (sink) => new Outlet(buffer, sink, open), { countMax: Number.POSITIVE_INFINITY });
    this.#source = source;
    this.#map = map;
  }

  override [Symbol.asyncIterator](): AsyncIterator<U, undefined> {
    const values = this.#source[Symbol.asyncIterator]();
    const end = async (): Promise<IteratorReturnResult<undefined>> => {
      await values.return?.();
      return { done: true, value: undefined };
    };
    const next = async (): Promise<IteratorResult<U, undefined>> => {
      const step = await values.next();
      if (step.done === true) return step;
      try {
        return { done: false, value: await this.#map(step.value) };
      } catch (error) {
        await end();
        throw error;
      }
    };
    return { next, return: end };
  }

  override close(): void {
    super.close();
    this.#source.close();
  }
}
