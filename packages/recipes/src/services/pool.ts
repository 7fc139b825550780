import type { Namespace } from '@conclave/sdk';
import type { Instance } from './instance.ts';
import { byKey } from './key-hash.ts';
import type { InstanceRecord, WhyNoCalls } from './records.ts';
import type { CanaryShare, Match, Split } from './selection.ts';
import { type Spoke, Wheel } from './wheel.ts';

/** How calls are spread over the instances. Both ways respect weights. */
export type Balance = 'round-robin' | 'least-in-flight';

/** Instance with the state of its calls. Another address or lease makes another member. */
export interface Member {
  readonly id: string;
  readonly run: bigint | undefined;
  /** Hash of the id, used to choose an instance by key. */
  readonly hash: number;
  instance: Instance;
  record: InstanceRecord;
  weight: number;
  /** Reason why the instance gets no calls from any pool. */
  whyNoCalls: WhyNoCalls | null;
  isCanary: boolean;
  /** Set when the instance has left, or another member has replaced this one. */
  isGone: boolean;
  /** Time since which it receives calls. */
  upSince: number;
  inFlight: number;
  /** Number of consecutive failures. */
  failures: number;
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

/** Member within one pool. */
interface Slot extends Spoke {
  readonly member: Member;
  /** Version of the instance that `whyNoCalls` belongs to. */
  instance: Instance | undefined;
  whyNoCalls: WhyNoCalls | null;
  wheel: Wheel<Slot> | undefined;
}

/** Canaries of a pool, or its other members. */
interface Side<Group = Wheel<Slot>> {
  /** Working members in the caller's zone. */
  readonly near: Group;
  readonly far: Group;
  readonly ejected: Group;
}

/** Members that some calls choose from, such as those with one selector. */
export class Pool {
  readonly #rules: PoolRules;
  readonly #exclude: (member: Member) => WhyNoCalls | null;
  readonly #slots = new Map<Member, Slot>();
  readonly #split: Split | undefined;
  readonly #usual: Side;
  readonly #canary: Side;
  /** Members of each side for calls with a key, until the next change. */
  readonly #keyed = new Map<Side, readonly Member[]>();
  #log: readonly Member[] = [];
  /** Number of entries of the log that were applied. */
  #applied = 0;
  /** Time at which the next ejection ends. */
  #until = Number.POSITIVE_INFINITY;

  /** @param exclude - asked once for each version of an instance */
  constructor(rules: PoolRules, exclude: (member: Member) => WhyNoCalls | null) {
    this.#rules = rules;
    this.#exclude = exclude;
    this.#split = rules.canary?.split();
    const random = (): number => rules.runtime.random();
    const wheel = (): Wheel<Slot> => new Wheel(random, rules.slowStartMs);
    this.#usual = { near: wheel(), far: wheel(), ejected: wheel() };
    this.#canary = { near: wheel(), far: wheel(), ejected: wheel() };
  }

