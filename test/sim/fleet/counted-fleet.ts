import { Lease, Watch } from '@conclave/protocol';
import type { Client } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import type { Connection } from '@conclave/wire';
import { expect, vi } from 'vitest';
import { nameOf } from '../../../bench/fleet/observed-transport.ts';
import { SimulatedCalls } from '../../../packages/testing/src/simulated-calls.ts';

/** Traffic between all clients and the store. */
export interface Counts {
  /** Unary calls other than probes, and creations of watches. */
  requests: number;
  /** Size of the responses to unary calls. */
  bytes: number;
  events: number;
  /** Size of the messages of watches. */
  eventBytes: number;
  renewals: number;
  /** Periodic reads that prove watches fresh. Like renewals, they do not depend on what happens. */
  probes: number;
}

const nothing: Counts = { requests: 0, bytes: 0, events: 0, eventBytes: 0, renewals: 0, probes: 0 };
/** Time within which the last consequences of an action have happened. */
const settleMs = 3_000;
/** Time within which a process that has joined older ones has looked for a dead predecessor. */
const sweepMs = 20_000;

/** Processes and their store in virtual time, with counts of what they send and receive. */
export class CountedFleet implements AsyncDisposable {
  readonly cluster: TestCluster;
  readonly size: number;
  /** Delay of each response to a unary call, as in an overload. */
  queuedMs = 0;
  onCall: (path: string) => void = () => {};
  readonly #clients: Client[] = [];
  #counts = { ...nothing };

  private constructor(members: TestCluster, size: number) {
    this.cluster = members;
    this.size = size;
  }

  static async start(size: number, members = 1): Promise<CountedFleet> {
    return new CountedFleet(await cluster({ size: members, seed: 1 }), size);
  }

  /** Connects a process. Calls must not overlap, because each replaces a method of the network until it has connected. */
  async client(): Promise<Client> {
    const { transportOf } = SimulatedCalls.prototype;
    const tap = (connection: Connection): Connection => this.#tap(connection);
    using _ = vi.spyOn(SimulatedCalls.prototype, 'transportOf').mockImplementation(function (this: SimulatedCalls, machine) {
      const transport = transportOf.call(this, machine);
      return (address) => tap(transport(address));
    });
    const client = await this.cluster.client({ log: false });
    this.#clients.push(client);
    return client;
  }

  /** Starts `size` processes, one after the other. */
  async each<T>(start: (client: Client, at: number) => Promise<T>): Promise<T[]> {
    const started: T[] = [];
    const before = this.cluster.runtime.monotonic();
    for (let at = 0; at < this.size; at++) started.push(await start(await this.client(), at));
    if (this.cluster.runtime.monotonic() - before > settleMs) await this.cluster.advance(sweepMs);
    return started;
  }

  /** Returns the traffic that an action causes. */
  async count(action: () => Promise<unknown>): Promise<Counts> {
    await this.cluster.advance(settleMs);
    this.#counts = { ...nothing };
    const startedAt = this.cluster.runtime.monotonic();
    await action();
    await this.cluster.advance(settleMs);
    const seconds = (this.cluster.runtime.monotonic() - startedAt) / 1_000;
    expect(this.#counts.probes).toBeLessThanOrEqual(this.#clients.length * (0.7 * seconds + 3));
    return { ...this.#counts };
  }

  /** Kills the processes first, because an orderly end of all takes longer than the test. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const client of this.#clients) if (client.state.state !== 'closed') this.cluster.crash(client);
    await this.cluster.close();
  }

  #tap(connection: Connection): Connection {
    const unary = connection.unary.bind(connection);
    const stream = connection.stream.bind(connection);
    connection.unary = (path, request, options, done) => {
      const isProbe = nameOf({ path, bytes: request }) === 'probe';
      this.#counts[isProbe ? 'probes' : 'requests']++;
      if (!isProbe) this.onCall(path);
      return unary(path, request, options, (end, response) => {
        if (!isProbe) this.#counts.bytes += response?.length ?? 0;
        if (this.queuedMs === 0) done(end, response);
        else this.cluster.runtime.timer(this.queuedMs, () => done(end, response));
      });
    };
    connection.stream = (path, options, receiver) => {
      const { watch } = Watch.methods;
      const opened = stream(path, options, {
        onMessage: (bytes) => {
          if (path === watch.path) this.#counts.events += watch.output.decode(bytes).events.length;
          if (path === watch.path) this.#counts.eventBytes += bytes.length;
          receiver.onMessage(bytes);
        },
        onOpen: () => receiver.onOpen?.(),
        onDrain: () => receiver.onDrain?.(),
        onEnd: (end) => receiver.onEnd(end),
      });
      const write = opened.write.bind(opened);
      opened.write = (bytes) => {
        if (path === Lease.methods.leaseKeepAlive.path) this.#counts.renewals++;
        if (path === watch.path && watch.input.decode(bytes).createRequest !== undefined) this.#counts.requests++;
        return write(bytes);
      };
      return opened;
    };
    return connection;
  }
}
