import { KeyRange } from '@conclave/protocol';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError, cancelled, invalidArgument } from '../errors/conclave-error.ts';
import type { KeyPrefix, Target, WireRange } from '../kv/key-range.ts';
import { assertAtLeast } from '../kv/text.ts';
import { waitUntil } from '../timing/wait-until.ts';
import { View, type ViewInit } from './view.ts';
import { assertIndexes, type ViewOptions } from './view-options.ts';

const staleAfterMsDefault = 10_000;
const staleAfterMsMin = 1_000;

/** Creates the views of a client, and closes them with it. */
export class ViewHub {
  readonly #engine: Engine;
  readonly #feed: ViewInit['feed'];
  readonly #views = new Set<View<string>>();

  constructor(engine: Engine, feed: ViewInit['feed']) {
    this.#engine = engine;
    this.#feed = feed;
    engine.attach(this);
  }

  /** Creates a view and returns it when all its keys have been read. */
  async open<IndexName extends string>(
    prefix: KeyPrefix,
    targets: Target | readonly Target[],
    options: ViewOptions<IndexName>,
  ): Promise<View<IndexName>> {
    const { signal, deadlineMs, staleAfterMs = staleAfterMsDefault } = options;
    const indexes = options.indexes ?? {};
    assertIndexes(indexes);
    assertAtLeast('staleAfterMs', staleAfterMs, staleAfterMsMin);
    const ranges = toRanges(prefix, targets);
    const deadline = this.#engine.deadlineOf(deadlineMs);
    if (this.#engine.isClosed) throw this.#engine.closedError();
    if (signal?.aborted === true) throw cancelled('the view', signal);
    const onClose = (closed: View<string>): void => void this.#views.delete(closed);
    const view = new View<IndexName>({ engine: this.#engine, prefix, ranges, indexes, staleAfterMs, feed: this.#feed, onClose });
    this.#views.add(view);
    try {
      await this.#complete(view, deadline, signal);
      return view;
    } catch (error) {
      await view.close();
      throw error;
    }
  }

  close(): void {
    for (const view of [...this.#views]) void view.close();
  }

  #complete(view: View<string>, deadline: number, signal: AbortSignal | undefined): Promise<void> {
    return waitUntil<void>(
      this.#engine,
      { deadlineMs: deadline - this.#engine.runtime.monotonic(), signal },
      (resolve, reject) => {
        const subscription = view.status().subscribe((status) => {
          if (status.state === 'synced') resolve();
          else if (status.state === 'failed') reject(status.error);
          else if (status.state === 'closed') reject(this.#engine.closedError());
        });
        return () => subscription.unsubscribe();
      },
      (aborted) => {
        throw aborted === undefined ? viewLate(view) : cancelled('the view', aborted);
      },
    );
  }
}

function toRanges(prefix: KeyPrefix, targets: Target | readonly Target[]): readonly WireRange[] {
  const ranges = (isList(targets) ? targets : [targets]).map((target) => prefix.lastingRange(target));
  if (ranges.length === 0) throw invalidArgument('a view needs at least one target');
  const keys = ranges.map(({ key, rangeEnd }) => KeyRange.fromWire(key, rangeEnd));
  for (const [at, range] of keys.entries()) {
    if (range.isEmpty()) throw invalidArgument('a target of a view must not be an empty range');
    if (keys.slice(0, at).some((other) => other.overlaps(range))) throw invalidArgument('the targets of a view must not overlap');
  }
  return ranges;
}

function isList(targets: Target | readonly Target[]): targets is readonly Target[] {
  return Array.isArray(targets);
}

function viewLate(view: View<string>): ConclaveError {
  const reason = view.state.state === 'stale' ? `: ${view.state.reason}` : '';
  return new ConclaveError({
    code: 'deadline-exceeded',
    message: `the keys of the view were not read in time${reason}`,
    outcome: 'not-applied',
  });
}
