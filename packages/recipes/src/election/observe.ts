import { type Feed, type KeyValue, type Namespace, prefix, type RequestOptions, type View } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import type { StartOptions } from '../core/arguments.ts';
import { type CallOptions, callRules, OptionTable, requestOf } from '../core/options.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { isStray, refuseStray, warnOfStray } from '../waitlist/holder.ts';
import { electionKind } from '../waitlist/kind.ts';
import { checkTarget } from '../waitlist/target.ts';

/** Current leader of an election, as seen by observers. */
export interface Leader {
  /** Proclaimed value as text. */
  readonly value: string;
  readonly valueBytes: Uint8Array;
  /** Fencing token of the leader. Changes with the leader, not with the proclaimed value. */
  readonly token: bigint;
  /** Key that holds the leadership. */
  readonly key: string;
}

const leaderOptions = new OptionTable<CallOptions>('leader', callRules);

/**
 * Returns the current leader of the election `name`, or undefined if there is none.
 *
 * @throws ConclaveError `conflict` if a key without a lease below `<name>/` blocks the election, `unavailable`, `deadline-exceeded`
 * @example
 * ```ts
 * console.log((await leader(client, 'scheduler'))?.value);
 * ```
 */
export async function leader(
  client: Namespace,
  name: string,
  options?: RequestOptions & Pick<StartOptions, 'timeoutMs'>,
): Promise<Leader | undefined> {
  const { deadlineMs, signal } = requestOf(leaderOptions.check(options));
  const election = checkTarget({ client, kind: electionKind, name });
  try {
    const { kvs } = await client.list(prefix(`${election.name}/`), { deadlineMs, signal, sort: { by: 'createRevision' }, limit: 1 });
    refuseStray(election, [kvs]);
    return kvs[0] === undefined ? undefined : toLeader(kvs[0]);
  } catch (error) {
    throw withCaller(error);
  }
}

/**
 * Follows the leader of the election `name`. Emits the current leader, then each new leader and each new proclaimed value;
 * undefined means that there is no leader. Continues after lost connections and compactions, but may skip intermediate changes.
 * While a key without a lease below `<name>/` blocks the election, it warns, and there is no leader. Completes when the client is closed.
 * Each subscription opens its own watch.
 *
 * @throws ConclaveError `permission-denied`, `cancelled`, … as the error of the Observable or the loop
 * @example
 * ```ts
 * observe(client, 'scheduler').subscribe((leader) => console.log(leader?.value ?? 'no leader'));
 * ```
 */
export function observe(client: Namespace, name: string): Feed<Leader | undefined> {
  const election = checkTarget({ client, kind: electionKind, name });
  return client.feed<Leader | undefined>((sink) => {
    const candidates = new Map<string, KeyValue>();
    let loaded = 0n;
    let revision = 0n;
    let last: { readonly first: KeyValue | undefined } | undefined;
    let blockedBy: string | undefined;
    const notify = (): void => {
      let first: KeyValue | undefined;
      for (const kv of candidates.values()) if (first === undefined || kv.createRevision < first.createRevision) first = kv;
      const stray = first !== undefined && isStray(first) ? first : undefined;
      if (stray !== undefined && stray.key !== blockedBy) warnOfStray(election, [[stray]]);
      blockedBy = stray?.key;
      if (stray !== undefined) first = undefined;
      if (last !== undefined && isSameLeader(last.first, first)) return;
      last = { first };
      sink.next(first && toLeader(first));
    };
    const load = (view: View): void => {
      loaded = view.revision;
      candidates.clear();
      for (const kv of view.values()) candidates.set(kv.key, kv);
    };
    const resilientView = new ResilientView({
      client,
      targets: [prefix(`${election.name}/`)],
      subject: `the candidates of ${election.name}`,
      onView: load,
      onChange: (view, change) => {
        if (change.type !== 'resync' && change.revision <= loaded) return;
        // Reports only the result of a transaction that changes the leader more than once.
        if (change.revision !== revision) notify();
        revision = change.revision;
        // The differences that follow a resync may arrive over several turns.
        if (change.type === 'resync') return load(view);
        if (change.kv === undefined) candidates.delete(change.old.key);
        else candidates.set(change.kv.key, change.kv);
      },
      onKeys: notify,
      onFailure: (error) => sink.error(error),
      onEnd: () => sink.complete(),
    });
    void resilientView.open({ lazy: true });
    return { cancel: () => void resilientView.close(), pause() {}, resume() {} };
  });
}

/** Compares the last write, because the same leader is read again after a compaction. */
function isSameLeader(last: KeyValue | undefined, now: KeyValue | undefined): boolean {
  return last?.key === now?.key && last?.modRevision === now?.modRevision && last?.value === now?.value;
}

function toLeader(kv: KeyValue): Leader {
  const { key, value, valueBytes, createRevision: token } = kv;
  // The form for logs is not enumerable, so the leader still compares as a plain object.
  return Object.defineProperty({ value, valueBytes, token, key }, 'toJSON', { value: () => ({ value, token: `${token}`, key }) });
}
