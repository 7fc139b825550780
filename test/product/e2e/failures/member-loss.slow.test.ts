import { existsSync } from 'node:fs';
import { type ClusterOptions, etcdBinary, serverScript, targetTitle } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { loseMember } from './member-loss.ts';

const targets: readonly { readonly name: string; readonly cluster: ClusterOptions; readonly skip: string | undefined }[] = [
  { name: 'conclave-server', cluster: { kind: 'conclave' }, skip: existsSync(serverScript()) ? undefined : 'it is not built' },
  {
    name: 'etcd 3.5',
    cluster: { kind: 'etcd', version: '3.5' },
    skip: etcdBinary('3.5', 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined,
  },
];

// member-loss.proof.ts tests all kinds of losses, and promptness.test.ts how soon clients get on.
test.for(targets.map((target) => ({ ...target, title: targetTitle(target) })))(
  'reads and watches on three members of $title continue when a follower is paused',
  async ({ cluster, skip }, context) => {
    if (skip !== undefined) context.skip(skip);
    const report = await loseMember(cluster, 'paused', false, 3_000);
    expect(report.errors).toEqual([]);
    expect(report.events).toBeGreaterThan(0);
  },
);