  /** @param log - members that have come, changed or gone. It only grows, until a new one begins with all members */
  update(log: readonly Member[], now: number): void {
    if (log !== this.#log) {
      [this.#log, this.#applied] = [log, 0];
      for (const member of this.#slots.keys()) if (member.isGone) this.#place(member, now);
    }
    while (this.#applied < log.length) this.#place(log[this.#applied++] as Member, now);
    if (now < this.#until) return;
    this.#until = Number.POSITIVE_INFINITY;
    for (const { member } of [...this.#usual.ejected.items(), ...this.#canary.ejected.items()]) {
      if (member.ejectedUntil <= now) this.#place(member, now);
      else this.#until = Math.min(this.#until, member.ejectedUntil);
    }
  }

  pick(key: string | undefined, now: number): Member | undefined {
    const side = this.#sideOf(this.#usual, this.#canary, key);
    if (key !== undefined) {
      const members = this.#keyed.get(side) ?? membersOf(listsOf(side), this.#rules.keysWithinZone);
      this.#keyed.set(side, members);
      return byKey(members, `${key}`);
    }
    // A failing instance is better than none.
    const wheel = side.near.size > 0 ? side.near : side.far.size > 0 ? side.far : side.ejected;
    if (this.#rules.balance === 'round-robin') return wheel.next(now)?.member;
    // Takes the less busy of two random members. Comparing all members would send every caller to the same one.
    const one = wheel.draw(now);
    const other = one !== undefined && one.member.inFlight > 0 ? wheel.draw(now, one) : undefined;
    if (one === undefined || other === undefined) return one?.member;
    return other.member.inFlight / wheel.weightOf(other, now) < one.member.inFlight / wheel.weightOf(one, now) ? other.member : one.member;
  }

  /** Chooses for a call that some instances have not received. Without a key it chooses at random, which leaves the turns as they are. */
  pickAgain(key: string | undefined, tried: ReadonlySet<string>): Member | undefined {
    const side = this.#sideOf(listsOf(this.#usual, tried), listsOf(this.#canary, tried), key);
    const { keysWithinZone, runtime } = this.#rules;
    return byKey(membersOf(side, key === undefined || keysWithinZone), `${key === undefined ? runtime.random() : key}`);
  }

  /** Returns whether a member gets calls, unless it is ejected or in another zone. */
  has(member: Member): boolean {
    return this.#slots.get(member)?.wheel !== undefined;
  }

  whyNoCalls(member: Member, now: number): WhyNoCalls | null {
    const slot = this.#slots.get(member);
    if (slot?.wheel === undefined) return member.whyNoCalls ?? slot?.whyNoCalls ?? null;
    const [own, other] = member.isCanary ? [this.#canary, this.#usual] : [this.#usual, this.#canary];
    if (slot.wheel === own.ejected && Math.max(rankOf(own), rankOf(other)) === ranks.working) {
      const seconds = Math.ceil((member.ejectedUntil - now) / 1_000);
      return { cause: 'ejected', message: `is ejected for another ${seconds} s, because calls have failed` };
    }
    if (rankOf(own) === rankOf(other) && this.#rules.canary?.value === (member.isCanary ? 0 : 1))
      return { cause: 'canary', message: member.isCanary ? 'is a canary, and their share is 0' : 'is not a canary, and their share is 1' };
    if (slot.wheel !== own.far || own.near.size === 0) return null;
    return { cause: 'other-zone', message: `is not in the caller's zone ${this.#rules.zone}` };
  }

  #sideOf<One extends Side<Sized>>(usual: One, canary: One, key: string | undefined): One {
    if (this.#split === undefined) return usual;
    const lead = rankOf(canary) - rankOf(usual);
    return lead > 0 || (lead === 0 && this.#split(key)) ? canary : usual;
  }

  /** Moves a member into the wheel that it belongs to now, if any. */
  #place(member: Member, now: number): void {
    const slot = this.#slots.get(member) ?? { member, instance: undefined, whyNoCalls: null, wheel: undefined, magnitude: 0, index: 0 };
    const isCallable = !member.isGone && member.whyNoCalls === null;
    if (isCallable && slot.instance !== member.instance) [slot.instance, slot.whyNoCalls] = [member.instance, this.#exclude(member)];
    const wheel = isCallable && slot.whyNoCalls === null ? this.#wheelFor(member, now) : undefined;
    if (wheel !== slot.wheel) slot.wheel?.delete(slot);
    wheel?.set(slot, member.weight, member.upSince);
    slot.wheel = wheel;
    if (member.isGone) this.#slots.delete(member);
    else this.#slots.set(member, slot);
    if (member.ejectedUntil > now) this.#until = Math.min(this.#until, member.ejectedUntil);
    if (this.#keyed.size > 0) this.#keyed.clear();
  }

  #wheelFor({ isCanary, ejectedUntil, instance }: Member, now: number): Wheel<Slot> {
    const { near, far, ejected } = isCanary ? this.#canary : this.#usual;
    if (ejectedUntil > now) return ejected;
    return instance.zone !== undefined && instance.zone === this.#rules.zone ? near : far;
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
  readonly members: readonly Member[];
}

/** A side gets no calls while the other one has a higher rank. */
const ranks = { empty: 0, ejected: 1, working: 2 } as const;

function rankOf({ near, far, ejected }: Side<Sized>): number {
  return near.size + far.size > 0 ? ranks.working : ejected.size > 0 ? ranks.ejected : ranks.empty;
}

function listsOf({ near, far, ejected }: Side, except?: ReadonlySet<string>): Side<List> {
  const listOf = (wheel: Wheel<Slot>): List => {
    const all = wheel.items().map(({ member }) => member);
    const members = except === undefined ? all : all.filter(({ id }) => !except.has(id));
    return { members, size: members.length };
  };
  return { near: listOf(near), far: listOf(far), ejected: listOf(ejected) };
}

function membersOf({ near, far, ejected }: Side<List>, prefersZone: boolean): readonly Member[] {
  if (prefersZone && near.size > 0) return near.members;
  return near.size + far.size > 0 ? near.members.concat(far.members) : ejected.members;
}
