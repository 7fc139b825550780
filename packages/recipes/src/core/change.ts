import { ConclaveError, type RequestOptions, withCaller } from '@conclave/sdk';
import type { KeyStore, Snapshot, Targets, Writes } from './key-store.ts';

/** Maximum attempts of a write that conflicts with writes of other processes. */
const attemptsMax = 20;

export interface Swap {
  /** For messages, such as `the flags`. */
  readonly subject: string;
  /** Keys to read. */
  readonly targets: Targets;
  /** Keys that must not be written between the read and the write. Default: `targets`. */
  readonly guarded?: Targets | undefined;
  /** Computes the keys to write. Called again after a conflict. */
  plan(now: Snapshot): Writes | Promise<Writes>;
}

/**
 * Reads keys, and writes the planned ones unless another process has written in between. Resolves with the revision.
 *
 * @throws the error of `plan`; ConclaveError `conflict`, …
 */
export async function compareAndSwap(store: KeyStore, swap: Swap, options?: RequestOptions): Promise<bigint> {
  const { subject, targets, guarded = targets } = swap;
  try {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const now = await store.read(targets, options);
      const writes = await swap.plan(now);
      const revision = writes.size === 0 ? now.revision : await store.write(writes, { targets: guarded, since: now.revision }, options);
      if (revision !== undefined) return revision;
    }
  } catch (error) {
    throw withCaller(error);
  }
  const message = `other processes kept changing ${subject}: nothing was written`;
  throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}
