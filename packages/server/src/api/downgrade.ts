import {
  DowngradeRequest_DowngradeAction as Action,
  type DowngradeRequest,
  type DowngradeResponse,
  etcdClusterVersion,
  StatusCode,
  wireErrors,
} from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { refusal } from '../refusal.ts';
import { headerNow } from './header.ts';
import type { ServedMember } from './member.ts';

const versionPattern = /^\d+\.\d+(?:\.\d+(?:-[\da-z.-]*)?(?:\+[\da-z.-]*)?)?$/i;
const remedy = 'Conclave has no downgrade. To roll back to the previous release, restart one member at a time with it';

/** Refuses every target. A cancellation succeeds although there is no downgrade, and answers with the cluster version, as in etcd. */
export function serveDowngrade(member: ServedMember, { action, version }: DowngradeRequest): DowngradeResponse {
  if (action === Action.VALIDATE || action === Action.ENABLE) {
    if (!versionPattern.test(version)) throw refusal('downgrade-version-format');
    const { code, message } = wireErrors['downgrade-version-invalid'];
    throw new StatusError(code, `${message}; ${remedy}`);
  }
  if (action !== Action.CANCEL) throw new StatusError(StatusCode.UNKNOWN, 'etcdserver: unknown method');
  return { header: headerNow(member), version: etcdClusterVersion.split('.', 2).join('.') };
}
