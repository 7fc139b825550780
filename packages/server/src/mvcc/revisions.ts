import { refusal } from '../refusal.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';

/** The compact revision when nothing was ever compacted. As in etcd, this allows one compaction at revision 0. */
export const neverCompacted = -1;

/**
 * The range of revisions that can be read, and the pins of reads that need old ones.
 *
 * Invariant: neverCompacted <= compacted <= current. Neither ever decreases.
 */
export class Revisions {
  #current: number;
  #written: number;
  #compacted: number;
  /** Number of times that a snapshot has replaced history. */
  #epoch = 0;
  /** Revisions that reads in progress depend on, with the number of reads at each. There are few at any time. */
  readonly #pins = new Map<number, number>();

  constructor(current: number, compacted: number) {
    this.#current = current;
    this.#written = current;
    this.#compacted = compacted;
    checkBounds(current, compacted);
  }

  /** Revision of the last txn that has ended; 1 in a new store. */
  get current(): number {
    return this.#current;
  }

  /** Revision that the rows of `head` show: one above {@link current} from the first write of a txn until its end. */
  get written(): number {
    return this.#written;
  }

  /** Reads below this revision are refused; {@link neverCompacted} when none are. */
  get compacted(): number {
    return this.#compacted;
  }

  /** A read that began in one epoch cannot continue in another, because the rows it pinned may be gone. */
  get epoch(): number {
    return this.#epoch;
  }

  /** @throws StatusError `request-timeout-applied-index` when history was replaced since `epoch`. */
  checkEpoch(epoch: number): void {
    if (epoch !== this.#epoch) throw refusal('request-timeout-applied-index');
  }

  /** Takes over the revisions of a snapshot that has replaced history. */
  replace(current: number, compacted: number): void {
    checkBounds(current, compacted);
    if (current < this.#current || compacted < this.#compacted) {
      throw new Error(
        `a snapshot at revision ${current}, compacted at ${compacted}, cannot replace revision ${this.#current}, compacted at ${this.#compacted}`,
      );
    }
    this.#current = current;
    this.#written = current;
    this.#compacted = compacted;
    this.#epoch++;
  }

  /** Begins the next revision. Only its txn sees it until {@link publish}. */
  advance(): void {
    if (this.#current >= Number.MAX_SAFE_INTEGER) throw new Error('the revision is beyond 2^53-1');
    this.#written = this.#current + 1;
  }

  publish(): void {
    this.#current = this.#written;
  }

  compact(revision: number): void {
    if (revision <= this.#compacted) throw refusal('compacted');
    if (revision > this.#current) throw refusal('future-revision');
    this.#compacted = revision;
  }

  /** Returns the revision that a read of `requested` sees. 0 and below mean the latest. */
  resolve(requested: number): number {
    if (requested > this.#current) throw refusal('future-revision');
    if (requested <= 0) return this.#current;
    if (requested < this.#compacted) throw refusal('compacted');
    return requested;
  }

  /**
   * Keeps the rows that a read at `revision` needs in storage until the returned function is called, whatever is compacted. The
   * log decides the compact revision and never waits; only the removal of rows does.
   */
  pin(revision: number): () => void {
    this.#pins.set(revision, (this.#pins.get(revision) ?? 0) + 1);
    let held = true;
    return () => {
      if (held) this.#unpin(revision);
      held = false;
    };
  }

  /** Returns true if a read in progress needs a revision below `revision`. */
  isPinnedBelow(revision: number): boolean {
    for (const pinned of this.#pins.keys()) if (pinned < revision) return true;
    return false;
  }

  get pinCount(): number {
    return [...this.#pins.values()].reduce((sum, reads) => sum + reads, 0);
  }

  #unpin(revision: number): void {
    const reads = this.#pins.get(revision) ?? 0;
    if (reads > 1) this.#pins.set(revision, reads - 1);
    else this.#pins.delete(revision);
  }
}

function checkBounds(current: number, compacted: number): void {
  if (compacted > current) throw new StateCorruptionError(`compacted at ${compacted}, beyond the current revision ${current}`);
}
