import type { BaseNamespace } from '../base-namespace.ts';
import type { RequestOptions } from '../call/procedure.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { type Comparison, key } from '../kv/comparison.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import { get, put } from '../kv/operation.ts';
import { ownBytes } from '../kv/text.ts';

/**
 * The key that records the owner of a session. It exists as long as the lease.
 *
 * The key is `conclave/session/<lease id in hex>` in the namespace of the session, attached to its lease. The value is
 * `held/<owner>`, or `offered/<claim>` between the two steps of a hand-over. Owners and claims are random ids, so that of two
 * concurrent changes only one succeeds.
 */
export class SessionMark {
  readonly key: string;
  readonly #namespace: BaseNamespace;
  readonly #prefix: KeyPrefix;
  readonly #lease: bigint;

  /** @param prefix - the prefix of the namespace */
  constructor(namespace: BaseNamespace, prefix: KeyPrefix, lease: bigint) {
    this.#namespace = namespace;
    this.#prefix = prefix;
    this.#lease = lease;
    this.key = `conclave/session/${lease.toString(16)}`;
  }

  /** Returns a condition that holds while `owner` owns the session. It is valid in all namespaces, as locks may be in another. */
  guard(owner: string): Comparison {
    return { ...key(ownBytes(this.#prefix.key(this.key))).value.equals(heldBy(owner)), isAbsolute: true };
  }

  /** Offers the session to the holder of `claim`: the first step of a hand-over. Idempotent. */
  async offer(owner: string, claim: string, options: RequestOptions): Promise<void> {
    await this.#change([heldBy(owner)], offeredFor(claim), options);
  }

  /** Claims an offered session: the second step. Idempotent. */
  async claim(claim: string, owner: string, options: RequestOptions): Promise<void> {
    await this.#change([offeredFor(claim)], heldBy(owner), options);
  }

  /** Revokes an offer, also one that never reached the server. Idempotent. */
  async takeBack(former: string, claim: string, owner: string, options: RequestOptions): Promise<void> {
    await this.#change([offeredFor(claim), heldBy(former)], heldBy(owner), options);
  }

  /**
   * Replaces one of the values `from` by `to`. Succeeds too if `to` is there already, from an attempt whose response was lost.
   */
  async #change(from: readonly string[], to: string, options: RequestOptions): Promise<void> {
    let expected = from[0] ?? '';
    for (;;) {
      const result = await this.#namespace
        .txn()
        .if(key(this.key).value.equals(expected))
        .then(put(this.key, to, { lease: this.#lease }))
        .else(get(this.key))
        .commit(options);
      if (result.succeeded) return;
      const [kv] = result;
      if (kv?.value === to) return;
      if (kv === undefined) throw expired(this.#lease);
      if (!from.includes(kv.value)) throw claimed(this.#lease);
      expected = kv.value;
    }
  }
}

export function heldBy(owner: string): string {
  return `held/${owner}`;
}

function offeredFor(claim: string): string {
  return `offered/${claim}`;
}

export function expired(lease: bigint): ConclaveError {
  const message = `session ${lease.toString(16)} does not exist in this namespace: its lease has expired, or it was created elsewhere`;
  return new ConclaveError({ code: 'session-expired', message, outcome: 'not-applied' });
}

function claimed(lease: bigint): ConclaveError {
  return new ConclaveError({
    code: 'session-claimed',
    message: `session ${lease.toString(16)} was claimed by another process`,
    outcome: 'not-applied',
  });
}
