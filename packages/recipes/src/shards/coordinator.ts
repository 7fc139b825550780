import {
  type Comparison,
  del,
  type KeyValue,
  key,
  type Namespace,
  type Operation,
  prefix,
  put,
  type View,
  type ViewChange,
} from '@conclave/sdk';
import { ResilientView } from '../core/resilient-view.ts';
import { later } from '../core/time.ts';
import { GrantLedger, type Taker } from './grant-ledger.ts';
import type { ShardIssues } from './issues.ts';
import { type ItemList, itemListIn } from './item-list.ts';
import { isDisputed, type Layout, type MemberEntry, movingValue, type Roster } from './layout.ts';

/** Items in one transaction. etcd allows 128 conditions and as many operations. */
export const batchMax = 100;
/** Number of settle times after which the shares are evened out although members still come and go. */
const settlesMax = 6;

export interface CoordinatorInit {
  readonly client: Namespace;
  readonly name: string;
  readonly layout: Layout;
  readonly issues: ShardIssues;
  readonly settleMs: number;
}

interface Step {
  readonly conditions: readonly Comparison[];
  readonly operations: readonly Operation[];
}

/** Work of the oldest member: grants free items, and asks members with too many to give some up. See DESIGN.md. */
export class Coordinator {
  /** Key of this member when it became the oldest. */
  readonly own: KeyValue;
  readonly #init: CoordinatorInit;
  readonly #resilientView: ResilientView;
  #ledger = new GrantLedger();
  /** Revision of the last transaction whose grants are all in the ledger. Undefined while one is awaited. */
  #turn: { readonly revision: bigint } | undefined;
  /** Keys among the grants that were written by hand. */
  readonly #strays = new Map<string, KeyValue>();
  #roster: Roster | undefined;
  #takers: readonly Taker[] = [];
  #lists = new Map<string, ItemList>();
  #unusedLists: readonly KeyValue[] = [];
  #areListsKnown = false;
  #unsettled: { readonly since: number; readonly cancel: () => void } | undefined;
  #isDirty = false;
  #isWorking = false;

