import type { Namespace } from '@conclave/sdk';
import type { Instance } from './instance.ts';
import { byKey } from './key-hash.ts';
import type { InstanceRecord, WhyNoCalls } from './records.ts';
import type { CanaryShare, Match, Split } from './selection.ts';
import { type WeightedItem, WeightedSet } from './weighted-set.ts';

/** How calls are spread over the instances. Both ways respect weights. */
export type Balance = 'round-robin' | 'least-in-flight';

/** Instance with the state of its calls. A new address or lease starts a new backend. */
export interface Backend {
  readonly id: string;
  readonly lease: bigint | undefined;
  /** Hash of the id, used to choose an instance by key. */
  readonly hash: number;
  instance: Instance;
  record: InstanceRecord;
  weight: number;
  /** Reason why the instance gets no calls from any pool. */
  whyNoCalls: WhyNoCalls | null;
  isCanary: boolean;
  /** Set when the instance has left, or another backend has replaced this one. */
  isGone: boolean;
  /** Time since which it receives calls. */
  upSince: number;
  inFlight: number;
  /** Number of consecutive failures. */
  failures: number;
  /** Time of the last failure. */
  failedAt: number;
  ejections: number;
  ejectedUntil: number;
}

export interface PoolRules {
  readonly runtime: Namespace['runtime'];
  readonly balance: Balance;
  readonly zone: string | undefined;
  readonly keysWithinZone: boolean;
  readonly slowStartMs: number;
  readonly canary: CanaryShare | undefined;
}

/** Place of a backend in one pool. */
interface Slot extends WeightedItem {
  readonly backend: Backend;
  /** Version of the instance that `whyNoCalls` belongs to. */
  instance: Instance | undefined;
  whyNoCalls: WhyNoCalls | null;
  group: WeightedSet<Slot> | undefined;
}

/** Canaries of a pool, or its other backends. */
interface Side<Contents = WeightedSet<Slot>> {
  /** Working backends in the caller's zone. */
  readonly sameZone: Contents;
  readonly otherZones: Contents;
  readonly ejected: Contents;
}

/** Backends that some calls choose from, such as those with one selector. */
export class Pool {
  readonly #rules: PoolRules;
  readonly #exclude: (backend: Backend) => WhyNoCalls | null;
  readonly #slots = new Map<Backend, Slot>();
  readonly #split: Split | undefined;
  readonly #usual: Side;
  readonly #canary: Side;
  /** Backends of each side for calls with a key, until the next change. */
  readonly #keyed = new Map<Side, readonly Backend[]>();
  #log: readonly Backend[] = [];
  /** Number of entries of the log that were applied. */
  #applied = 0;
  /** Time at which the next ejection ends. */
  #nextReturnAt = Number.POSITIVE_INFINITY;

  /** @param exclude - asked once for each version of an instance */
  constructor(rules: PoolRules, exclude: (backend: Backend) => WhyNoCalls | null) {
    this.#rules = rules;
    this.#exclude = exclude;
    this.#split = rules.canary?.split();
    const random = (): number => rules.runtime.random();
    const newGroup = (): WeightedSet<Slot> => new WeightedSet(random, rules.slowStartMs);
    this.#usual = { sameZone: newGroup(), otherZones: newGroup(), ejected: newGroup() };
    this.#canary = { sameZone: newGroup(), otherZones: newGroup(), ejected: newGroup() };
  }

