import assert from 'node:assert/strict';
import { join } from 'node:path';
import { KV, Lease } from '@conclave/protocol';
import { type Lock, lock } from '@conclave/recipes';
import { type Client, connect, prefix, put } from '@conclave/sdk';
import { eventually, proofSize, ScratchDir, ServeCluster, type ServeClusterOptions, type ServeMachine } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { judge, keepLogs } from '../nemesis/judge.ts';
import { Workload, type WorkloadOptions } from '../nemesis/workload.ts';
import { storeNow } from '../soak/store-now.ts';

/** The login of the load, which does not change with the secret. */
export const service = { username: 'service', password: 'the password of the service' };
/** Text in the values of keys that the load never changes. */
export const coldText = 'a value that stays';
/** Name of the lock that is held throughout. */
export const heldLock = 'lock/held';
/** The sample must pass on a machine that stalls for a long time. The long form has the default of `lock`. */
const patientTtlSeconds = 120;
const heldTtlSeconds = proofSize(patientTtlSeconds, 10);

interface Load {
  readonly workload: Workload;
  readonly initial: Awaited<ReturnType<typeof storeNow>>;
  /** A lock that is held from the start of the load to its end. */
  readonly held: Lock;
}

export interface DrillOptions extends ServeClusterOptions {
  /** Gives all machines one folder for backups, and an interval of two seconds. */
  readonly hasBackups?: boolean;
  /** Set if a restart takes the majority away. The held lock then outlasts a slow one. */
  readonly hasOutages?: boolean;
}

/** Runs a scenario on machines that it starts itself. Keeps their logs under this name if it fails. */
export async function runDrill(name: string, options: DrillOptions, scenario: (drill: Drill) => Promise<void>): Promise<void> {
  await using drill = new Drill(name, options);
  try {
    await scenario(drill);
  } catch (cause) {
    throw new Error(`${String(cause)}\n${keepLogs(drill.name, { members: drill.cluster.machines })}`, { cause });
  }
}

/** Machines of `conclave serve`, under the load of the nemesis. */
export class Drill implements AsyncDisposable {
  readonly name: string;
  readonly cluster: ServeCluster;
  readonly dir: ScratchDir = new ScratchDir('drill');
  readonly backupDir: string = join(this.dir.path, 'backups');
  /** The TLS options of the load. A change of the pin counts for new connections, like a new URL for a service. */
  readonly tls: { pin: string } = { pin: '' };
  readonly #heldTtlSeconds: number;
  #load: Load | undefined;

  constructor(name: string, { hasBackups = false, hasOutages = false, args = [], ...options }: DrillOptions) {
    this.name = `serve-${name.replaceAll(/\W+/g, '-')}`;
    this.#heldTtlSeconds = hasOutages ? patientTtlSeconds : heldTtlSeconds;
    const backups = hasBackups ? ['--backup-dir', this.backupDir, '--backup-interval', '2s'] : [];
    this.cluster = new ServeCluster({ ...options, args: [...backups, ...args] });
  }

  get workload(): Workload {
    return this.#loaded.workload;
  }

  get #loaded(): Load {
    assert(this.#load, 'the load has not started');
    return this.#load;
  }

  /** Returns the machine with this number, counted from 1. */
  machine(number: number): ServeMachine {
    const machine = this.cluster.machines[number - 1];
    assert(machine, `there is no machine ${number}`);
    return machine;
  }

  async follower(): Promise<ServeMachine> {
    const leader = await this.cluster.leader();
    return this.machine(leader === this.machine(1) ? 2 : 1);
  }

  /** Returns a client of root, whose calls are not recorded. */
  root(machine: ServeMachine = this.machine(1)): Promise<Client> {
    return connect({ endpoints: machine.address, ...machine.root, deadlineMs: 120_000, log: false });
  }

  /** Founds a cluster, and starts the load. */
  async start(size: number): Promise<void> {
    await this.cluster.start(size);
    await this.startLoad();
  }

