import { RangeRequest, type RequestOp, ResponseHeader, type TxnRequest } from '@conclave/protocol';
import type { EncodedResponse } from '../mvcc/encoded-response.ts';
import type { Mvcc, Pin } from '../mvcc/mvcc.ts';
import type { Slicer } from '../mvcc/slicer.ts';
import { refusal } from '../refusal.ts';
import { RangeCondition } from './compare.ts';
import { beginOperation, headerField, succeededField } from './txn-response.ts';

/**
 * Evaluates a read-only txn (`isReadOnlyTxn`) at the current revision, without the log. Pauses for other work as `slicer`
 * decides.
 *
 * Rejects with StatusError `compacted` or `future-revision`.
 */
export async function readTxn(
  mvcc: Mvcc,
  request: TxnRequest,
  { slicer, sink }: { readonly slicer: Slicer; readonly sink: EncodedResponse },
): Promise<EncodedResponse> {
  const pin = mvcc.pin(0);
  try {
    const succeeded = await allHold(mvcc, request, pin, slicer);
    const branch = succeeded ? request.success : request.failure;
    if (succeeded) sink.add(succeededField);
    for (const range of branch.map(onlyRange)) checkRevision(mvcc, range, pin.revision);
    for (const range of branch.map(onlyRange)) {
      const end = beginOperation(sink, 'range');
      sink.add(headerField(pin.revision));
      sink.endRange(await mvcc.range(range, slicer, range.revision > 0 ? { sink } : { pin, sink }));
      end();
      if (sink.isDropped) break;
    }
    sink.header = ResponseHeader.create({ revision: pin.revision });
    return sink;
  } finally {
    pin.release();
  }
}

/**
 * Checks the revision of a read in a txn. Only 0 means the latest there: a negative one counts as compacted.
 *
 * @throws StatusError `compacted`, `future-revision`
 */
export function checkRevision(mvcc: Mvcc, request: RangeRequest, current: number): void {
  if (request.revision === 0) return;
  if (request.revision > current) throw refusal('future-revision');
  if (request.revision < mvcc.compactRevision) throw refusal('compacted');
}

async function allHold(mvcc: Mvcc, request: TxnRequest, pin: Pin, slicer: Slicer): Promise<boolean> {
  for (const compare of request.compare) {
    const sink = new RangeCondition(compare);
    const result = await mvcc.range(RangeRequest.create({ key: compare.key, rangeEnd: compare.rangeEnd }), slicer, { pin, sink });
    if (!sink.holdsAfter(result)) return false;
  }
  return true;
}

function onlyRange({ requestRange }: RequestOp): RangeRequest {
  if (requestRange === undefined) throw new Error('a read-only txn has another operation');
  return requestRange;
}