  /** @param log - backends that have come, changed or gone. It only grows, until a new one begins with all backends */
  update(log: readonly Backend[], now: number): void {
    if (log !== this.#log) {
      this.#log = log;
      this.#applied = 0;
      for (const backend of this.#slots.keys()) if (backend.isGone) this.#place(backend, now);
    }
    while (this.#applied < log.length) this.#place(log[this.#applied++] as Backend, now);
    if (now < this.#nextReturnAt) return;
    this.#nextReturnAt = Number.POSITIVE_INFINITY;
    for (const { backend } of [...this.#usual.ejected.items(), ...this.#canary.ejected.items()]) {
      if (backend.ejectedUntil <= now) this.#place(backend, now);
      else this.#nextReturnAt = Math.min(this.#nextReturnAt, backend.ejectedUntil);
    }
  }

  pick(key: string | undefined, now: number): Backend | undefined {
    const side = this.#sideOf(this.#usual, this.#canary, key);
    if (key !== undefined) {
      const backends = this.#keyed.get(side) ?? backendsOf(listsOf(side), this.#rules.keysWithinZone);
      this.#keyed.set(side, backends);
      return byKey(backends, `${key}`);
    }
    // A failing instance is better than none.
    const group = side.sameZone.size > 0 ? side.sameZone : side.otherZones.size > 0 ? side.otherZones : side.ejected;
    if (this.#rules.balance === 'round-robin') return group.next(now)?.backend;
    // Takes the less busy of two random backends. Comparing all backends would send every caller to the same one.
    const one = group.draw(now);
    const other = one !== undefined && one.backend.inFlight > 0 ? group.draw(now, one) : undefined;
    if (one === undefined || other === undefined) return one?.backend;
    return other.backend.inFlight / group.weightOf(other, now) < one.backend.inFlight / group.weightOf(one, now)
      ? other.backend
      : one.backend;
  }

  /** Chooses for a call that some instances have not received. Without a key it chooses at random, which leaves the turns as they are. */
  pickAgain(key: string | undefined, tried: ReadonlySet<string>): Backend | undefined {
    const side = this.#sideOf(listsOf(this.#usual, tried), listsOf(this.#canary, tried), key);
    const { keysWithinZone, runtime } = this.#rules;
    return byKey(backendsOf(side, key === undefined || keysWithinZone), `${key === undefined ? runtime.random() : key}`);
  }

  /** Returns whether a backend gets calls, unless it is ejected or in another zone. */
  has(backend: Backend): boolean {
    return this.#slots.get(backend)?.group !== undefined;
  }

  whyNoCalls(backend: Backend, now: number): WhyNoCalls | null {
    const slot = this.#slots.get(backend);
    if (slot?.group === undefined) return backend.whyNoCalls ?? slot?.whyNoCalls ?? null;
    const [own, other] = backend.isCanary ? [this.#canary, this.#usual] : [this.#usual, this.#canary];
    if (slot.group === own.ejected && Math.max(rankOf(own), rankOf(other)) === ranks.working) {
      const seconds = Math.ceil((backend.ejectedUntil - now) / 1_000);
      return { cause: 'ejected', message: `is ejected for another ${seconds} s, because calls have failed` };
    }
    if (rankOf(own) === rankOf(other) && this.#rules.canary?.value === (backend.isCanary ? 0 : 1))
      return { cause: 'canary', message: backend.isCanary ? 'is a canary, and their share is 0' : 'is not a canary, and their share is 1' };
    if (slot.group !== own.otherZones || own.sameZone.size === 0) return null;
    return { cause: 'other-zone', message: `is not in the caller's zone ${this.#rules.zone}` };
  }

  #sideOf<One extends Side<Sized>>(usual: One, canary: One, key: string | undefined): One {
    if (this.#split === undefined) return usual;
    const lead = rankOf(canary) - rankOf(usual);
    return lead > 0 || (lead === 0 && this.#split(key)) ? canary : usual;
  }

  /** Moves a backend into the group that it belongs to now, if any. */
  #place(backend: Backend, now: number): void {
    const slot = this.#slots.get(backend) ?? { backend, instance: undefined, whyNoCalls: null, group: undefined, magnitude: 0, index: 0 };
    const isCallable = !backend.isGone && backend.whyNoCalls === null;
    if (isCallable && slot.instance !== backend.instance) {
      slot.instance = backend.instance;
      slot.whyNoCalls = this.#exclude(backend);
    }
    const group = isCallable && slot.whyNoCalls === null ? this.#groupFor(backend, now) : undefined;
    if (group !== slot.group) slot.group?.delete(slot);
    group?.set(slot, backend.weight, backend.upSince);
    slot.group = group;
    if (backend.isGone) this.#slots.delete(backend);
    else this.#slots.set(backend, slot);
    if (backend.ejectedUntil > now) this.#nextReturnAt = Math.min(this.#nextReturnAt, backend.ejectedUntil);
    if (this.#keyed.size > 0) this.#keyed.clear();
  }

  #groupFor({ isCanary, ejectedUntil, instance }: Backend, now: number): WeightedSet<Slot> {
    const { sameZone, otherZones, ejected } = isCanary ? this.#canary : this.#usual;
    if (ejectedUntil > now) return ejected;
    return instance.zone !== undefined && instance.zone === this.#rules.zone ? sameZone : otherZones;
  }
}

/** Returns the reason for a result of `select`, or null if the instance matches. */
export function whyNotSelected(match: Match): WhyNoCalls | null {
  if (match === true) return null;
  return { cause: 'not-selected', message: match === false ? 'is not selected' : `is not selected (the predicate has failed: ${match})` };
}

interface Sized {
  readonly size: number;
}

interface List extends Sized {
  readonly backends: readonly Backend[];
}

/** A side gets no calls while the other one has a higher rank. */
const ranks = { empty: 0, ejected: 1, working: 2 } as const;

function rankOf({ sameZone, otherZones, ejected }: Side<Sized>): number {
  return sameZone.size + otherZones.size > 0 ? ranks.working : ejected.size > 0 ? ranks.ejected : ranks.empty;
}

function listsOf({ sameZone, otherZones, ejected }: Side, except?: ReadonlySet<string>): Side<List> {
  const listOf = (group: WeightedSet<Slot>): List => {
    const all = group.items().map(({ backend }) => backend);
    const backends = except === undefined ? all : all.filter(({ id }) => !except.has(id));
    return { backends, size: backends.length };
  };
  return { sameZone: listOf(sameZone), otherZones: listOf(otherZones), ejected: listOf(ejected) };
}

function backendsOf({ sameZone, otherZones, ejected }: Side<List>, prefersZone: boolean): readonly Backend[] {
  if (prefersZone && sameZone.size > 0) return sameZone.backends;
  return sameZone.size + otherZones.size > 0 ? sameZone.backends.concat(otherZones.backends) : ejected.backends;
}
