import { type Event, Event_EventType as EventType, type KeyValue as WireKeyValue } from '@conclave/protocol';
import type { Engine } from '../connection/engine.ts';
import { type ConclaveError, isConclaveError } from '../errors/conclave-error.ts';
import { IdMap } from '../kv/id-map.ts';
import { pinnedList } from '../kv/pinned-list.ts';
import { bytesOf, idOf, noBytes } from '../kv/text.ts';
import { Slices } from '../timing/slices.ts';
import type { WatchResync } from './watch-event.ts';
import type { WatchSpec } from './watcher.ts';

/** Receives the current keys in place of compacted history. */
export interface ResyncSink {
  /** Called when the range was read at `revision`. The differences follow. */
  onResync(revision: number, scope: WatchResync['scope']): void;
  onSynthesised(event: Event, revision: number): void;
}

/** Result of reading the range, and how much of it was delivered. */
interface Found {
  readonly revision: number;
  readonly scope: WatchResync['scope'];
  readonly events: readonly Event[];
  /** Number of delivered items, counting the resync itself as the first. */
  delivered: number;
}

/**
 * Continues a watch after its history was compacted, by reading its range again.
 *
 * Invariant: `known` contains the keys that existed at the last completely delivered revision. To find keys that were written
 * since, it is enough to compare their modRevision with that revision.
 */
export class Relist {
  readonly #engine: Engine;
  readonly #spec: WatchSpec;
  readonly #sink: ResyncSink;
  /** Aborted when the watch ends. */
  readonly #life = new AbortController();
  /** Undefined if the keys are unknown, or not needed because deletions are ignored. */
  #known: IdMap<true> | undefined;
  #found: Found | undefined;
  #isDelivering = false;
  /** Removes this object from the lag metric. Set during a relist, when no stream reports the lag. */
  #unfollow: (() => void) | undefined;

  constructor(engine: Engine, spec: WatchSpec, sink: ResyncSink) {
    this.#engine = engine;
    this.#spec = spec;
    this.#sink = sink;
  }

  /** Watch to request from the server. Without the filter for puts, which would hide new keys. */
  get asked(): WatchSpec {
    return this.#spec.ignore === 'put' ? { ...this.#spec, ignore: undefined } : this.#spec;
  }

