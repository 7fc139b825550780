import { Cluster, type Init, type Member, type MethodDescriptor } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { SimulatedDisk } from '@conclave/testing/simulation';
import { loopback } from '@conclave/wire';
import { type ConclaveServer, startServer } from '../src/member/server.ts';
import type { ServerOptions } from '../src/member/server-options.ts';
import { MemoryBackend } from '../src/storage/backend/memory.ts';
import { inProcessPeers } from '../src/transport/in-process.ts';

export const urlOf = (name: string): string => `http://${name}:2380`;

/** Members of a cluster, in memory and in virtual time. */
export class VirtualCluster {
  readonly runtime = new VirtualRuntime({ seed: 11 });
  readonly network = loopback({ runtime: this.runtime });
  readonly peerNetwork = inProcessPeers(this.runtime);
  readonly servers = new Map<string, ConclaveServer>();
  readonly #disks = new Map<string, { readonly disk: SimulatedDisk; readonly backend: MemoryBackend }>();

  /** Founds a cluster of these members, or starts added ones. */
  async start(names: readonly string[], options: (name: string) => ServerOptions = () => ({})): Promise<void> {
    const state = this.servers.size === 0 ? 'new' : 'existing';
    const running = [...new Set([...this.servers.keys(), ...names])];
    const { runtime, network, peerNetwork } = this;
    const initialCluster = Object.fromEntries(running.map((name) => [name, [urlOf(name)]]));
    const started = names.map(async (name) => {
      const config = { name, runtime, network, peerNetwork, peerUrls: [urlOf(name)], initialCluster, initialClusterState: state } as const;
      this.servers.set(name, await startServer({ ...config, ...options(name) }));
    });
    await runtime.run(Promise.all(started));
  }

  /** Returns a data directory that survives restarts of the server. */
  onDisk(name: string, disk = new SimulatedDisk()): ServerOptions {
    const kept = this.#disks.get(name) ?? { disk, backend: new MemoryBackend() };
    this.#disks.set(name, kept);
    return { dataDir: '/data', storage: { disk: kept.disk.mount(), backend: () => kept.backend } };
  }

  backendOf(name: string): MemoryBackend {
    return this.#disks.get(name)!.backend;
  }

  /** Changes the last byte in the member's history. */
  async rot(name: string): Promise<void> {
    const backend = this.backendOf(name);
    const [last] = backend.scan('log', new Uint8Array(0), undefined, { reverse: true, limit: 1 });
    const value = new Uint8Array(last!.value);
    value[value.length - 1]! ^= 1;
    await backend.commit({ rows: [{ table: 'log', key: last!.key, value }] });
  }

  lose(name: string): void {
    this.#disks.delete(name);
  }

  async stop(name: string): Promise<void> {
    await this.runtime.run(this.at(name).close());
    this.servers.delete(name);
  }

  /** Waits in virtual time until the condition holds. */
  async until(holds: () => Promise<boolean>): Promise<void> {
    for (let asked = 0; asked < 100; asked++) {
      if (await holds()) return;
      await this.runtime.advance(100);
    }
    throw new Error('it never came true');
  }

  at(name: string): ConclaveServer {
    const server = this.servers.get(name);
    if (server === undefined) throw new Error(`${name} does not run`);
    return server;
  }

  get leader(): string {
    return [...this.servers.keys()].find((name) => this.at(name).isLeader)!;
  }

  get follower(): string {
    return [...this.servers.keys()].find((name) => !this.at(name).isLeader)!;
  }

  async call<I, O>(name: string, method: MethodDescriptor<I, O>, request: Init<I>): Promise<O | string> {
    const connection = this.network.transport(name);
    const answer = new Promise<O | string>((resolve) => {
      connection.unary(method.path, method.input.encode(request), {}, (end, response) => {
        resolve(response === undefined ? end.message.replace('etcdserver: ', '') : method.output.decode(response));
      });
    });
    return this.runtime.run(answer);
  }

  async ask<I, O extends object>(name: string, method: MethodDescriptor<I, O>, request: Init<I>): Promise<O> {
    const answer = await this.call(name, method, request);
    if (typeof answer === 'string') throw new Error(answer);
    return answer;
  }

  async list(name: string): Promise<Member[]> {
    return (await this.ask(name, Cluster.methods.memberList, { linearizable: true })).members;
  }

  async close(): Promise<void> {
    await this.runtime.run(Promise.all([...this.servers.values()].map((server) => server.close())));
  }
}
