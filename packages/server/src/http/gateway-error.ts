import { STATUS_CODES } from 'node:http';
import { StatusCode } from '@conclave/protocol';
import type { CallStatus } from './gateway-call.ts';

/** HTTP status by gRPC status, as `google.rpc.Code` defines it. All others are 500. */
const httpStatus: Readonly<Record<number, number>> = {
  [StatusCode.CANCELLED]: 499,
  [StatusCode.INVALID_ARGUMENT]: 400,
  [StatusCode.DEADLINE_EXCEEDED]: 504,
  [StatusCode.NOT_FOUND]: 404,
  [StatusCode.ALREADY_EXISTS]: 409,
  [StatusCode.PERMISSION_DENIED]: 403,
  [StatusCode.RESOURCE_EXHAUSTED]: 429,
  [StatusCode.FAILED_PRECONDITION]: 400,
  [StatusCode.ABORTED]: 409,
  [StatusCode.OUT_OF_RANGE]: 400,
  [StatusCode.UNIMPLEMENTED]: 501,
  [StatusCode.UNAVAILABLE]: 503,
  [StatusCode.UNAUTHENTICATED]: 401,
};

/** Returns the HTTP status and the JSON body of an error. The body has the fields of etcd 3.7, and those that clients of 3.4 read. */
export function gatewayError({ code, message }: CallStatus, isStream: boolean): { readonly status: number; readonly body: object } {
  const status = httpStatus[code] ?? 500;
  if (!isStream) return { status, body: { code, message, error: message } };
  return { status, body: { error: { code, message, grpc_code: code, http_code: status, http_status: STATUS_CODES[status] ?? '' } } };
}
