import { Cluster } from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { KnownOptions } from '../known-options.ts';
import type { Integer } from '../kv/text.ts';
import { change, read, request } from './call.ts';
import { type Member, toMember, toMemberId, toMembers } from './member.ts';

const membersOptions = new KnownOptions<MembersOptions>('cluster.members', { deadlineMs: true, signal: true, serializable: true });

export interface MembersOptions extends RequestOptions {
  /**
   * Reads the list from the contacted member alone: possible without a leader, but it may be outdated. Servers before 3.5 always
   * do this. Default: false.
   */
  readonly serializable?: boolean | undefined;
}

export interface MemberAdded {
  readonly member: Member;
  /** All current members, including the new one. */
  readonly members: readonly Member[];
}

/**
 * Lists and changes the members of the cluster. Available as `client.cluster`.
 *
 * If the response to a change is lost, the call rejects with the outcome `unknown`. Check {@link ClusterClient.members} before
 * you repeat the change.
 */
export class ClusterClient {
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /**
   * Lists all members, including learners.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * for (const { name, clientUrls, isLearner } of await client.cluster.members()) console.log(name, clientUrls, isLearner);
   * ```
   */
  async members(options?: MembersOptions): Promise<readonly Member[]> {
    const { serializable, deadlineMs, signal } = membersOptions.check(options) ?? {};
    return await request(this.#engine, membersProcedure, { linearizable: serializable !== true }, { deadlineMs, signal });
  }

  /**
   * Adds a voting member. It counts for the majority immediately, even before it is started. It is safer to add a learner and
   * promote it later.
   *
   * @throws ConclaveError `peer-urls-exist`, `member-urls-invalid`, `not-enough-started-members`, `unhealthy-cluster`, …
   * @example
   * ```ts
   * const { member } = await client.cluster.add(['http://10.0.0.4:2380']);
   * console.log(member.id);
   * ```
   */
  add(peerUrls: readonly string[], options?: RequestOptions): Promise<MemberAdded> {
    return request(this.#engine, addProcedure, { peerUrls, isLearner: false }, options);
  }

  /**
   * Adds a learner, which replicates the data but does not vote until it is promoted.
   *
   * @throws ConclaveError `too-many-learners`, `peer-urls-exist`, `member-urls-invalid`, …
   * @example
   * ```ts
   * const { member } = await client.cluster.addLearner(['http://10.0.0.4:2380']);
   * ```
   */
  addLearner(peerUrls: readonly string[], options?: RequestOptions): Promise<MemberAdded> {
    return request(this.#engine, addProcedure, { peerUrls, isLearner: true }, options);
  }

  /**
   * Promotes a learner to a voting member.
   *
   * @returns all current members
   * @throws ConclaveError `learner-not-ready` while it has not caught up with the leader, `member-not-learner`,
   * `member-not-found`, …
   * @example
   * ```ts
   * await client.cluster.promote(member.id);
   * ```
   */
  async promote(id: Integer, options?: RequestOptions): Promise<readonly Member[]> {
    return request(this.#engine, promoteProcedure, { id: toMemberId(id) }, options);
  }

  /**
   * Changes the URLs at which the other members reach a member.
   *
   * @returns all current members
   * @throws ConclaveError `member-not-found`, `peer-urls-exist`, `member-urls-invalid`, …
   * @example
   * ```ts
   * await client.cluster.update(member.id, ['http://10.0.0.5:2380']);
   * ```
   */
  async update(id: Integer, peerUrls: readonly string[], options?: RequestOptions): Promise<readonly Member[]> {
    return request(this.#engine, updateProcedure, { id: toMemberId(id), peerUrls }, options);
  }

  /**
   * Removes a member permanently. Its id is never used again.
   *
   * @returns all current members
   * @throws ConclaveError `member-not-found`, `not-enough-started-members`, `unhealthy-cluster`, …
   * @example
   * ```ts
   * await client.cluster.remove(member.id);
   * ```
   */
  async remove(id: Integer, options?: RequestOptions): Promise<readonly Member[]> {
    return request(this.#engine, removeProcedure, { id: toMemberId(id) }, options);
  }
}

const { memberList, memberAdd, memberPromote, memberUpdate, memberRemove } = Cluster.methods;

const membersProcedure = read(memberList, toMembers);
const promoteProcedure = change(memberPromote, toMembers);
const updateProcedure = change(memberUpdate, toMembers);
const removeProcedure = change(memberRemove, toMembers);
const addProcedure = change(memberAdd, (response): MemberAdded => {
  if (response.member === undefined) {
    throw new ConclaveError({ code: 'internal', message: 'the response does not contain the new member', outcome: 'applied' });
  }
  return { member: toMember(response.member), members: toMembers(response) };
});
