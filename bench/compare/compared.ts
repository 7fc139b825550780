// Operations that the comparison runs with each client library.

export type ClientName = 'ours' | 'etcd3';

export interface Comparison {
  /** Number of the test, from 1 to 9. */
  readonly item: number;
  readonly measure: string;
  readonly bar: string;
  readonly ours: Cell;
  readonly etcd3: Cell;
}

export interface Cell {
  readonly text: string;
  /** Whether the target is met; undefined if there is none. */
  readonly isMet?: boolean | undefined;
}

export interface Event {
  readonly revision: number;
  readonly key: string;
  /** Undefined if the key was deleted. */
  readonly value: string | undefined;
}

export interface Watching {
  /** Error with which the watch ended. */
  readonly failure: unknown;
  stop(): Promise<void>;
}

export interface Mirror {
  contents(): ReadonlyMap<string, string>;
  /** Number of notifications that the copy was read again or is no longer kept. */
  readonly notices: number;
  stop(): Promise<void>;
}

export interface KeptLease {
  /** Resolves when the client reports the loss of the lease. */
  readonly lost: Promise<void>;
}

export interface ComparedClient extends AsyncDisposable {
  put(key: string, value: string | Buffer): Promise<unknown>;
  get(key: string): Promise<string | undefined>;
  /** Puts the key if it is missing. Returns false if it exists. */
  create(key: string, value: string): Promise<boolean>;
  /** Increments a number with the client's software transaction. */
  increment(key: string): Promise<unknown>;
  /** Reads all keys under a prefix, and returns their number. */
  list(prefix: string): Promise<number>;
  watch(prefix: string, startRevision: number | undefined, listener: (event: Event) => void): Promise<Watching>;
  /** Watches each key, with as little overhead as the client allows. Resolves when all watches are created. */
  watchEach(keys: readonly string[]): Promise<void>;
  /** Calls `take` for each event, one at a time. */
  consume(prefix: string, startRevision: number, take: (event: Event) => Promise<void>): Promise<Watching>;
  /** Keeps a local copy of the keys under a prefix, as the client's documentation recommends. */
  mirror(prefix: string): Promise<Mirror>;
  /** Puts a key under a lease that the client keeps alive. */
  lease(ttlSeconds: number, key: string): Promise<KeptLease>;
  /** Keeps a key for as long as the client runs, as the client's documentation recommends. */
  register(key: string, value: string, ttlSeconds: number): Promise<void>;
  /** Stays a candidate for as long as the client runs, as the client's documentation recommends. */
  stand(election: string, value: string, ttlSeconds: number): Promise<void>;
  /** Returns true if the error does not claim that the write failed. */
  leavesOpen(error: unknown): boolean;
}

export interface ConnectCompared {
  readonly hosts: readonly string[];
  readonly credentials?: { readonly username: string; readonly password: string } | undefined;
  /** Removes the client's limit on the size of received messages. */
  readonly isUnlimited?: boolean | undefined;
}

export const clientNames: readonly ClientName[] = ['ours', 'etcd3'];

/** Runs `ask` with both clients, one after the other. */
export async function ofBoth<T>(ask: (name: ClientName) => Promise<T>): Promise<Record<ClientName, T>> {
  return { ours: await ask('ours'), etcd3: await ask('etcd3') };
}

export function cell(text: string, isMet?: boolean): Cell {
  return { text, isMet };
}

export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
