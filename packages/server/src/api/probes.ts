import type { RangeRequest } from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';

/**
 * Metadata of the SDK's periodic probes, which may wait to share a round of heartbeats with the renewals of a large fleet. As a trailer,
 * it says that the probe has waited.
 */
export const batchField = 'conclave-batch';

/**
 * Metadata with which the SDK's probes ask for the latency of log flushes, and the trailer that reports it. Reads stay fast while all disks
 * are slow, so the SDK would otherwise take slow writes for lost.
 */
export const flushField = 'conclave-flush-ms';

/** Returns whether a read has the form of the SDK's probes, which it sends to a certain member and does not repeat. */
export function isProbe({ rangeEnd, limit, keysOnly }: RangeRequest): boolean {
  return keysOnly && limit === 1 && rangeEnd.length === 0;
}

/** Returns true for a probe that checks the health of this member, and false for one that confirms a view. */
export function asksForHealth(call: CallContext): boolean {
  return call.metadata(flushField) !== undefined;
}