  /**
   * Reads the existing keys before the watch starts. Returns the revision at which it starts.
   *
   * @param onPinned - called when "now" has a revision, which may be long before all keys are read
   */
  async begin(startRevision: number | undefined, onPinned: () => void): Promise<number> {
    if (startRevision === undefined) {
      const { key } = this.#spec;
      const range = this.#reportsDeletions ? this.#spec : { key, rangeEnd: noBytes };
      let first: number | undefined;
      const onRevision = (pinned: number): void => {
        first ??= pinned;
        onPinned();
      };
      const { revision, kvs } = await pinnedList(this.#engine, [range], this.#life.signal, { keysOnly: true, onRevision });
      first ??= revision;
      // After a compaction, the list is newer than the start, whose keys then stay unknown.
      if (revision === first) await this.#know(kvs);
      return first + 1;
    }
    if (this.#reportsDeletions) await this.#lookBefore(startRevision);
    return startRevision;
  }

  /** Updates the known keys. Returns the events to deliver. */
  take(events: readonly Event[]): readonly Event[] {
    if (this.#known !== undefined) {
      for (const { type, kv } of events) {
        const id = idOf((kv as WireKeyValue).key);
        if (type === EventType.DELETE) this.#known.delete(id);
        else this.#known.set(id, true);
      }
    }
    return this.#spec.ignore === 'put' ? events.filter(({ type }) => type === EventType.DELETE) : events;
  }

  /** Reads the range, because changes from revision `next` on were compacted. */
  async read(next: number, compacted: ConclaveError<'compacted'>): Promise<void> {
    const { ignore } = this.#spec;
    const known = this.#known;
    const isEverything = this.#reportsDeletions && known === undefined;
    // A resync with scope `everything` consists of puts, which this watch ignores.
    if (isEverything && ignore === 'put') throw compacted;
    this.#unfollow = this.#engine.meter?.follow({ lag: (seen) => Math.max(0, seen - next + 1) });
    this.#engine.runtime.log.warn({ revision: next - 1 }, 'a watch missed compacted history and reads its range again');
    const { revision, kvs } = await pinnedList(this.#engine, [this.#spec], this.#life.signal, { keysOnly: ignore === 'put' });
    // The store is older than the compacted revision, so it has lost data. Continuing would move the watch back in time.
    if (revision < Number(compacted.details?.compactRevision ?? 0)) throw compacted;
    const slices = this.#slices;
    await this.#know(kvs);
    const puts: Event[] = [];
    if (ignore !== 'put') {
      for (const found of kvs) {
        await slices.each(found, (kv) => {
          if (isEverything || kv.modRevision >= next) puts.push(toPut(kv));
        });
      }
    }
    const events = await slices.sorted(puts, ({ kv }) => kv?.modRevision ?? 0);
    await slices.each(known?.keys() ?? [], (id) => {
      if (this.#known?.has(id) === false) events.push(toDelete(id, revision));
    });
    this.#found = { revision, scope: isEverything ? 'everything' : 'difference', events, delivered: 0 };
  }

  /**
   * Delivers the result until the watch is paused. Returns the revision at which the watch continues, once everything is
   * delivered.
   *
   * @param goOn - called when delivery should continue, after an interruption that gives other work a turn
   */
  deliver(isHeldBack: () => boolean, goOn: () => void): number | undefined {
    const found = this.#found;
    // Delivering an event can resume the watch, which calls this method again.
    if (found === undefined || this.#isDelivering) return undefined;
    const { revision, scope, events } = found;
    this.#isDelivering = true;
    const slices = this.#slices;
    for (; found.delivered <= events.length && !isHeldBack(); found.delivered++) {
      if (slices.isSpent) {
        slices.goOn(goOn);
        break;
      }
      if (found.delivered === 0) {
        this.#sink.onResync(revision, scope);
        continue;
      }
      this.#engine.meter?.metrics.watchEvents(1);
      this.#sink.onSynthesised(events[found.delivered - 1] as Event, revision);
    }
    this.#isDelivering = false;
    if (found.delivered <= events.length) return undefined;
    this.#found = undefined;
    this.#unfollow?.();
    return revision + 1;
  }

  close(): void {
    this.#life.abort();
    this.#found = undefined;
    this.#unfollow?.();
  }

  get #reportsDeletions(): boolean {
    return this.#spec.ignore !== 'delete';
  }

  async #lookBefore(startRevision: number): Promise<void> {
    // There are no keys before the first revision.
    if (startRevision === 1) return await this.#know([]);
    const before = { keysOnly: true, revision: startRevision - 1 };
    try {
      await this.#know((await pinnedList(this.#engine, [this.#spec], this.#life.signal, before)).kvs);
    } catch (error) {
      // The keys at that revision are unavailable. Later deletions cannot be determined, and the resync will have the scope
      // `everything`.
      if (!isConclaveError(error, 'compacted') && !isConclaveError(error, 'future-revision')) throw error;
    }
  }

  async #know(ranges: readonly (readonly WireKeyValue[])[]): Promise<void> {
    if (!this.#reportsDeletions) return;
    const known = new IdMap<true>();
    for (const kvs of ranges) await this.#slices.each(kvs, ({ key }) => known.set(idOf(key), true));
    this.#known = known;
  }

  /** Limits the time that a step of work blocks the event loop. */
  get #slices(): Slices {
    return new Slices(this.#engine.runtime, this.#life.signal);
  }
}

function toPut(kv: WireKeyValue): Event {
  return { type: EventType.PUT, kv, prevKv: undefined };
}

function toDelete(id: string, revision: number): Event {
  const kv = { key: bytesOf(id), value: noBytes, createRevision: 0, modRevision: revision, version: 0, lease: 0n };
  return { type: EventType.DELETE, kv, prevKv: undefined };
}