  constructor(init: CoordinatorInit, own: KeyValue) {
    const { client, name, layout } = init;
    this.own = own;
    this.#init = init;
    this.#resilientView = new ResilientView({
      client,
      targets: [prefix(layout.grants)],
      subject: `the owners in the group ${name}`,
      onView: (view) => this.#load(view),
      onChange: (view, change) => (change.type === 'resync' ? this.#load(view) : this.#apply(view, change)),
      onKeys: () => void this.#work(),
      onEnd: () => this.close(),
    });
    void this.#resilientView.open({ lazy: true });
  }

  /** @param own - list of this member, which it does not publish */
  setRoster(roster: Roster, own: ItemList): void {
    if (roster !== this.#roster) this.#unsettle();
    this.#roster = roster;
    const staying = roster.entries.filter(({ member }) => !member.isLeaving);
    const lists = new Map<string, ItemList>();
    for (const digest of new Set(staying.map(({ member }) => member.digest))) {
      const published = roster.lists.get(digest);
      const list = this.#lists.get(digest) ?? (digest === own.digest ? own : published && itemListIn(published.value, digest));
      if (list !== undefined) lists.set(digest, list);
    }
    this.#lists = lists;
    this.#takers = staying.flatMap((entry) => {
      const list = lists.get(entry.member.digest);
      return list === undefined ? [] : [{ entry, list }];
    });
    this.#areListsKnown = this.#takers.length === staying.length;
    const isAgreed = !isDisputed(roster.entries.map(({ member }) => member)) && lists.has(roster.entries[0]?.member.digest ?? '');
    this.#unusedLists = [...roster.lists].filter(([digest]) => isAgreed || !lists.has(digest)).map(([, kv]) => kv);
    this.#ledger.setTakers(this.#takers);
    this.#resilientView.notifySoon();
  }

  close(): void {
    this.#unsettled?.cancel();
    void this.#resilientView.close();
  }

  #unsettle(): void {
    const { client, settleMs } = this.#init;
    const now = client.runtime.monotonic();
    const since = this.#unsettled?.since ?? now;
    this.#unsettled?.cancel();
    const onSettled = (): void => {
      this.#unsettled = undefined;
      this.#resilientView.notify();
    };
    const delayMs = Math.min(settleMs, since + settlesMax * settleMs - now);
    this.#unsettled = { since, cancel: later(client.runtime, delayMs, onSettled, { background: true }) };
  }

  #load(view: View): void {
    if (!isReadable(view)) return;
    const { turn } = this.#init.layout;
    this.#ledger = new GrantLedger();
    this.#strays.clear();
    for (const kv of view.values()) if (kv.key !== turn) this.#note(kv.key, kv);
    this.#ledger.setTakers(this.#takers);
    this.#turn = { revision: view.get(turn)?.modRevision ?? 0n };
  }

  /** Takes grants from the view, which may be ahead, and the turn from the change. So the turn is never ahead of the grants. */
  #apply(view: View, { kv, old }: ViewChange): void {
    if (!isReadable(view)) return;
    const changed = (kv ?? old) as KeyValue;
    if (changed.key === this.#init.layout.turn) this.#turn = { revision: kv?.modRevision ?? 0n };
    else this.#note(changed.key, view.get(changed.keyBytes));
  }

  #note(name: string, kv: KeyValue | undefined): void {
    const grant = this.#init.layout.grantIn(kv);
    this.#ledger.set(name, grant);
    if (kv !== undefined && grant === undefined) this.#strays.set(name, kv);
    else this.#strays.delete(name);
  }

  /** Sends transactions until nothing is left to do. A failed condition is not retried: a view will report the change that caused it. */
  async #work(): Promise<void> {
    this.#isDirty = true;
    if (this.#isWorking) return;
    this.#isWorking = true;
    while (this.#isDirty && !this.#resilientView.signal.aborted) {
      this.#isDirty = false;
      const turn = this.#turn;
      const step = turn && this.#nextStep();
      if (turn === undefined || step === undefined) break;
      if ((await this.#commit(step, turn.revision)) && this.#turn === turn) this.#turn = undefined;
    }
    this.#isWorking = false;
  }

  #nextStep(): Step | undefined {
    const { layout } = this.#init;
    // A grant over a stray key would inherit its create revision, and so an old token.
    const litter = [...this.#strays.values(), ...this.#unusedLists].slice(0, batchMax);
    if (litter.length > 0) return { conditions: litter.map(isUnchanged), operations: litter.map(({ keyBytes }) => del(keyBytes)) };
    const dealt = this.#ledger.deal(batchMax);
    if (dealt.length > 0) {
      return {
        conditions: [...new Set<MemberEntry>(dealt.map(([, entry]) => entry))].map(({ kv }) => isUnchanged(kv)),
        operations: dealt.map(([item, { kv }]) => put(layout.grantsOf(kv.lease) + item, '', { lease: kv.lease })),
      };
    }
    const surplus = this.#unsettled === undefined && this.#areListsKnown ? this.#ledger.surplus(batchMax) : [];
    if (surplus.length === 0) return undefined;
    return {
      conditions: surplus.map(({ kv }) => isUnchanged(kv)),
      operations: surplus.map(({ kv }) => put(kv.keyBytes, movingValue, { lease: kv.lease })),
    };
  }

  async #commit({ conditions, operations }: Step, turn: bigint): Promise<boolean> {
    const { client, layout, issues } = this.#init;
    const { key: ownKey, createRevision, lease } = this.own;
    const transaction = client.background
      .txn()
      .if(key(ownKey).createRevision.equals(createRevision), key(ownKey).lease.equals(lease))
      .if(key(layout.turn).modRevision.equals(turn), ...conditions)
      .then(...operations, put(layout.turn, '', { lease }));
    return (await issues.persist(this.#resilientView.signal, (options) => transaction.commit(options)))?.succeeded === true;
  }
}

/** Returns false for a view that has ended, but still delivers its last changes. */
export function isReadable({ state: { state } }: View): boolean {
  return state === 'synced' || state === 'stale';
}

function isUnchanged({ keyBytes, modRevision }: KeyValue): Comparison {
  return key(keyBytes).modRevision.equals(modRevision);
}
