/** Lets a trial of settings see the instances that the same client has registered. */

import type { Namespace } from '@conclave/sdk';
import { sharedByCopies } from '@conclave/sdk/internal';

export interface OwnInstance {
  status(): { readonly state: string; readonly health: { readonly reason: string | null } | null };
  /** Runs the health check. Resolves with the reason of its failure, or with null. */
  checkNow(signal: AbortSignal): Promise<string | null>;
}

/** Time for which an instance may be down, or fail its health check, in a trial. The runner waits longer for an answer. */
export const recoveryMs = 10_000;

const byClient = sharedByCopies('own-instances', new WeakMap<Namespace, Set<OwnInstance>>());

export function ownInstances(client: Namespace): Set<OwnInstance> {
  return byClient.getOrInsert(client, new Set());
}

/** @param reason - failure of the health check, if there is one */
export function whyDown(reason: string | null | undefined): string {
  return reason ? `the health check fails: ${reason}` : 'it has set its instance to down';
}
