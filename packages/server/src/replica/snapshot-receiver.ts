import type { MemberId } from '@conclave/raft';
import { isError } from '@conclave/wire';
import { doubling, Histogram } from '../histogram.ts';
import type { Snapshots, SnapshotWriter } from '../storage/contract.ts';
import type { SnapshotAck, SnapshotChunk } from '../transport/packet.ts';
import type { ReplicaContext } from './options.ts';

type ReceiverContext = Pick<ReplicaContext<never>, 'id' | 'runtime' | 'raft' | 'loop'>;
type Send = (to: MemberId, ack: SnapshotAck) => void;

/** Bytes of chunks kept ahead of the next one: somewhat more than a sender's window. */
const aheadBytesMax = 4 * 1024 * 1024;

/** A snapshot being received. */
interface Reception {
  readonly from: MemberId;
  readonly term: number;
  readonly id: number;
  readonly snapshot: SnapshotChunk['snapshot'];
  readonly startedAt: number;
  /** Undefined until its file is ready. */
  writer: SnapshotWriter | undefined;
  /** Chunks not written yet, by sequence number. */
  readonly chunks: Map<number, SnapshotChunk>;
  chunkBytes: number;
  isBusy: boolean;
}

/**
 * Receives the leader's snapshot. Chunks may arrive in any order and more than once. When the snapshot is complete, verified and durable, raft gets
 * it. A damaged snapshot is refused and deleted, and the leader sends another.
 */
export class SnapshotReceiver {
  /** Counts for `/metrics`: durations of whole receptions, and of writing and flushing a chunk. */
  readonly counts: Readonly<Record<'saves' | 'flushes', Histogram>> = { saves: new Histogram(doubling(0.1, 10)), flushes: new Histogram() };
  readonly #context: ReceiverContext;
  readonly #snapshots: Pick<Snapshots, 'receive'>;
  readonly #send: Send;
  #reception: Reception | undefined;
  /** Last confirmation, sent again if it was lost. */
  #finished: { readonly from: MemberId; readonly ack: SnapshotAck } | undefined;

  constructor(context: ReceiverContext, snapshots: Pick<Snapshots, 'receive'>, send: Send) {
    this.#context = context;
    this.#snapshots = snapshots;
    this.#send = send;
  }

  get isReceiving(): boolean {
    return this.#reception?.term === this.#context.raft.term;
  }

  receive(from: MemberId, chunk: SnapshotChunk): void {
    const { raft } = this.#context;
    const { term, id, snapshot } = chunk;
    if (term !== raft.term || from !== raft.leader) return;
    if (this.#finished?.from === from && this.#finished.ack.id === id && this.#finished.ack.term === term) {
      this.#send(from, this.#finished.ack);
    } else if (snapshot.index <= raft.commitIndex) {
      this.#send(from, { kind: 'snapshotAck', term, id, next: 0, isRefused: true });
    } else {
      this.#keep(this.#receptionOf(from, chunk), chunk);
    }
  }

