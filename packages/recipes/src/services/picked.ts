import type { JsonValue } from '@conclave/sdk';
import { handedOut } from '@conclave/sdk/internal';
import type { Instance, InstanceState } from './instance.ts';

/**
 * Instance that was picked for a call.
 *
 * @example
 * ```ts
 * const cart = await discover(undefined, 'cart', { fixed: [{ address: '10.0.0.7:8080' }] });
 * const picked = cart.pick();
 * picked.done(new Error(`${picked.address} did not answer`));
 * ```
 */
export interface Picked extends Instance {
  /**
   * Reports the end of the call, with its error if it failed. The balancer needs this to know how busy the instance is and
   * whether it works.
   */
  done(error?: unknown): void;
}

/** Instance that is being called, with the signal of the caller. */
export interface Called extends Instance {
  readonly signal: AbortSignal;
}

/** Copy of an instance for one call. A class, because spreading an object takes twenty times as long. */
class Chosen implements Instance {
  readonly id: string;
  readonly address: string;
  readonly state: InstanceState;
  readonly weight: number;
  readonly zone: string | undefined;
  readonly tags: readonly string[];
  readonly version: string | undefined;
  readonly metadata: JsonValue | undefined;
  readonly isStale: boolean;

  constructor({ id, address, state, weight, zone, tags, version, metadata, isStale }: Instance) {
    this.id = id;
    this.address = address;
    this.state = state;
    this.weight = weight;
    this.zone = zone;
    this.tags = tags;
    this.version = version;
    this.metadata = metadata;
    this.isStale = isStale;
  }
}

export class PickedInstance extends Chosen implements Picked {
  #recordOutcome: ((error: unknown) => void) | undefined;

  constructor(instance: Instance, recordOutcome: (error: unknown) => void) {
    super(instance);
    this.#recordOutcome = recordOutcome;
  }

  done(error?: unknown): void {
    this.#recordOutcome?.(error);
    this.#recordOutcome = undefined;
  }
}

export class CalledInstance extends Chosen implements Called {
  readonly signal: AbortSignal;

  constructor(instance: Instance, signal: AbortSignal) {
    super(instance);
    this.signal = signal;
  }
}

handedOut(CalledInstance.prototype);
