import type { Namespace } from '@conclave/sdk';
import type { Instance } from './instance.ts';
import type { CallOutcome } from './outcome.ts';
import type { Listed } from './roster.ts';

/** Number of consecutive failures that eject an instance. If the instance was ejected before, a single failure is enough. */
export const failuresMax = 3;
/** Duration of the first ejection, in milliseconds. Longer than a crashed instance stays registered. */
export const ejectMs = 30_000;
const ejectMsMax = 300_000;
/** Share of its weight with which a new instance starts. */
const slowStartMin = 0.1;

/** How calls are spread over the instances. Both ways respect weights. */
export type Balance = 'round-robin' | 'least-in-flight';

export interface BalancerInit {
  readonly runtime: Namespace['runtime'];
  readonly balance: Balance;
  readonly zone: string | undefined;
  readonly keysWithinZone: boolean;
  readonly slowStartMs: number;
}

/** Instance with the state of its calls. */
export interface Member {
  readonly run: bigint | undefined;
  /** Hash of the id, used to choose an instance by key. */
  readonly hash: number;
  instance: Instance;
  weight: number;
  /** Time since which it receives calls. */
  upSince: number;
  inFlight: number;
  /** Number of consecutive failures. */
  failures: number;
  ejections: number;
  ejectedUntil: number;
  /** Balance in the round-robin. */
  credit: number;
}

/** Members that can receive a call, and the time until which this is valid. */
interface Choice {
  readonly members: readonly Member[];
  /** Members for calls with a key. */
  readonly keyed: readonly Member[];
  readonly until: number;
}

/** Chooses the instance for a call, from the entries in the store and the results of earlier calls in this process. */
export class Balancer {
  readonly #init: BalancerInit;
  readonly #slowStartMs: number;
  #members = new Map<string, Member>();
  #choice: Choice | undefined;

  constructor(init: BalancerInit) {
    this.#init = init;
    this.#slowStartMs = init.slowStartMs;
  }

  /** Takes over a new list. Treats the members of the first list as long established. */
  follow(listed: readonly Listed[]): void {
    const { runtime } = this.#init;
    const isFirst = this.#members.size === 0;
    const now = runtime.monotonic();
    const members = new Map<string, Member>();
    for (const { instance, run } of listed) {
      const before = this.#members.get(instance.id);
      // An instance that was restarted or has moved starts with a clean record.
      const isSame = before !== undefined && before.instance.address === instance.address && before.run === run;
      const member = isSame ? before : newMember(instance, run, runtime.random());
      // The last good state does not contain runs.
      if (isFirst || (before !== undefined && before.run === undefined)) member.upSince = Number.NEGATIVE_INFINITY;
      else if (!isSame || before.instance.state !== 'up') member.upSince = now;
      member.instance = instance;
      member.weight = instance.weight;
      members.set(instance.id, member);
    }
    this.#members = members;
    this.#choice = undefined;
  }

  /** Returns undefined if there is no instance to call outside of `tried`. */
  pick(key: string | undefined, tried?: ReadonlySet<string>): Member | undefined {
    const now = this.#init.runtime.monotonic();
    let choice = this.#choice;
    if (choice === undefined || choice.until <= now || tried !== undefined) {
      choice = this.#choose(now, tried);
      this.#choice = tried === undefined ? choice : undefined;
    }
    const members = key === undefined ? choice.members : choice.keyed;
    if (members.length <= 1) return members[0];
    if (key !== undefined) return byKey(members, hashOf(`${key}`));
    return this.#init.balance === 'least-in-flight' ? this.#leastInFlight(members, now) : this.#next(members, now);
  }

