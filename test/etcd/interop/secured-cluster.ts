import { Auth } from '@conclave/protocol';
import { type EtcdLine, eventually, launchCluster, type ProcessCluster } from '@conclave/testkit';
import { CertificateFiles } from '../../network/tls/certificate-files.ts';
import { Etcdctl } from './etcdctl.ts';

const files = new CertificateFiles();
const { caFile } = files;
const pairs = { root: files.pair('root'), alice: files.pair('alice'), nobody: files.pair('nobody') };

export const rootLogin = 'root:secret';

/** Returns the flags with which etcdctl presents the certificate of this name. */
export function certificateFlags(name: keyof typeof pairs): readonly string[] {
  return [`--cacert=${caFile}`, `--cert=${pairs[name].certFile}`, `--key=${pairs[name].keyFile}`];
}

/** Starts three members with mutual TLS on all ports, the user root, and authentication enabled. */
export async function launchSecuredCluster(kind: 'conclave' | 'etcd', line: EtcdLine): Promise<ProcessCluster> {
  const cluster = await launchCluster({ kind, version: line, tls: { caFile, ...pairs.root }, flags: ['--bcrypt-cost=4'] });
  try {
    const tool = new Etcdctl(line, (await cluster.leader()).endpoint, certificateFlags('root'));
    for (const command of [`user add ${rootLogin}`, 'auth enable']) {
      const { code, stderr } = await tool.run(command.split(' '));
      if (code !== 0) throw new Error(`etcdctl ${command}: ${stderr}`);
    }
    const [name = '', password = ''] = rootLogin.split(':');
    for (const member of cluster.members) {
      await eventually(
        `${member.name} lets root log in`,
        async () => (await member.call(Auth.methods.authenticate, { name, password })).code === 0,
      );
    }
    return cluster;
  } catch (error) {
    await cluster[Symbol.asyncDispose]();
    throw error;
  }
}
