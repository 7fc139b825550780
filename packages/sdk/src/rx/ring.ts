import { invalidArgument } from '../errors/conclave-error.ts';
import type { KeyPrefix, Target } from '../kv/key-range.ts';
import { toCounter } from '../kv/text.ts';
import { bytesMaxDefault, type QueueBounds } from '../watch/event-queue.ts';
import { type Emission, overflowOf } from '../watch/overflow.ts';
import type { WatchHub } from '../watch/watch-hub.ts';
import type { WatchOptions } from '../watch/watch-options.ts';
import { Feed, type FeedSink, type FeedSource } from './feed.ts';
import { PauseBuffer } from './pause-buffer.ts';
import { sizeOf, Watch, type WatchPlan } from './watch.ts';

const bufferedEventsDefault = 1_000;
const plainBounds: QueueBounds<Emission> = { countMax: bufferedEventsDefault, sizeOf };

/** Creates the feed of a watch. This module is loaded with the first client, so that importing the package does not load rxjs. */
export function watchFeed(hub: WatchHub, prefix: KeyPrefix, target: Target, options: WatchOptions): Watch<Emission> {
  const { startRevision, overflow = 'pause', onCompacted = 'fail' } = options;
  const { bufferedEventsMax: countMax = bufferedEventsDefault, bufferedBytesMax: bytesMax = bytesMaxDefault } = options;
  if (!(countMax >= 1)) throw invalidArgument(`bufferedEventsMax must be 1 or more, not ${countMax}`);
  if (!(bytesMax >= 1)) throw invalidArgument(`bufferedBytesMax must be 1 or more, not ${bytesMax}`);
  if (onCompacted !== 'fail' && onCompacted !== 'relist') throw invalidArgument(`onCompacted must be fail or relist, not ${onCompacted}`);
  const isPlain = overflow === 'pause' && countMax === bufferedEventsDefault && bytesMax === bytesMaxDefault;
  const { key, rangeEnd } = prefix.lastingRange(target);
  const plan: WatchPlan = {
    hub,
    prefix,
    key,
    rangeEnd,
    prevKv: options.prevKv ?? false,
    ignore: options.ignore,
    progressNotify: options.progressNotify ?? false,
    fragment: options.fragment ?? true,
    skipsProgress: options.skipsProgress ?? false,
    // The server takes 0 as "from now", as this client does without the option.
    startRevision: startRevision === undefined ? undefined : toCounter(startRevision, 'startRevision') || undefined,
    isRelisted: onCompacted === 'relist',
    notifyCreated: options.notifyCreated ?? false,
    buffer: new PauseBuffer(hub.engine, options.signal),
  };
  return new Watch<Emission>(plan, isPlain ? plainBounds : { countMax, bytesMax, sizeOf, overflow: overflowOf(overflow) });
}

/** Creates a feed with the default bounds. */
export function feed<T>(open: (sink: FeedSink<T>) => FeedSource): Feed<T> {
  return new Feed<T>(open, { countMax: bufferedEventsDefault });
}
