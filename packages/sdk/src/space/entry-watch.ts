import type { RequestOptions } from '../call/procedure.ts';
import { TimeLimit } from '../call/time-limit.ts';
import { MappedFeed } from '../rx/feed.ts';
import type { MappedSource } from '../rx/mapped-source.ts';
import type { Outlet } from '../rx/pause-buffer.ts';
import type { Watch } from '../rx/watch.ts';
import type { WatchEmission, WatchOptions } from '../watch/watch-options.ts';

type Stored = WatchEmission<WatchOptions>;

/**
 * Changes of a space, as returned by its `watch`: an rxjs Observable that also works with `for await`, like that of
 * `client.watch`.
 *
 * @example
 * ```ts
 * const scores = client.space('scores/', json());
 * const changes = scores.watch();
 * changes.subscribe(({ key }) => {
 *   changes.pause(); // the next change waits
 *   client.put(`seen/${key}`, 'yes').catch(console.error).finally(() => changes.resume());
 * });
 * changes.close(); // completes every subscription and loop
 * ```
 */
export class EntryWatch<T> extends MappedFeed<Stored, T> {
  readonly #watch: Watch<Stored>;

  /** @internal */
  constructor(watch: Watch<Stored>, map: (emitted: Stored) => T | Promise<T>) {
    super(watch, map, watch.buffer);
    this.#watch = watch;
  }

  /** Stops the changes of all subscriptions at once, also those that are being decoded. See `pause` of `client.watch`. Idempotent. */
  pause(): void {
    this.#watch.pause();
  }

  /** Resumes after {@link EntryWatch.pause}. No changes are lost. Idempotent. */
  resume(): void {
    this.#watch.resume();
  }

  /**
   * Requests the progress of the watch from the server. Returns a revision up to which every change was delivered, even if
   * decoding values takes time. See `requestProgress` of `client.watch`.
   *
   * @throws ConclaveError `invalid-argument` when there is no subscription, `unimplemented` with servers before 3.4.25 and 3.5.8,
   * which do not report progress reliably, `deadline-exceeded` also while the watch is paused, `cancelled`, and the error that
   * ends the watch
   * @example
   * ```ts
   * const scores = client.space('scores/', json()).watch(undefined, { startRevision: 1 });
   * scores.subscribe(({ key }) => console.log(key));
   * console.log(`all changes up to ${await scores.requestProgress()} were delivered`);
   * ```
   */
  async requestProgress(options?: RequestOptions): Promise<bigint> {
    const limit = new TimeLimit(this.#watch.buffer.host, options);
    const outlets = this.sources as readonly Outlet<T, MappedSource>[];
    const revision = await this.#watch.requestProgress(options);
    await limit.until(Promise.all(outlets.map((outlet) => outlet.source.told().then(() => outlet.delivered()))));
    return revision;
  }
}
