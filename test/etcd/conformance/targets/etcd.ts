import { type EtcdLine, etcdBinary, etcdVersion, launchEtcd } from '@conclave/testkit';
import type { Settings, Target } from '../target.ts';
import { startedProcess } from './started-process.ts';

/** Returns the target for an etcd version; undefined if it is not installed. */
export function etcdTarget(line: EtcdLine): Target | undefined {
  if (etcdBinary(line, 'etcd') === undefined) return undefined;
  return {
    name: 'etcd',
    version: etcdVersion(line),
    isOurs: false,
    hasSocket: true,
    commits: true,
    start: async (settings) => startedProcess(await launchEtcd({ version: line, flags: flagsOf(settings, line) })),
  };
}

function flagsOf(settings: Settings, line: EtcdLine): readonly string[] {
  const flags: string[] = [];
  const { progressNotifyIntervalMs, maxTxnOps, maxRequestBytes, bcryptCost, authToken } = settings;
  // Experimental before 3.6. Only 3.7 no longer accepts the old name.
  const progressFlag = `--${line === '3.7' ? '' : 'experimental-'}watch-progress-notify-interval`;
  if (progressNotifyIntervalMs !== undefined) flags.push(progressFlag, `${progressNotifyIntervalMs}ms`);
  if (maxTxnOps !== undefined) flags.push('--max-txn-ops', `${maxTxnOps}`);
  if (maxRequestBytes !== undefined) flags.push('--max-request-bytes', `${maxRequestBytes}`);
  if (bcryptCost !== undefined) flags.push('--bcrypt-cost', `${bcryptCost}`);
  if (authToken !== undefined) flags.push('--auth-token', authToken);
  return flags;
}