  /** Records the end of a call. If it ejects the instance, returns the duration in milliseconds. */
  settle(member: Member, outcome: CallOutcome): number | undefined {
    member.inFlight--;
    if (outcome === 'unknown') return undefined;
    if (outcome === 'well') {
      member.failures = 0;
      member.ejections = 0;
      return undefined;
    }
    member.failures++;
    const now = this.#init.runtime.monotonic();
    if (member.ejectedUntil > now || member.failures < (member.ejections > 0 ? 1 : failuresMax) || !this.#mayEject(now)) return undefined;
    const ms = Math.min(ejectMs * 2 ** member.ejections, ejectMsMax);
    member.ejections++;
    member.ejectedUntil = now + ms;
    this.#choice = undefined;
    return ms;
  }

  /** Ejects at most half of the instances, and never the last one: a problem that affects all of them is not their fault. */
  #mayEject(now: number): boolean {
    const fit = [...this.#members.values()].filter(isFit);
    const ejected = fit.filter(({ ejectedUntil }) => ejectedUntil > now).length;
    return ejected < Math.min(Math.ceil(fit.length / 2), fit.length - 1);
  }

  #choose(now: number, tried: ReadonlySet<string> | undefined): Choice {
    const fit = [...this.#members.values()].filter((member) => isFit(member) && tried?.has(member.instance.id) !== true);
    const well = fit.filter(({ ejectedUntil }) => ejectedUntil <= now);
    const { zone, keysWithinZone } = this.#init;
    const near = zone === undefined ? [] : well.filter(({ instance }) => instance.zone === zone);
    // A failing instance is better than none.
    const anywhere = well.length > 0 ? well : fit;
    const members = near.length > 0 ? near : anywhere;
    const ends = fit.map(({ ejectedUntil }) => ejectedUntil).filter((until) => until > now);
    return { members, keyed: keysWithinZone ? members : anywhere, until: Math.min(...ends) };
  }

  /**
   * Smooth weighted round-robin: each member gains its weight, and the member with the highest balance is chosen and pays the
   * total.
   */
  #next(members: readonly Member[], now: number): Member | undefined {
    let best: Member | undefined;
    let total = 0;
    for (const member of members) {
      const weight = this.#weightOf(member, now);
      member.credit += weight;
      total += weight;
      if (best === undefined || member.credit > best.credit) best = member;
    }
    if (best !== undefined) best.credit -= total;
    return best;
  }

  /** Chooses the less busy of two random members. Comparing all members would send every caller to the same one. */
  #leastInFlight(members: readonly Member[], now: number): Member | undefined {
    const one = this.#random(members, now, undefined);
    const other = this.#random(members, now, one);
    if (one === undefined || other === undefined) return one;
    return other.inFlight / this.#weightOf(other, now) < one.inFlight / this.#weightOf(one, now) ? other : one;
  }

  #random(members: readonly Member[], now: number, except: Member | undefined): Member | undefined {
    let total = 0;
    for (const member of members) if (member !== except) total += this.#weightOf(member, now);
    let left = this.#init.runtime.random() * total;
    let last: Member | undefined;
    for (const member of members) {
      if (member === except) continue;
      last = member;
      left -= this.#weightOf(member, now);
      if (left < 0) break;
    }
    return last;
  }

  #weightOf({ weight, upSince }: Member, now: number): number {
    const age = now - upSince;
    return age >= this.#slowStartMs ? weight : weight * Math.max(slowStartMin, age / this.#slowStartMs);
  }
}

/**
 * Chooses an instance by key with weighted rendezvous hashing. Every process sends the same key to the same instance, and when an
 * instance comes or goes, only its own keys move.
 */
function byKey(members: readonly Member[], key: number): Member | undefined {
  let best: Member | undefined;
  let highest = Number.NEGATIVE_INFINITY;
  for (const member of members) {
    const uniform = (mixed(key ^ member.hash) + 0.5) / 2 ** 32;
    const score = -member.weight / Math.log(uniform);
    if (score > highest) {
      highest = score;
      best = member;
    }
  }
  return best;
}

/** FNV-1a over UTF-16. Must never change, because other processes choose instances with it, too. */
function hashOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return mixed(hash);
}

/** Makes each bit depend on all others, like the final step of MurmurHash3. */
function mixed(hash: number): number {
  let bits = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35);
  return (bits ^ (bits >>> 16)) >>> 0;
}

function isFit({ instance, weight }: Member): boolean {
  return instance.state === 'up' && weight > 0;
}

/** @param chance random number, so that callers do not all begin with the same instance */
function newMember(instance: Instance, run: bigint | undefined, chance: number): Member {
  const { id, weight } = instance;
  return {
    run,
    hash: hashOf(id),
    instance,
    weight,
    upSince: Number.NEGATIVE_INFINITY,
    inFlight: 0,
    failures: 0,
    ejections: 0,
    ejectedUntil: Number.NEGATIVE_INFINITY,
    credit: chance * weight,
  };
}
