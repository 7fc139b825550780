import { type Client, connect } from '@conclave/sdk';
import { sleep } from '@conclave/wire';
import type { Machine } from '../machine.ts';
import type { SimulatedCalls } from '../simulated-calls.ts';
import type { VirtualRuntime } from '../virtual-runtime.ts';
import type { MemberHost } from './member-host.ts';

export interface OperatorOptions {
  readonly time: VirtualRuntime;
  readonly calls: SimulatedCalls;
  readonly hosts: readonly MemberHost[];
  readonly newMachine: (name: string) => Machine;
}

/** Administers the cluster for the test. Its calls are not affected by partitions. */
export class Operator {
  readonly #options: OperatorOptions;
  #calls = 0;

  constructor(options: OperatorOptions) {
    this.#options = options;
  }

  /** Runs an action with a client of the leader, once there is one. Members are numbered from 1. */
  async atLeader<T>(action: (client: Client, number: number) => Promise<T>): Promise<T> {
    const { time, hosts } = this.#options;
    for (;;) {
      const host = hosts.find(({ isActive, server }) => isActive && server?.isLeader === true);
      if (host !== undefined) {
        const client = await this.#connect(host);
        try {
          if (await leads(client)) return await action(client, hosts.indexOf(host) + 1);
        } finally {
          await client.close();
        }
      }
      await sleep(time, pollMs);
    }
  }

  #connect({ name }: MemberHost): Promise<Client> {
    const { calls, newMachine } = this.#options;
    this.#calls += 1;
    const machine = newMachine(`operator${this.#calls}`);
    const runtime = machine.boot();
    return connect({ runtime, transport: calls.transportOf(machine), endpoints: name, lazy: true });
  }
}

const pollMs = 10;
const readMs = 500;

/**
 * Checks with a linearizable read that a member is the leader. A partitioned member may still consider itself leader for
 * a while.
 */
async function leads(client: Client): Promise<boolean> {
  try {
    // This read needs no login.
    await client.auth.status({ deadlineMs: readMs });
    return true;
  } catch {
    // Any error means that this member is not the leader. The caller tries again.
    return false;
  }
}
