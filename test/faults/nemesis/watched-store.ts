import { type Client, isConclaveError, prefix, type WatchEvent } from '@conclave/sdk';
import { eventually, type HistoryRecorder, type KeyValue, type OpenWatch } from '@conclave/testkit';

interface Recording {
  readonly recorder: HistoryRecorder;
  readonly client: number;
  readonly now: () => number;
}

/**
 * Watches all keys with the SDK, and records the events for the checkers: none may be missing or repeated, whatever happens to
 * the streams.
 */
export class WatchedStore {
  readonly #client: Client;
  readonly #recording: Recording;
  #revision = 0n;
  #watch: OpenWatch | undefined;
  #unsubscribe: (() => void) | undefined;
  #isStopped = false;

  constructor(client: Client, recording: Recording) {
    this.#client = client;
    this.#recording = recording;
    void this.#begin();
  }

  /** Waits until the watch has reached this revision. */
  async reached(revision: bigint): Promise<void> {
    await eventually(`a watch reaches revision ${revision}`, () => this.#revision >= revision);
  }

  stop(): void {
    this.#isStopped = true;
    this.#unsubscribe?.();
    this.#close();
  }

  /** Watches from a known revision, so that the checkers know which events must arrive. */
  async #begin(): Promise<void> {
    const { recorder, client, now } = this.#recording;
    while (!this.#isStopped) {
      try {
        const { revision } = await this.#client.list(prefix(''), { countOnly: true });
        if (this.#isStopped) return;
        const startRevision = revision + 1n;
        const request = { key: '\0', end: '\0', startRevision: Number(startRevision), prevKv: true };
        const watch = recorder.watch(client, now(), request, { granularity: 'event' });
        this.#watch = watch;
        const subscription = this.#client.watch(prefix(''), { startRevision, prevKv: true }).subscribe({
          next: (event) => this.#onEvent(watch, event),
          error: () => {
            // The start revision was compacted, or the client was closed.
            this.#close();
            void this.#begin();
          },
        });
        this.#unsubscribe = () => subscription.unsubscribe();
        return;
      } catch (error) {
        if (!isConclaveError(error)) throw error;
        await new Promise((resolve) => setTimeout(resolve, 50));
      }
    }
  }

  #onEvent(watch: OpenWatch, event: WatchEvent): void {
    this.#revision = event.revision;
    const recorded = { type: event.type, kv: shown(event.kv), ...(event.prevKv !== undefined && { prevKv: shown(event.prevKv) }) };
    watch.message({ type: 'events', time: this.#recording.now(), revision: Number(event.revision), events: [recorded] });
  }

  #close(): void {
    this.#watch?.message({ type: 'closed', time: this.#recording.now() });
    this.#watch = undefined;
  }
}

function shown(kv: WatchEvent['kv']): KeyValue {
  const { key, value, createRevision, modRevision, version, lease } = kv;
  return {
    key,
    value,
    createRevision: Number(createRevision),
    modRevision: Number(modRevision),
    version: Number(version),
    ...(lease !== 0n && { lease: `${lease}` }),
  };
}
