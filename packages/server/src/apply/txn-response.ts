import { RangeResponse, TxnResponse } from '@conclave/protocol';
import type { EncodedResponse } from '../mvcc/encoded-response.ts';

/** Tag of `TxnResponse.responses`. */
const responsesTag = 0x1a;
/** Tags of the fields of a ResponseOp. */
const operationTags = { range: 0x0a, deleteRange: 0x1a, txn: 0x22 } as const;

/** Tag of `DeleteRangeResponse.prev_kvs`. */
export const prevKvsTag = 0x1a;

export const succeededField: Uint8Array = TxnResponse.encode({ succeeded: true });
export const emptyHeaderField: Uint8Array = headerField(0);

/** Encodes the header of an operation's response, which has only the revision. It is the first field of every response. */
export function headerField(revision: number): Uint8Array {
  return RangeResponse.encode({ header: { revision } });
}

/** Begins the response to the next operation of a txn. Returns the function that ends it. */
export function beginOperation(response: EncodedResponse, kind: keyof typeof operationTags): () => void {
  return response.nest(responsesTag, operationTags[kind]);
}
