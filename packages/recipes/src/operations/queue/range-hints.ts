import type { KeyValue } from '@conclave/sdk';

/** Number of entries that a read of an unknown range takes, so that the next reads know where to end. */
export const readAhead = 500;

interface Hints {
  /** Last entry that the latest count has read from the start of the range. */
  head?: Buffer;
  /** Last entry that the latest page has read ahead. */
  page?: Buffer;
}

/**
 * Remembers where earlier reads have found queues and entries. etcd visits the whole range of a list, whatever its limit, so a read is
 * cheap only if it knows where to end. An outdated hint costs time, and never changes a result.
 */
export class RangeHints {
  readonly #queues = new Map<string, { readonly delayed: Hints; readonly dead: Hints }>();

  /** Names of the queues that existed when they were last counted. */
  get names(): readonly string[] {
    return [...this.#queues.keys()];
  }

  /** Notes the first delayed and dead entries of a queue. */
  counted(name: string, first: Readonly<Record<'delayed' | 'dead', readonly KeyValue[]>>): void {
    const hints = this.#queues.getOrInsert(name, { delayed: {}, dead: {} });
    for (const state of ['delayed', 'dead'] as const) setHint(hints[state], 'head', first[state]);
  }

  /** Notes the entries that a page has read. */
  paged(name: string, state: 'delayed' | 'dead', entries: readonly KeyValue[]): void {
    if (entries.length === 0) return;
    const hints = this.#queues.getOrInsert(name, { delayed: {}, dead: {} });
    setHint(hints[state], 'page', entries);
  }

  forget(name: string): void {
    this.#queues.delete(name);
  }

  /** Returns the keys of the remembered entries, in their order. */
  of(name: string, state: 'delayed' | 'dead'): Buffer[] {
    return Object.values<Buffer>({ ...this.#queues.get(name)?.[state] }).sort(Buffer.compare);
  }
}

function setHint(hints: Hints, kind: keyof Hints, entries: readonly KeyValue[]): void {
  const last = entries.at(-1);
  if (last === undefined) delete hints[kind];
  else hints[kind] = Buffer.from(last.keyBytes);
}
