import type { Event } from '@conclave/protocol';
import { withJsonForm } from '../json-form.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import type { KeyValue } from '../kv/key-value.ts';
import { toWatchEvent, type WatchEvent } from '../watch/watch-event.ts';

/** Input for a consumer. Each delivery arrives after the effect of the previous one has been committed. */
export type Delivery = EventsDelivery | ResyncDelivery;

/** Changes of one or more complete revisions, in order. */
export interface EventsDelivery {
  readonly type: 'events';
  /** Revision of the last event. */
  readonly revision: bigint;
  readonly events: readonly WatchEvent[];
}

/**
 * All existing keys at one revision, instead of the changes that led to them. Keys that the consumer knows but that are not
 * included have been deleted.
 *
 * `started`: the cursor did not exist. `compacted`: the history between the cursor and this revision was compacted.
 */
export interface ResyncDelivery {
  readonly type: 'resync';
  readonly reason: 'started' | 'compacted';
  readonly revision: bigint;
  readonly kvs: readonly KeyValue[];
}

/** All events of one revision. Empty if nothing has changed up to this revision. */
interface Step {
  readonly revision: number;
  readonly events: Event[];
}

/** Events received by the watch and not yet delivered, by revision. */
export class DeliveryQueue {
  readonly #steps: Step[] = [];
  #size = 0;

  /** Number of queued events. */
  get size(): number {
    return this.#size;
  }

  get isEmpty(): boolean {
    return this.#steps.length === 0;
  }

  push(events: readonly Event[]): void {
    for (const event of events) {
      const revision = event.kv?.modRevision ?? 0;
      const last = this.#steps.at(-1);
      if (last?.revision === revision) last.events.push(event);
      else this.#steps.push({ revision, events: [event] });
    }
    this.#size += events.length;
  }

  pass(revision: number): void {
    if ((this.#steps.at(-1)?.revision ?? 0) < revision) this.#steps.push({ revision, events: [] });
  }

  /** Returns as many complete revisions as fit into `eventsMax`, but at least one. */
  take(eventsMax: number, prefix: KeyPrefix): EventsDelivery {
    const taken: Event[] = [];
    let revision = 0;
    for (let step = this.#steps[0]; step !== undefined; step = this.#steps[0]) {
      // Progress after the last event is not part of the delivery, so that the same events always have the same revision if they
      // are delivered again.
      if (taken.length > 0 && (step.events.length === 0 || taken.length + step.events.length > eventsMax)) break;
      this.#steps.shift();
      for (const event of step.events) taken.push(event);
      revision = step.revision;
    }
    this.#size -= taken.length;
    return withJsonForm({ type: 'events', revision: BigInt(revision), events: taken.map((event) => toWatchEvent(event, prefix)) });
  }
}
