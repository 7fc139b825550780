import { type Init, KV, PackedRange, type RangeRequest, type RangeResponse } from '@conclave/protocol';
import { type Procedure, procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { settledLater } from '../errors/settled-later.ts';
import { headerOf, headerRevision } from './result.ts';

/** Reads a range and returns the response of the server. For callers that combine several reads at one revision. */
export function readRange(engine: Engine, request: Init<RangeRequest>, options: RequestOptions | undefined): Promise<RangeResponse> {
  return readAs(engine, rangeProcedure, request, options);
}

/** Does the same as `readRange`, for responses that may be large. */
export function readPackedRange(engine: Engine, request: Init<RangeRequest>, options: RequestOptions | undefined): Promise<PackedRange> {
  return readAs(engine, packedProcedure, request, options);
}

type RangeProcedure<Response> = Procedure<Init<RangeRequest>, Response, undefined, Response>;

function readAs<Response>(
  engine: Engine,
  procedure: RangeProcedure<Response>,
  request: Init<RangeRequest>,
  options: RequestOptions | undefined,
): Promise<Response> {
  return settledLater((resolve, reject) => {
    engine.start(procedure, request, undefined, options, resolve, reject);
  });
}

const { path, input, output } = KV.methods.range;
const common = { path, input, isRepeatable: true, header: headerOf } as const;
const rangeProcedure: RangeProcedure<RangeResponse> = { ...common, output, result: (response) => response };
const packedProcedure: RangeProcedure<PackedRange> = { ...common, output: PackedRange, result: (response) => response };

/** Reads the current revision of the store. */
export const readRevision: Procedure<Init<RangeRequest>, RangeResponse, undefined, number> = procedure(KV.methods.range, {
  isRepeatable: true,
  header: headerOf,
  result: headerRevision,
});
