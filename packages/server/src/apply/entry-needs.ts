import { KV, Lease, type MethodDescriptor, type TxnRequest } from '@conclave/protocol';
import { anyUser, type Need, type Rule, rootOnly, ruleOf } from '../auth/rules.ts';
import type { LoggedRequest, RequestKind } from './entry.ts';

const txnRule = ruleOf<TxnRequest>(KV.methods.txn);

/** Further kinds that users other than root may propose. */
const entryRules: { readonly [Kind in RequestKind]?: Rule<Uint8Array> } = {
  put: ruleOfEncoded(KV.methods.put),
  deleteRange: ruleOfEncoded(KV.methods.deleteRange),
  leaseGrant: ruleOfEncoded(Lease.methods.leaseGrant),
  leaseRevoke: ruleOfEncoded(Lease.methods.leaseRevoke),
  authLogin: anyUser,
};

/**
 * Returns the needs of an entry. The server's own entries have none. Only they have the auth revision 0 and no user: the entry of
 * a client without credentials has the revision at which it was received, which is at least 1.
 *
 * @param txn - the decoded body of a txn
 */
export function entryNeeds({ kind, user, authRevision, body }: LoggedRequest, txn: TxnRequest | undefined): readonly Need[] {
  if (user === '' && authRevision === 0) return [];
  return txn ? txnRule(txn) : (entryRules[kind] ?? rootOnly)(body);
}

function ruleOfEncoded<I, O>(method: MethodDescriptor<I, O>): Rule<Uint8Array> {
  const rule = ruleOf<I>(method);
  return (body) => rule(method.input.decode(body));
}