  /** Starts the load on the running cluster, and waits until it makes changes through every member. */
  async startLoad(options: WorkloadOptions = {}): Promise<void> {
    await this.#prepareStore();
    await this.#endAbandonedLock();
    const initial = await storeNow(this.machine(1));
    this.tls.pin = this.machine(1).root.tls.pin;
    const transport = grpcTransport({ runtime: systemRuntime(), tls: this.tls });
    const workload = new Workload({
      restMs: 150,
      roundRestMs: 150,
      compactedBefore: initial.revision,
      credentials: service,
      transport,
      ...options,
    });
    try {
      await workload.start(this.cluster.endpoints);
      const client = await workload.client();
      const held = await eventually('a lock is held', () =>
        lock(client, heldLock, { ttlSeconds: this.#heldTtlSeconds }).catch(() => undefined),
      );
      this.#load = { workload, initial, held };
    } catch (error) {
      await workload.abandon();
      throw error;
    }
    await workload.changesThrough(this.cluster.endpoints);
    await workload.changes(20);
  }

  /** Revokes the held lock that a restore has brought back, because its lease may last longer than `storeNow` waits. */
  async #endAbandonedLock(): Promise<void> {
    if (this.#load === undefined) return;
    const key = Buffer.from(this.#load.held.key);
    await eventually('the abandoned lock is gone', async () => {
      const kvs = (await this.machine(1).call(KV.methods.range, { key })).response?.kvs;
      for (const { lease } of kvs ?? []) await this.machine(1).call(Lease.methods.leaseRevoke, { id: lease });
      return kvs?.length === 0;
    });
  }

  async #prepareStore(): Promise<void> {
    await using root = await this.root();
    if (!(await root.users.list()).includes(service.username)) {
      await root.users.add(service.username, { password: service.password });
      await root.users.grantRole(service.username, 'root');
    }
    if ((await root.list(prefix('cold/'), { countOnly: true })).count > 0) return;
    const puts = Array.from({ length: 120 }, (_, at) => put(`cold/${at}`, `${coldText} ${at}`.padEnd(200, '.')));
    await root
      .txn()
      .then(...puts)
      .commit();
  }

  /** Waits until all machines are voters, and the load makes changes through each. Checks that the lock is still held. */
  async recovered(): Promise<void> {
    await this.cluster.whole();
    await this.workload.changesThrough(this.cluster.endpoints);
    await this.workload.changes(20);
    const { held } = this.#loaded;
    assert(held.isHeld, `the lock was lost: ${String(held.signal.reason)}`);
  }

  /**
   * Ends the load. Checks its history, the lock, and that all members have the same data.
   *
   * @param damaged - machine whose process may have ended with a failure
   */
  async judge(damaged?: ServeMachine): Promise<void> {
    await this.recovered();
    const { workload, initial, held } = this.#loaded;
    {
      await using root = await this.root();
      assert((await root.txn().if(held.guard).commit()).succeeded, 'the store has lost the lock');
    }
    const { history, settledRevision } = await workload.finish();
    const cluster = { members: this.cluster.machines };
    assert.deepEqual(await judge({ name: this.name, cluster, history, settledRevision, initial, mayEnd: damaged?.name }), []);
    assert(history.holds.length > 0, 'invalid: no contender has held the lock');
    assert(
      history.operations.some(({ request, outcome }) => request.type === 'leaseRevoke' && outcome.status === 'ok'),
      'invalid: no lease was used',
    );
  }

  /** Ends the load without a check, after a fault that may lose acknowledged writes. Returns the highest revision that it has seen. */
  async abandonLoad(): Promise<bigint> {
    await this.workload.abandon();
    return this.workload.revision;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#load?.workload.abandon();
    await this.cluster[Symbol.asyncDispose]();
    this.dir[Symbol.dispose]();
  }
}
