import type { Random } from '@conclave/testing';
import type { Tables } from '../../../packages/server/src/mvcc/deferred-rows.ts';
import { restorationUnderWay } from '../../../packages/server/src/storage/snapshot/restore.ts';
import { checkIndex, type IndexStage, stagesOf } from '../../../packages/server/test/index-check.ts';
import { randomOf } from '../plan.ts';
import type { World } from '../world/world.ts';

/** Probability of a crash after a commit that leaves this work unfinished. Deferred rows need no aim: most crashes meet them. */
const crashChances: Partial<Record<IndexStage, number>> = { 'half a batch': 0.1, 'conversion to 2': 0.3 };
/** Aimed crashes of one member for each kind of work. More would leave the other faults no running cluster. */
const crashesMax = 2;

/** Watches the index of keys in a member's stored state: checks it, counts what crashes leave unfinished, and aims crashes at that. */
export class IndexWatch {
  readonly #name: string;
  readonly #world: World;
  readonly #random: Random;
  readonly #crashes = new Map<IndexStage, number>();
  #isInstalling = false;

  constructor(name: string, world: World) {
    this.#name = name;
    this.#world = world;
    this.#random = randomOf(world.plan.seed, `index ${name}`);
  }

  /** Called after each commit. Returns true if the member should crash now. */
  committed(state: Tables): boolean {
    const { plan, isFaulty } = this.#world;
    const wasInstalling = this.#isInstalling;
    this.#isInstalling = restorationUnderWay(state) !== undefined;
    if (wasInstalling && !this.#isInstalling) this.check(state, 'snapshot');
    if (!plan.aimsCrashes || !isFaulty) return false;
    const stage = stagesOf(state).find((one) => (this.#crashes.get(one) ?? 0) < crashesMax && this.#random.chance(crashChances[one] ?? 0));
    if (stage === undefined) return false;
    this.#crashes.set(stage, (this.#crashes.get(stage) ?? 0) + 1);
    return true;
  }

  check(state: Tables, after: 'crash' | 'snapshot' | 'stop'): void {
    const { crossings, findings } = this.#world;
    try {
      if (after !== 'stop') for (const stage of stagesOf(state)) crossings.add(`${after} with ${stage}`);
      checkIndex(state);
    } catch (error) {
      findings.add('index-of-keys', `${this.#name}, after a ${after}: ${String(error)}`);
    }
  }
}