  #receptionOf(from: MemberId, { term, id, snapshot }: SnapshotChunk): Reception {
    const current = this.#reception;
    if (current?.from === from && current.term === term && current.id === id && current.snapshot.index === snapshot.index) return current;
    const startedAt = this.#context.runtime.monotonic();
    const reception: Reception = {
      from,
      term,
      id,
      snapshot,
      startedAt,
      writer: undefined,
      chunks: new Map(),
      chunkBytes: 0,
      isBusy: false,
    };
    this.#reception = reception;
    this.#context.runtime.log.info({ leader: from.toString(16), index: snapshot.index }, 'receiving a snapshot');
    return reception;
  }

  #keep(reception: Reception, chunk: SnapshotChunk): void {
    const { writer, chunks } = reception;
    const next = writer?.next ?? 0;
    const isNews = chunk.sequence >= next && !chunks.has(chunk.sequence);
    if (isNews && (chunk.sequence === next || reception.chunkBytes + chunk.bytes.length <= aheadBytesMax)) {
      chunks.set(chunk.sequence, chunk);
      reception.chunkBytes += chunk.bytes.length;
    }
    if (reception.isBusy) return;
    // A chunk or a confirmation was lost.
    if (writer !== undefined && !chunks.has(writer.next)) this.#acknowledge(reception, writer.next);
    else this.#begin(reception);
  }

  #begin(reception: Reception): void {
    reception.isBusy = true;
    this.#write(reception).then(
      (written) => this.#context.loop.run(() => this.#settled(reception, written)),
      (cause: unknown) => this.#context.loop.run(() => this.#failed(reception, cause)),
    );
  }

  /** Writes the chunks that follow without a gap, and confirms each once it is durable. @returns their number */
  async #write(reception: Reception): Promise<number> {
    const { loop, runtime } = this.#context;
    reception.writer ??= await this.#snapshots.receive(reception.snapshot, reception.id);
    const { writer } = reception;
    for (let written = 0; ; written++) {
      for (const sequence of reception.chunks.keys()) if (sequence < writer.next) this.#take(reception, sequence);
      const chunk = this.#take(reception, writer.next);
      if (chunk === undefined || !this.#isCurrent(reception)) return written;
      if (chunk.isLast) {
        await writer.finish();
        this.counts.saves.observe(runtime.monotonic() - reception.startedAt);
        loop.run(() => this.#install(reception, chunk.sequence + 1));
        return written;
      }
      const startedAt = runtime.monotonic();
      await writer.write(chunk.bytes);
      this.counts.flushes.observe(runtime.monotonic() - startedAt);
      loop.run(() => this.#acknowledge(reception, writer.next));
    }
  }

  #take(reception: Reception, sequence: number): SnapshotChunk | undefined {
    const chunk = reception.chunks.get(sequence);
    if (chunk === undefined) return undefined;
    reception.chunks.delete(sequence);
    reception.chunkBytes -= chunk.bytes.length;
    return chunk;
  }

  #isCurrent(reception: Reception): boolean {
    return this.#reception === reception;
  }

  #settled(reception: Reception, written: number): void {
    reception.isBusy = false;
    if (!this.#isCurrent(reception)) return;
    const { writer, chunks } = reception;
    if (chunks.has(writer!.next)) this.#begin(reception);
    // A chunk is missing, or only duplicates arrived.
    else if (chunks.size > 0 || written === 0) this.#acknowledge(reception, writer!.next);
  }

  #acknowledge({ from, term, id }: Reception, next: number): void {
    this.#send(from, { kind: 'snapshotAck', term, id, next, isRefused: false });
  }

  /** Confirms the last chunk only when raft has the snapshot: the leader relies on it from then on. */
  #install(reception: Reception, next: number): void {
    if (!this.#isCurrent(reception)) return;
    this.#reception = undefined;
    const { id: self, raft } = this.#context;
    const { from, term, id, snapshot } = reception;
    raft.step({ type: 'installSnapshot', from, to: self, term, snapshot });
    const isTaken = raft.commitIndex >= snapshot.index;
    const ack: SnapshotAck = { kind: 'snapshotAck', term, id, next, isRefused: !isTaken };
    this.#finished = { from, ack };
    this.#send(from, ack);
  }

  /** Refuses a damaged snapshot, so that it is sent again. Any other error is the disk's and ends the member. */
  #failed(reception: Reception, cause: unknown): void {
    if (!isCorruption(cause)) throw cause;
    reception.isBusy = false;
    const { runtime, loop } = this.#context;
    const { from, term, id, snapshot, writer } = reception;
    runtime.log.error(
      { code: 'CONCLAVE_DATA_CORRUPT', leader: from.toString(16), index: snapshot.index, err: cause },
      'refused a damaged snapshot. If this repeats, check the disks and the memory of this member and of the leader',
    );
    if (this.#isCurrent(reception)) this.#reception = undefined;
    const refuse = (): void => this.#send(from, { kind: 'snapshotAck', term, id, next: 0, isRefused: true });
    writer?.abandon().then(
      () => loop.run(refuse),
      (error: unknown) => loop.run(() => this.#failed(reception, error)),
    );
  }

  /** Stops receiving. The transfer can be continued later. */
  end(): void {
    this.#reception = undefined;
  }
}

function isCorruption(cause: unknown): boolean {
  return isError(cause) && 'code' in cause && cause.code === 'snapshot-corrupt';
}
