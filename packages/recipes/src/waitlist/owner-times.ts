import type { Namespace } from '@conclave/sdk';

/** Held key of an owner. Each extension gives it a new `modRevision`. */
export interface TimedKey {
  readonly lease: bigint;
  readonly modRevision: bigint;
}

interface Reading {
  /** Latest revision whose extensions the reading includes. */
  readonly revision: bigint;
  readonly readAt: number;
  readonly endsAt: number;
}

/** Number of leases that a list asks for their time, and a feed in each `roundMs`. */
const askedMax = 500;
const roundMs = 2_000;
/** Age at which a time is read again, because a new leader of the store starts it again without any write. */
const staleMs = 30_000;
/** The store answers in whole seconds, so two readings of one end differ by up to this. */
const jitterMs = 1_500;

/** Ends of the leases of owners' locks, by the clock of this process. */
export class OwnerTimes {
  readonly #runtime: Namespace['runtime'];
  readonly #readings = new Map<bigint, Reading>();
  #round = { startedAt: Number.NEGATIVE_INFINITY, asked: 0 };

  constructor(runtime: Namespace['runtime']) {
    this.#runtime = runtime;
  }

  /** @param revision - revision that the store had before it was asked */
  note(lease: bigint, ttlSeconds: number, revision: bigint): void {
    const readAt = this.#runtime.wall();
    const before = this.#readings.get(lease)?.endsAt ?? Number.NEGATIVE_INFINITY;
    const endsAt = readAt + Math.max(0, ttlSeconds) * 1_000;
    this.#readings.set(lease, { revision, readAt, endsAt: Math.abs(endsAt - before) <= jitterMs ? before : endsAt });
  }

  /** Returns null if the time was not read since the last extension. */
  endOf(key: TimedKey): string | null {
    const reading = this.#readingOf(key);
    return reading === undefined ? null : new Date(reading.endsAt).toISOString();
  }

  /** Returns the keys to ask for now, one for each lease: first those without a time, in the given order. Forgets all other leases. */
  due(keys: readonly TimedKey[]): TimedKey[] {
    const byLease = new Map(keys.map((key) => [key.lease, key]));
    for (const lease of this.#readings.keys()) if (!byLease.has(lease)) this.#readings.delete(lease);
    const now = this.#runtime.wall();
    const startedAt = this.#runtime.monotonic();
    if (startedAt - this.#round.startedAt >= roundMs) this.#round = { startedAt, asked: 0 };
    const due = [...byLease.values()]
      .map((key) => ({ key, ...(this.#readingOf(key) ?? { readAt: 0, endsAt: 0 }) }))
      .filter(({ readAt, endsAt }) => now - readAt >= (now > endsAt ? roundMs : staleMs))
      .sort((one, other) => one.readAt - other.readAt)
      .slice(0, askedMax - this.#round.asked);
    this.#round.asked += due.length;
    return due.map(({ key }) => key);
  }

  #readingOf({ lease, modRevision }: TimedKey): Reading | undefined {
    const reading = this.#readings.get(lease);
    return reading !== undefined && reading.revision >= modRevision ? reading : undefined;
  }
}
