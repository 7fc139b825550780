import type { ClientName, ComparedClient, ConnectCompared } from './compared.ts';

export async function connectCompared(name: ClientName, options: ConnectCompared): Promise<ComparedClient> {
  if (name === 'ours') return (await import('./our-client.ts')).connectOurs(options);
  return (await import('./etcd3-client.ts')).connectEtcd3(options);
}
