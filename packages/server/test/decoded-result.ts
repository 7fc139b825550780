import { DeleteRangeResponse, TxnResponse } from '@conclave/protocol';
import type { Applied } from '../src/apply/apply.ts';
import type { EncodedResponse } from '../src/mvcc/encoded-response.ts';

/** Result of an entry whose response is a message. */
export type Decoded =
  | Exclude<Applied, { readonly kind: 'txn' | 'deleteRange' }>
  | { readonly kind: 'txn'; readonly response: TxnResponse }
  | { readonly kind: 'deleteRange'; readonly response: DeleteRangeResponse };

export function decoded(applied: Applied): Decoded {
  if (applied.kind === 'txn') return { kind: 'txn', response: TxnResponse.decode(joined(applied.response)) };
  if (applied.kind === 'deleteRange') return { kind: 'deleteRange', response: DeleteRangeResponse.decode(joined(applied.response)) };
  return applied;
}

export function joined(response: EncodedResponse): Uint8Array {
  return new Uint8Array(Buffer.concat(response.finish().parts));
}
