import type { RequestOptions } from '../call/procedure.ts';
import { MappedFeed } from '../rx/feed.ts';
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
 * changes.subscribe(async ({ key }) => {
 *   changes.pause(); // a few changes that have already arrived may follow
 *   await client.put(`seen/${key}`, 'yes');
 *   changes.resume();
 * });
 * changes.close(); // completes every subscription and loop
 * ```
 */
export class EntryWatch<T> extends MappedFeed<Stored, T> {
  readonly #watch: Watch<Stored>;

  /** @internal */
  constructor(watch: Watch<Stored>, map: (emitted: Stored) => T | Promise<T>) {
    super(watch, map);
    this.#watch = watch;
  }

  /**
   * Holds the server back for all current and future subscriptions and loops. Changes that have already arrived are still
   * delivered. Idempotent.
   */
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
    const limit = this.#watch.limit(options);
    const revision = await this.#watch.requestProgress(options);
    await limit.until(this.told());
    return revision;
  }
}
