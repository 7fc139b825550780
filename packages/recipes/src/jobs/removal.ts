/** Removes a job that its processes have forgotten. See "Forgetting a job" in DESIGN.md. */

import { del, get, isConclaveError, isRetryable, type KeyValue, key, list, prefix } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { presenceKeysOf, retryMsOf } from '../core/presence/presence.ts';
import { keysOf } from './layout.ts';
import type { LocalJob } from './local-job.ts';

export interface RemovalInit {
  readonly job: LocalJob;
  /** Resolves when the write of this process's stop has ended. */
  readonly stopWritten: Promise<void>;
  /** Returns whether the client has a new schedule of this name. */
  isReopened(): boolean;
}

/** Time beyond twice the TTL after which a mark counts as that of a live process. A mark may use the longer lease of a session. */
const markMsMax = 300_000;
/** Limits the pause between two attempts to a few seconds, so that a job is gone before it is overdue. */
const backoffStepsMax = 3;

export class Removal {
  readonly #init: RemovalInit;
  /** Version of the presence record at the first read. Each start raises it, and so does the last stop. */
  #version: bigint | undefined;
  /** Monotonic time since which each read has found a mark. */
  #markedSince: number | undefined;

  constructor(init: RemovalInit) {
    this.#init = init;
  }

  /** Resolves after the first attempt. Further ones follow in the background, also if it rejects because of an outage. */
  async start(): Promise<void> {
    await this.#init.stopWritten;
    try {
      if (await this.#attempt()) return;
    } catch (error) {
      if (isRetryable(error)) void this.#repeat();
      throw error;
    }
    void this.#repeat();
  }

  async #repeat(): Promise<void> {
    const { job } = this.#init;
    const { client } = job;
    for (let attempts = 0; ; attempts++) {
      await sleep(client.runtime, retryMsOf(client, Math.min(backoffStepsMax, attempts)), { background: true });
      try {
        if (await this.#attempt()) return;
      } catch (error) {
        if (!isRetryable(error)) return warnOfRemoval(job, error);
        // Leases get their full time again after an outage.
        this.#markedSince = undefined;
      }
    }
  }

  /** Returns false if another attempt is needed. */
  async #attempt(): Promise<boolean> {
    const { job, isReopened } = this.#init;
    const { client, name } = job;
    const keys = keysOf(name);
    const presence = presenceKeysOf('job', name);
    const marks = prefix(presence.marks);
    const queue = prefix(`${keys.queue}/`);
    if (isReopened()) return true;
    const [marked, locked, record, lastStart] = await client
      .txn()
      .then(list(marks, { countOnly: true }), list(queue, { countOnly: true }), get(keys.record), get(presence.record))
      .commit();
    if (isReopened() || this.#hasNewStart(lastStart)) return true;
    if (marked?.count !== 0) return this.#hasLiveProcess();
    this.#markedSince = undefined;
    if (locked?.count !== 0) return false;
    const { succeeded } = await client
      .txn()
      .if(
        key(marks).version.equals(0),
        key(queue).version.equals(0),
        key(keys.record).modRevision.equals(record?.modRevision ?? 0n),
        key(presence.record).modRevision.equals(lastStart?.modRevision ?? 0n),
      )
      .then(del(keys.record), del(prefix(keys.details)), del(prefix(keys.control)), del(presence.record), del(prefix(presence.ledger)))
      .commit();
    return succeeded;
  }

  /** Returns whether a process has started since the first read, or another one has removed the job. */
  #hasNewStart(presence: KeyValue | undefined): boolean {
    const version = presence?.version ?? 0n;
    this.#version ??= version;
    const isLastStop = version === this.#version + 1n && presence?.value.includes('"state":"stopped"') === true;
    return version !== this.#version && !isLastStop;
  }

  #hasLiveProcess(): boolean {
    const { client, settings } = this.#init.job;
    const now = client.runtime.monotonic();
    this.#markedSince ??= now;
    return now - this.#markedSince > markMsMax + 2_000 * (settings.ttlSeconds ?? 0);
  }
}

/** Reports the failure of a removal that nobody waits for. At the close of the client, another process usually still has the job. */
export function warnOfRemoval(job: LocalJob, err: unknown): void {
  if (isRetryable(err) || isConclaveError(err, 'client-closed')) return;
  job.warn('CONCLAVE_PRESENCE_NOT_RECORDED', 'was closed, but not forgotten: remove the cause, and run conclave forget job', err);
}
