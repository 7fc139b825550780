import { Event_EventType as EventType, KV, Watch } from '@conclave/protocol';
import { eventually, type RawClient } from '@conclave/testkit';
import {
  type Acknowledgement,
  acknowledged,
  answered,
  bytes,
  LeaseWriter,
  prefixOf,
  TwinWriter,
  text,
  type Writer,
  watched,
} from './writers.ts';

/** Limits for the content of a disk whose power was cut between two instants. */
export interface Bounds {
  /** Steps acknowledged before the first instant, by writer. */
  readonly acknowledged: readonly number[];
  /** Steps started before the second instant, by writer. */
  readonly begun: readonly number[];
  /** Length of the ledger's history before the first instant. */
  readonly history: number;
  /** Highest acknowledged revision. */
  readonly revision: number;
  /** Highest revision of an acknowledged compaction. */
  readonly compacted: number;
  /** Highest revision of a started compaction. */
  readonly compacting: number;
}

const historyKept = 150;
const compactEvery = 40;
const failuresMax = 400;

/** Runs the writers, records their acknowledgements, and checks the store against them after power cuts. */
export class Ledger {
  readonly #writers: readonly Writer[];
  #acknowledged: number[];
  #begun: number[];
  #history: Acknowledgement[] = [];
  #revision = 0;
  #compacted = 0;
  #compacting = 0;
  #total = 0;
  #onStep: (() => void) | undefined;
  #isStopping = false;

  /** `fillers` is the number of writers of large values, which make the log reach its largest segments and reuse them. */
  constructor(fillers: number) {
    this.#writers = [
      ...[10, 300, 1000, 5000].map((padding, at) => new TwinWriter(`${watched}twins${at}`, padding)),
      new LeaseWriter(`${watched}leases0`, 1_000_000n),
      new LeaseWriter(`${watched}leases1`, 9_000_000n),
      ...Array.from({ length: fillers }, (_, at) => new TwinWriter(`filler${at}`, 300_000 + at * 150_000)),
    ];
    this.#acknowledged = this.#writers.map(() => 0);
    this.#begun = this.#writers.map(() => 0);
  }

  /** Number of acknowledged steps. */
  get total(): number {
    return this.#total;
  }

  /**
   * Runs all writers until {@link stop}, distributed over the clients. Rejects if a step keeps failing.
   */
  async write(clients: readonly RawClient[]): Promise<void> {
    this.#isStopping = false;
    const loops = this.#writers.map((writer, at) => this.#loop(writer, at, clients));
    await Promise.all(loops);
  }

  /** Ends the writers. Their steps may fail from now on. */
  stop(): void {
    this.#isStopping = true;
  }

  /** Resolves synchronously with the acknowledgement of the `count`th step from now. */
  steps(count: number): Promise<void> {
    const until = this.#total + count;
    return new Promise((resolve) => {
      this.#onStep = () => {
        if (this.#total >= until) resolve();
      };
    });
  }

  /** Current state. The bounds of a power cut combine the states before and after it. */
  get now(): Bounds {
    return {
      acknowledged: [...this.#acknowledged],
      begun: [...this.#begun],
      history: this.#history.length,
      revision: this.#revision,
      compacted: this.#compacted,
      compacting: this.#compacting,
    };
  }

  /**
   * Compares the store with the bounds. Returns the exact state that was found, because data that was once read must stay.
   *
   * @throws if acknowledged data is missing, or the store contains data that was never written
   */
  async check(client: RawClient, bounds: Bounds): Promise<Bounds> {
    const steps = await Promise.all(this.#writers.map((writer, at) => this.#stepsFound(writer, at, client, bounds)));
    const marker = await acknowledged(answered(() => client.unary(KV.methods.put, { key: bytes(`${watched}marker`), value: bytes('-') })));
    const revision = marker.header?.revision ?? 0;
    if (revision <= bounds.revision) throw new Error(`the next revision is ${revision}, but ${bounds.revision} was acknowledged`);
    await this.#checkHistory(client, bounds, revision);
    await checkCompaction(client, bounds);
    return { ...bounds, acknowledged: steps, begun: steps, revision };
  }

  /** Continues from the state that was found on a disk, and drops later records. */
  goOnFrom(found: Bounds): void {
    this.#acknowledged = [...found.acknowledged];
    this.#begun = [...found.begun];
    this.#history = this.#history.slice(0, found.history);
    this.#revision = found.revision;
    // A started compaction may have happened, so older history is not checked.
    this.#compacted = found.compacted;
    this.#compacting = found.compacting;
  }

  async #loop(writer: Writer, first: number, clients: readonly RawClient[]): Promise<void> {
    for (let turn = first, failures = 0; !this.#isStopping;) {
      const client = clients[turn % clients.length] as RawClient;
      const n = (this.#acknowledged[first] ?? 0) + 1;
      this.#begun[first] = n;
      try {
        const acknowledgement = await writer.step(n, client, failures > 0);
        this.#acknowledged[first] = n;
        this.#total++;
        // After a failed attempt, it is unknown which revision made the change.
        if (acknowledgement !== undefined && failures === 0) this.#remember(writer, acknowledgement);
        failures = 0;
        this.#onStep?.();
        if (first === 0 && n % compactEvery === 0) await this.#compact(client);
      } catch (error) {
        if (this.#isStopping) return;
        // Calls fail while a member is down or the cluster has no leader, and time out on a slow disk.
        if (++failures > failuresMax) throw error;
        turn++;
        await new Promise((resolve) => setTimeout(resolve, 50));
      }
    }
  }

  #remember(writer: Writer, acknowledgement: Acknowledgement): void {
    this.#revision = Math.max(this.#revision, acknowledgement.revision);
    if (writer.name.startsWith(watched)) this.#history.push(acknowledgement);
  }

  async #compact(client: RawClient): Promise<void> {
    const revision = this.#revision - historyKept;
    if (revision <= this.#compacting) return;
    this.#compacting = revision;
    const { code } = await client.unary(KV.methods.compact, { revision });
    if (code === 0) this.#compacted = revision;
  }

  async #stepsFound(writer: Writer, at: number, client: RawClient, bounds: Bounds): Promise<number> {
    const low = bounds.acknowledged[at] ?? 0;
    const high = bounds.begun[at] ?? 0;
    let found = '';
    try {
      // Repeated, because a follower asks the leader for the keys of a lease, and the leader may have applied fewer entries.
      // The number of looks is limited, because the check of the proof itself expects lost writes.
      let looks = 0;
      const steps = await eventually('the store matches a step', async () => {
        if (++looks > 250) throw new Error('the store matches no step');
        found = await writer.found(client);
        // Starts with the latest step. If two steps lead to the same state, the next one must not repeat the later step.
        for (let n = high; n >= low; n--) if (writer.expected(n) === found) return { n };
        return undefined;
      });
      return steps.n;
    } catch (error) {
      const what = `${writer.name}: found ${found}, but step ${low} was acknowledged (${writer.expected(low)}), and step ${high} was the last one started`;
      throw new Error(what, { cause: error });
    }
  }

  /** Checks that a watch returns every acknowledged change that was not compacted, at its acknowledged revision. */
  async #checkHistory(client: RawClient, bounds: Bounds, until: number): Promise<void> {
    const from = bounds.compacting + 1;
    const events = await eventsByRevision(client, from, until);
    for (const { revision, events: wanted } of this.#history.slice(0, bounds.history)) {
      if (revision < from) continue;
      const was = events.get(revision) ?? 'nothing';
      if (was !== wanted) throw new Error(`revision ${revision}: acknowledged ${wanted}, but the watch returned ${was}`);
    }
  }
}

