import { type Comparison, ConclaveError, type Lease, type Namespace } from '@conclave/sdk';
import { assertClient, toName } from '../core/arguments.ts';
import type { QueueKind } from './kind.ts';
import type { TurnRule } from './turn.ts';

/** Name that a caller contends for, with the client and the recipe. */
export interface Target {
  readonly client: Namespace;
  readonly kind: QueueKind;
  readonly name: string;
  /** Prefixes of the queues, without the trailing slash. The waiter has one key in each. Default: the name. */
  readonly queues?: readonly string[] | undefined;
  /** Decides when the waiter has its turn. Default: when it is the oldest. */
  readonly rule?: TurnRule | undefined;
  /** Further condition for a call that does not wait. If it fails, the call writes nothing. */
  readonly onlyIf?: Comparison | undefined;
  /** Whether the call warns of a key without a lease in its queue, and waits until it is gone. Default: it rejects. */
  readonly outwaitsStray?: boolean | undefined;
  /** Whether a body runs once the waiter has its turn. */
  readonly hasBody?: boolean | undefined;
  /** Called once the caller's key is in the queue. Returns a cleanup, which runs if the key is removed while its lease lives on. */
  readonly onEntered?: ((lease: Lease, token: bigint) => (() => void) | undefined) | undefined;
}

/**
 * Validates what a caller contends for, and converts the name to text. Rejects names such as `undefined`, which JavaScript code
 * can pass by mistake: all such callers would wait for the same lock. Accepts numbers, because they have only one text form.
 */
export function checkTarget({ client, kind, name, queues, rule, onlyIf, outwaitsStray, onEntered }: Target): Target {
  assertClient(client);
  return { client, kind, name: toName(name, kind.subject), queues, rule, onlyIf, outwaitsStray, onEntered };
}

export function timeoutError({ kind, name }: Target, timeoutMs: number): ConclaveError {
  const message = `could not get ${kind.noun} ${name} within ${timeoutMs} ms`;
  return new ConclaveError({ code: kind.timeout, message, outcome: 'not-applied', details: { name } });
}
