import type { CallEnd } from '@conclave/wire';
import { describeEndpoints, type EndpointStatus } from '../connection/balancer.ts';
import { ConclaveError } from '../errors/conclave-error.ts';

/** The error of a call that a middleware held back until the deadline. */
export function heldBack(): ConclaveError<'deadline-exceeded'> {
  return new ConclaveError({
    code: 'deadline-exceeded',
    message: 'a middleware held the call back until its deadline',
    outcome: 'not-applied',
  });
}

export function behindWatch(): ConclaveError<'deadline-exceeded'> {
  const message =
    'the write was not sent, because the store did not start a new watch of its keys in time: check that the store has a leader';
  return new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied' });
}

/** @param failure - how the last attempt ended, if there was one */
export function unreachable(status: readonly EndpointStatus[], failure: CallEnd | undefined): ConclaveError<'unavailable'> {
  const last = failure === undefined || failure.message === '' ? '' : `; last failure: ${failure.message}`;
  return new ConclaveError({
    code: 'unavailable',
    message: `no endpoint could be reached in time (${describeEndpoints(status)})${last}`,
    // Earlier attempts provably reached no server, or the call has no effect.
    outcome: 'not-applied',
    details: { endpoints: status },
  });
}