async function eventsByRevision(client: RawClient, from: number, until: number): Promise<ReadonlyMap<number, string>> {
  const events = new Map<number, string>();
  using stream = client.stream(Watch.methods.watch);
  stream.send({ createRequest: { ...prefixOf(watched), startRevision: from } });
  for (;;) {
    const message = await stream.next();
    if (message.canceled)
      throw new Error(`the history from revision ${from} is missing: ${message.cancelReason} ${message.compactRevision}`);
    for (const { type, kv } of message.events) {
      const revision = kv?.modRevision ?? 0;
      if (revision >= until) return events;
      const key = text(kv?.key ?? new Uint8Array());
      const shown = type === EventType.DELETE ? `delete ${key}` : `put ${key} ${Number.parseInt(text(kv?.value ?? new Uint8Array()), 10)}`;
      const before = events.get(revision);
      events.set(revision, before === undefined ? shown : `${before}, ${shown}`);
    }
  }
}

async function checkCompaction(client: RawClient, { compacted, compacting }: Bounds): Promise<void> {
  const read = (revision: number): Promise<{ readonly code: number; readonly message: string }> =>
    answered(() => client.unary(KV.methods.range, { key: bytes(`${watched}marker`), revision }));
  if (compacted > 1 && (await read(compacted - 1)).code === 0)
    throw new Error(`the acknowledged compaction at revision ${compacted} was lost`);
  const after = await read(Math.max(compacting, 1));
  if (after.code !== 0) throw new Error(`revision ${compacting} cannot be read, although no later one was compacted: ${after.message}`);
}
