import {
  AlarmRequest_AlarmAction as AlarmAction,
  DowngradeRequest_DowngradeAction as DowngradeAction,
  Maintenance,
  AlarmType as WireAlarmType,
} from '@conclave/protocol';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { parseEndpoints } from '../discovery/parse-endpoints.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import type { Integer } from '../kv/text.ts';
import { change, nothing, read, request } from './call.ts';
import { toMemberId } from './member.ts';
import { MemberMaintenance } from './member-maintenance.ts';

/**
 * `nospace`: the storage quota is used up. `corrupt`: members have different data. `unknown`: an alarm that this version of the
 * SDK does not know.
 */
export type AlarmType = 'nospace' | 'corrupt' | 'unknown';

/** Alarm raised by a member. The cluster rejects writes while there is an alarm. */
export interface Alarm {
  readonly memberId: bigint;
  readonly type: AlarmType;
}

/**
 * Maintains the cluster. Available as `client.maintenance`. For operations on a single member, see {@link MaintenanceClient.at}.
 */
export class MaintenanceClient {
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /**
   * Returns the operations on a single member: status, defragmentation, hashes and snapshots.
   *
   * @param address - client address of the member, as in `endpoints` of {@link connect}. It need not be one of the client's
   * endpoints. The connection is opened by the first call and kept until the client closes.
   * @throws ConclaveError `invalid-argument`
   * @example
   * ```ts
   * for (const { clientUrls } of await client.cluster.members()) {
   *   const { version, dbSizeBytes, isLeader } = await client.maintenance.at(clientUrls[0]!).status();
   *   console.log(clientUrls[0], version, dbSizeBytes, isLeader);
   * }
   * ```
   */
  at(address: string): MemberMaintenance {
    const { addresses, isSecure = this.#engine.isSecure } = parseEndpoints(address);
    const [only, ...others] = addresses;
    if (only === undefined || others.length > 0) throw invalidArgument(`expected a single address, not "${address}"`);
    if (isSecure !== this.#engine.isSecure) {
      throw invalidArgument(
        isSecure ? `${address} uses TLS, but this client does not` : `${address} does not use TLS, but this client does`,
      );
    }
    return new MemberMaintenance(this.#engine, only);
  }

  /**
   * Lists the alarms of the cluster.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * const alarms = await client.maintenance.alarms(); // [] if all is well
   * ```
   */
  alarms(options?: RequestOptions): Promise<readonly Alarm[]> {
    return request(this.#engine, alarmsProcedure, { action: AlarmAction.GET }, options);
  }

  /**
   * Clears the given alarm, or all alarms. Does not fail if there are none. Fix the cause first, or the alarm may be raised
   * again.
   *
   * @returns the cleared alarms
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   * @example
   * ```ts
   * await client.maintenance.disarm();
   * ```
   */
  async disarm(alarm?: Alarm, options?: RequestOptions): Promise<readonly Alarm[]> {
    if (alarm === null) throw invalidArgument('disarm needs an alarm, or no argument for all alarms, not null');
    const ended: Alarm[] = [];
    // The protocol has no request to clear all alarms at once.
    for (const { memberId, type } of alarm === undefined ? await this.alarms(options) : [alarm]) {
      if (type === 'unknown') throw invalidArgument('an alarm of an unknown type cannot be cleared');
      const message = { action: AlarmAction.DEACTIVATE, memberId, alarm: wireTypes[type] };
      ended.push(...(await request(this.#engine, disarmProcedure, message, options)));
    }
    return ended;
  }

  /**
   * Transfers leadership to the member with this id. Only the leader can do this, so the endpoints are tried in turn until one of
   * them is the leader.
   *
   * @throws ConclaveError `not-leader` after the timeout if the leader is not among the endpoints; `bad-leader-transferee`,
   * `leader-transfer-timeout`, …
   * @example
   * ```ts
   * const [, other] = await client.cluster.members();
   * if (other !== undefined) await client.maintenance.moveLeader(other.id);
   * ```
   */
  async moveLeader(id: Integer, options?: RequestOptions): Promise<void> {
    await request(this.#engine, moveLeaderProcedure, { targetId: toMemberId(id) }, options);
  }

  /**
   * Checks whether the cluster can be downgraded to the version `major.minor`, which must be the minor version before its current
   * one. Changes nothing. Only etcd can be downgraded: Conclave's server refuses every version.
   *
   * @returns the version of the cluster
   * @throws ConclaveError `downgrade-version-invalid`, `downgrade-version-format`, `downgrade-in-progress`; `unimplemented`
   * before etcd 3.5; …
   * @example
   * ```ts
   * console.log(await client.maintenance.validateDowngrade('3.6'));
   * ```
   */
  validateDowngrade(version: string, options?: RequestOptions): Promise<string> {
    return request(this.#engine, validateDowngradeProcedure, { action: DowngradeAction.VALIDATE, version }, options);
  }

  /**
   * Starts a downgrade to the version `major.minor`. Members can then be replaced with members of that version, one at a time.
   * Take a snapshot first.
   *
   * etcd 3.5 starts the downgrade immediately but does not answer, so the call times out with the outcome `unknown`. {@link
   * validateDowngrade} then fails with `downgrade-in-progress`.
   *
   * @returns the version of the cluster
   * @throws ConclaveError the same errors as {@link MaintenanceClient.validateDowngrade}
   * @example
   * ```ts
   * await client.maintenance.enableDowngrade('3.6');
   * ```
   */
  enableDowngrade(version: string, options?: RequestOptions): Promise<string> {
    return request(this.#engine, downgradeProcedure, { action: DowngradeAction.ENABLE, version }, options);
  }

  /**
   * Cancels a downgrade. Members of the lower version can then no longer join. As with {@link enableDowngrade}, etcd 3.5 does not
   * answer.
   *
   * @returns the version of the cluster
   * @throws ConclaveError `downgrade-not-in-progress` from etcd 3.5; `unimplemented` before etcd 3.5; …
   * @example
   * ```ts
   * await client.maintenance.cancelDowngrade();
   * ```
   */
  cancelDowngrade(options?: RequestOptions): Promise<string> {
    return request(this.#engine, downgradeProcedure, { action: DowngradeAction.CANCEL }, options);
  }
}

const wireTypes = { nospace: WireAlarmType.NOSPACE, corrupt: WireAlarmType.CORRUPT } as const;

const types: Readonly<Record<number, AlarmType>> = { [WireAlarmType.NOSPACE]: 'nospace', [WireAlarmType.CORRUPT]: 'corrupt' };

function toAlarms({ alarms }: { readonly alarms: readonly { readonly memberId: bigint; readonly alarm: number }[] }): readonly Alarm[] {
  return alarms.map(({ memberId, alarm }) => withJsonForm({ memberId, type: types[alarm] ?? 'unknown' }));
}

const { alarm, moveLeader, downgrade } = Maintenance.methods;

const alarmsProcedure = read(alarm, toAlarms);
const disarmProcedure = change(alarm, toAlarms);
const moveLeaderProcedure = change(moveLeader, nothing);
const validateDowngradeProcedure = read(downgrade, ({ version }) => version);
const downgradeProcedure = change(downgrade, ({ version }) => version);
