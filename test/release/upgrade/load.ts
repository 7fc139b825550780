import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import { type Client, isConclaveError, prefix } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';

const loops = 2;
/** Pause between the requests of a loop, which leaves the CPU to other proofs. */
const paceMs = 25;
const patience = { deadlineMs: 60_000 };

/** Writes new keys, and reads the last acknowledged one, while members are replaced. */
export class Load {
  /** Number of successful reads. */
  reads = 0;
  /** Number of writes that ended with an error, which may happen when their member stops. */
  failedWrites = 0;
  readonly #client: Client;
  readonly #acknowledged: { readonly key: string; readonly revision: bigint }[] = [];
  #sent = 0;
  #isRunning = false;

  constructor(client: Client) {
    this.#client = client;
  }

  get writes(): number {
    return this.#acknowledged.length;
  }

  /** Runs the load during `work`. Rejects at the first read that fails or is stale. */
  async during(work: () => Promise<void>): Promise<void> {
    await this.#write();
    this.#isRunning = true;
    const running = Array.from({ length: loops }, () => [this.#repeat(() => this.#write()), this.#repeat(() => this.#read())]);
    const worked = work().finally(() => {
      this.#isRunning = false;
    });
    await Promise.all([...running.flat(), worked]);
  }

  /** Resolves after this many more writes. */
  async more(count: number): Promise<void> {
    const goal = this.writes + count;
    await eventually(`${count} more writes are acknowledged`, () => this.writes >= goal, patience.deadlineMs);
  }

  /** Checks that the member of this client has every acknowledged write, once and at its revision. */
  async check(client: Client): Promise<void> {
    const stored = new Map((await client.list(prefix('load/'), patience)).kvs.map((kv) => [kv.key, kv]));
    for (const { key, revision } of this.#acknowledged) {
      const kv = stored.get(key);
      assert.deepEqual([key, kv?.value, kv?.modRevision, kv?.version], [key, valueAt(key), revision, 1n]);
    }
  }

  async #repeat(request: () => Promise<void>): Promise<void> {
    while (this.#isRunning) {
      await request();
      await pause(paceMs);
    }
  }

  async #write(): Promise<void> {
    const key = `load/${this.#sent++}`;
    try {
      const { revision } = await this.#client.put(key, valueAt(key), patience);
      this.#acknowledged.push({ key, revision });
    } catch (error) {
      if (!isConclaveError(error) || error.outcome !== 'unknown') throw error;
      this.failedWrites++;
    }
  }

  async #read(): Promise<void> {
    const last = this.#acknowledged.at(-1);
    if (last === undefined) return;
    assert.equal((await this.#client.get(last.key, patience))?.value, valueAt(last.key), `a read of ${last.key} was stale`);
    this.reads++;
  }
}

function valueAt(key: string): string {
  return key.repeat(30);
}
