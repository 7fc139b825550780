import { type EncodedEvent, type EventBlock, packEvents } from './event-encoding.ts';
import type { Subscription } from './watcher.ts';

/** Blocks in a fragment, at least: fragments end between blocks. */
const blocksPerFragment = 16;

/** Holds back the events of a revision that comes in parts, because a watcher must get all of them in one response. */
export class RevisionParts {
  readonly #blockBytes: number;
  /** Matches of the current part. */
  readonly #matched: Map<Subscription, EncodedEvent[]> = new Map();
  readonly #held: Map<Subscription, EventBlock[]> = new Map();
  #isOpen = false;

  constructor(fragmentBytes: number) {
    this.#blockBytes = fragmentBytes / blocksPerFragment;
  }

  /** True from the end of the first part until the end of the revision. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  add(subscription: Subscription, event: EncodedEvent): void {
    const events = this.#matched.get(subscription);
    if (events === undefined) this.#matched.set(subscription, [event]);
    else events.push(event);
  }

  endPart(): void {
    this.#isOpen = true;
    for (const [subscription, events] of this.#matched) {
      const blocks = this.#held.getOrInsert(subscription, []);
      for (const block of packEvents(events, subscription.form.prevKv, this.#blockBytes)) blocks.push(block);
    }
    this.#matched.clear();
  }

  /** Passes the held events to their subscriptions, before the last part is matched. `onFirst` gets those that had no events. */
  release(onFirst: (subscription: Subscription) => void): void {
    for (const [subscription, blocks] of this.#held) {
      for (const block of blocks) if (subscription.push(block)) onFirst(subscription);
    }
    this.#held.clear();
    this.#isOpen = false;
  }
}
