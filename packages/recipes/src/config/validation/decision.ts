import type { Layers, Stored } from '../storage/layout.ts';

/** Stored settings that a process has. Those of its cache, and the empty ones of a lazy start, have no revision. */
export interface Held {
  readonly revision: bigint | undefined;
  readonly stored: Stored;
}

/** Everything that decides which stored settings a process uses. */
export interface Situation {
  /** Content of the store, as far as the process has seen it. */
  readonly store: Layers;
  /** Last good copy of its program, if there is one. */
  readonly copy: Layers | undefined;
  /** Settings that it uses now; undefined before the first ones. */
  readonly own: Held | undefined;
}

/**
 * Returns the newest of the store, the copy and the process's own settings that the schema accepts. Returns none that are older than
 * its own.
 */
export async function decide({ store, copy, own }: Situation, accepts: (stored: Stored) => Promise<boolean>): Promise<Held | undefined> {
  // After a restore, the store may have a lower revision than the process has seen.
  const held = own?.revision !== undefined && own.revision > store.revision ? { ...own, revision: store.revision } : own;
  // A copy from beyond the view waits for it. Otherwise the changes in between would take the process back.
  const isCopyDue = copy !== undefined && copy.revision <= store.revision && copy.revision >= (held?.revision ?? 0n);
  for (const candidate of [store, isCopyDue ? copy : undefined, held])
    if (candidate !== undefined && (await accepts(candidate.stored))) return candidate;
  return undefined;
}
