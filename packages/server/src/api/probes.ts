import type { RangeRequest } from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';

/**
 * Metadata of the SDK's periodic probes, which may wait to share a round of heartbeats with the renewals of a large fleet. As a trailer,
 * it says that the probe has waited.
 */
export const batchField = 'conclave-batch';

/** Metadata and trailer of the SDK's probes. Reads stay quick while all disks are slow, so the SDK would take slow writes for lost. */
export const flushField = 'conclave-flush-ms';

/** Returns whether a read has the form of the SDK's probes, which it sends to a certain member and does not repeat. */
export function isProbe({ rangeEnd, limit, keysOnly }: RangeRequest): boolean {
  return keysOnly && limit === 1 && rangeEnd.length === 0;
}

/** Tells the probe that decides whether a member is used from the probe that confirms a view. */
export function asksForHealth({ key }: RangeRequest, call: CallContext): boolean {
  if (call.metadata(flushField) !== undefined) return true;
  // Up to 0.4.0, only the key tells.
  return key.length === 1 && key[0] === 0 && call.metadata(batchField) === undefined;
}
