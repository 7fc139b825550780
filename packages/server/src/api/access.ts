import { KeyRange, type MethodDescriptor, type WireErrorKey } from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';
import type { Applied, Applier } from '../apply/apply.ts';
import type { AuthTable, Identity } from '../auth/auth-table.ts';
import type { Permissions } from '../auth/permissions.ts';
import { type Need, ruleOf } from '../auth/rules.ts';
import type { Tokens } from '../login/tokens.ts';
import { badDisk, refusal } from '../refusal.ts';
import type { Replica } from '../replica/replica.ts';

/** The caller of a request, as its log entry records it. */
export interface Caller extends Identity {
  /** Instant on `runtime.monotonic()` after which the caller no longer waits; `Infinity`: none. */
  readonly deadline: number;
}

type Barriers = Pick<Replica<Applied>, 'expectsLeader' | 'readBarrier' | 'standsAside'>;

/** Identifies the callers of this member, and checks their requests against the rules. */
export class Access {
  readonly tokens: Tokens;
  readonly #table: AuthTable;
  readonly #permissions: Permissions;
  readonly #replica: Barriers;

  constructor({ auth, permissions }: Pick<Applier, 'auth' | 'permissions'>, tokens: Tokens, replica: Barriers) {
    this.tokens = tokens;
    this.#table = auth;
    this.#permissions = permissions;
    this.#replica = replica;
  }

  /** Returns the caller of a request that this member can permit at once. Otherwise {@link reconsider} decides. */
  admit<I, O>(method: MethodDescriptor<I, O>, request: I, call: CallContext): Caller | undefined {
    if (!this.#table.isEnabled) return this.#withoutToken(call);
    const verdict = this.#judge(ruleOf<I>(method)(request), call);
    return typeof verdict === 'string' ? undefined : verdict;
  }

  /**
   * Resolves with the caller of a request that was not admitted, or rejects with the reason. Catches up with the leader before it
   * refuses, because another member may have acknowledged the login or the permission a moment ago.
   */
  async reconsider<I, O>(method: MethodDescriptor<I, O>, request: I, call: CallContext): Promise<Caller> {
    const needs = ruleOf<I>(method)(request);
    const token = tokenOf(call);
    if (token !== undefined && this.tokens.identify(token) === undefined) await this.tokens.verify?.(token);
    let verdict = this.#judge(needs, call);
    if (typeof verdict === 'string' && (this.#replica.expectsLeader || this.#replica.standsAside)) {
      // If the barrier fails, the state of this member decides.
      const failure = await new Promise((resolve) => this.#replica.readBarrier(resolve, 'wait'));
      // The users and roles here may be outdated, and a denial would be final.
      if (failure !== undefined && this.#replica.standsAside) throw badDisk('not-applied');
      verdict = this.#judge(needs, call);
    }
    if (typeof verdict === 'string') throw refusal(verdict);
    return verdict;
  }

  /**
   * Checks an admitted read again, after it has waited: a permission may have been revoked meanwhile.
   *
   * @throws StatusError `permission-denied`, `user-empty`, `user-not-found`, `auth-revision-old`
   */
  check<I, O>(caller: Caller, method: MethodDescriptor<I, O>, request: I): void {
    if (this.#table.isEnabled) this.#demand(caller, ruleOf<I>(method)(request));
  }

  /** As {@link check}, for keys that the server reads on behalf of a caller. */
  checkRead(caller: Caller, key: Uint8Array, rangeEnd: Uint8Array): void {
    if (this.#table.isEnabled) this.#demand(caller, [{ kind: 'keys', use: 'read', range: KeyRange.fromWire(key, rangeEnd) }]);
  }

  /** Returns the user that a call's token or certificate names, for the log. */
  userOf(call: CallContext): string | undefined {
    const token = tokenOf(call);
    return (token === undefined ? this.#withoutToken(call) : this.tokens.identify(token))?.user || undefined;
  }

  #demand(caller: Caller, needs: readonly Need[]): void {
    const denial = this.#permissions.denial(caller, needs);
    if (denial !== undefined) throw refusal(denial);
  }

  #judge(needs: readonly Need[], call: CallContext): Caller | WireErrorKey {
    const token = this.#table.isEnabled && needs.length > 0 ? tokenOf(call) : undefined;
    const identity = token === undefined ? this.#withoutToken(call) : this.tokens.identify(token);
    if (identity === undefined) return 'invalid-auth-token';
    if (this.#isOutdated(identity, needs)) return 'auth-revision-old';
    const { user, authRevision } = identity;
    return this.#permissions.denial(identity, needs) ?? { deadline: call.deadline, user, authRevision };
  }

  /** As in etcd, a JWT from before any change of users or roles no longer serves for keys, but still for administration. */
  #isOutdated(identity: Identity, needs: readonly Need[]): boolean {
    if (identity.authRevision >= this.#table.revision) return false;
    return !this.#table.isCurrent(identity) || needs.some(({ kind }) => kind === 'keys');
  }

  /**
   * Names the user also while authentication is disabled: it may be enabled before the request is applied. As in etcd, the
   * certificate of a gateway logs nobody in, because the gateway calls for others.
   */
  #withoutToken(call: CallContext): Caller {
    const { deadline, certificateName = '' } = call;
    const isGateway = certificateName !== '' && call.metadata('grpcgateway-accept') !== undefined;
    return { deadline, user: isGateway ? '' : certificateName, authRevision: this.#table.revision };
  }
}

function tokenOf(call: CallContext): string | undefined {
  return (call.metadata('token') ?? call.metadata('authorization'))?.replace(/^Bearer /, '');
}
