/** Feeds that are built from the operations, because no operation provides them directly. */

import type {
  ChangeList,
  KeyName,
  KeySearch,
  LeaseList,
  LeaseSummary,
  Listing,
  NameKind,
  NameList,
  Operations,
} from '@conclave/recipes/operations';
import type { Client, Feed } from '@conclave/sdk';
import { keyOf } from './calls.ts';
import type { FeedContext } from './feed.ts';
import { badRequest } from './refusal.ts';
import { recipeKinds } from './views/names.ts';
import { pageRows } from './window.ts';

/** List of changes. It `isPartial` while those of other clients are being looked for. */
export type History = ChangeList & { readonly isPartial?: boolean };

export interface LeaseTimes {
  readonly times: Pick<LeaseSummary, 'ttlSeconds' | 'grantedTtlSeconds'> | null;
  /** Time of the answer, by the dashboard's clock. */
  readonly at: number;
}

const leasesEveryMs = 3_000;
const unusedEveryMs = 5_000;
const namesEveryMs = 30_000;
/** Recipes that leave no key between two uses, so that a store without one may still use them all the time. */
const tracelessKinds: readonly NameKind[] = ['lock', 'semaphore', 'barrier'];

/** Answers from the journal at once, and again with the changes of other clients, which can take seconds to find. */
export function historyOf(client: Client, open: (recordedOnly: boolean) => Feed<ChangeList>): Feed<History> {
  return client.feed<History>((sink) => {
    const ends = { error: (error: unknown) => sink.error(error), complete: () => sink.complete() };
    let whole: typeof recorded | undefined;
    const recorded = open(true).subscribe({
      ...ends,
      next: (list): void => {
        sink.next({ ...list, isPartial: true });
        whole ??= open(false).subscribe({
          ...ends,
          next: (all) => {
            recorded.unsubscribe();
            sink.next(all);
          },
        });
      },
    });
    const cancel = (): void => {
      recorded.unsubscribe();
      whole?.unsubscribe();
    };
    return { cancel, pause: () => undefined, resume: () => undefined };
  });
}

export function mapped<From, To>(client: Client, feed: Feed<From>, { map, onEnd }: { map(value: From): To; onEnd?(): void }): Feed<To> {
  return client.feed<To>((sink) => {
    const subscription = feed.subscribe({
      next: (value) => sink.next(map(value)),
      error: (error: unknown) => sink.error(error),
      complete: () => sink.complete(),
    });
    subscription.add(onEnd);
    return { cancel: () => subscription.unsubscribe(), pause: () => undefined, resume: () => undefined };
  });
}

/** Leaves out the first answers of a feed, until one is worth showing. */
export function onceReady<Value>(client: Client, feed: Feed<Value>, isReady: (value: Value) => boolean): Feed<Value> {
  return client.feed<Value>((sink) => {
    let hasBegun = false;
    const subscription = feed.subscribe({
      next: (value) => {
        hasBegun ||= isReady(value);
        if (hasBegun) sink.next(value);
      },
      error: (error: unknown) => sink.error(error),
      complete: () => sink.complete(),
    });
    return { cancel: () => subscription.unsubscribe(), pause: () => undefined, resume: () => undefined };
  });
}

/** Asks again and again, because leases cannot be watched. */
export function leasesOf(client: Client, ops: Operations): Feed<LeaseList & { readonly at: number }> {
  return polled(client, leasesEveryMs, async (signal) => ({
    ...(await ops.cluster.leases({ limit: pageRows, signal })),
    at: client.runtime.wall(),
  }));
}

/** Emits the times of one lease, or null once it has ended. */
export function leaseOf({ client }: FeedContext, { id }: { readonly id: string }): Feed<Listing & LeaseTimes> {
  if (!/^-?[\da-f]{1,16}$/.test(`${id}`)) throw badRequest('the id of a lease must be in hex');
  const number = BigInt.asIntN(64, `${id}`.startsWith('-') ? -BigInt(`0x${id.slice(1)}`) : BigInt(`0x${id}`));
  return polled(client, leasesEveryMs, async (signal) => {
    const { revision } = await client.txn().commit({ signal });
    const info = await client.lease.timeToLive(number, { signal });
    const times = info === undefined ? null : { ttlSeconds: info.ttlSeconds, grantedTtlSeconds: info.grantedTtlSeconds };
    return { times, at: client.runtime.wall(), revision: `${revision}`, isSynced: true, problems: [] };
  });
}

/** Emits the kinds of recipe that the store has not used so far. Polls for one name of each kind, until it has found one. */
export function unusedOf({ client, ops }: FeedContext): Feed<NameList & { readonly unused: readonly NameKind[] }> {
  let unused = recipeKinds.filter((kind) => !tracelessKinds.includes(kind));
  return polled(client, unusedEveryMs, async (signal) => {
    const list = await ops.names.list({ kinds: unused, limit: 1, signal });
    unused = unused.filter((kind) => !list.incomplete.includes(kind) && !list.names.some((name) => name.kind === kind));
    return { ...list, unused };
  });
}

/** Emits all names. The first answer leaves out the kinds that take long in a large store. */
export function namesOf({ client, ops }: FeedContext): Feed<NameList & { readonly isPending: boolean }> {
  let round = 0;
  const quickKinds = recipeKinds.filter((kind) => kind !== 'lock' && kind !== 'election');
  return polled(
    client,
    () => (round === 1 ? 0 : namesEveryMs),
    async (signal) => {
      const isPending = round++ === 0;
      return { ...(await ops.names.list({ kinds: isPending ? quickKinds : undefined, signal })), isPending };
    },
  );
}

function polled<Value>(client: Client, pauseMs: number | (() => number), read: (signal: AbortSignal) => Promise<Value>): Feed<Value> {
  return client.feed((sink) => {
    const life = new AbortController();
    const ask = (): void => {
      if (life.signal.aborted) return;
      read(life.signal).then(
        (value) => {
          sink.next(value);
          client.runtime.timer(typeof pauseMs === 'number' ? pauseMs : pauseMs(), ask, { background: true });
        },
        (error: unknown) => life.signal.aborted || sink.error(error),
      );
    };
    ask();
    return { cancel: () => life.abort(), pause: () => undefined, resume: () => undefined };
  });
}

/** Emits the keys that a search has found so far, until it `isDone`. */
export function searchOf(
  { client, ops }: FeedContext,
  { text, values, after }: { readonly text: string; readonly values: boolean; readonly after?: KeyName | undefined },
): Feed<KeySearch & { readonly isDone: boolean }> {
  return client.feed((sink) => {
    const life = new AbortController();
    const onProgress = (partial: KeySearch): void => sink.next({ ...partial, isDone: false });
    ops.keys.search(text, { values, after: after && keyOf(after), limit: 2 * pageRows, signal: life.signal, onProgress }).then(
      (result) => sink.next({ ...result, isDone: true }),
      (error: unknown) => life.signal.aborted || sink.error(error),
    );
    return { cancel: () => life.abort(), pause: () => undefined, resume: () => undefined };
  });
}
