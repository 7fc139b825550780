import { Compare_CompareResult, Compare_CompareTarget, KV, Lease, StatusCode } from '@conclave/protocol';
import type { Answer, RawClient } from '@conclave/testkit';

/** Acknowledged change. */
export interface Acknowledgement {
  readonly revision: number;
  /** Events of this revision, in the format of the ledger's history check. */
  readonly events: string;
}

/** Changes its own keys in a fixed order of steps, so that the content of the store shows which steps were applied. */
export interface Writer {
  readonly name: string;
  /**
   * Performs step `n`, counted from 1. `isRepeated` is true if an earlier attempt failed, and may have been applied. Returns
   * undefined if the step is acknowledged without a new revision.
   *
   * @throws if the step is not acknowledged
   */
  step(n: number, client: RawClient, isRepeated: boolean): Promise<Acknowledgement | undefined>;
  /** Describes the content of the store after `n` steps. */
  expected(n: number): string;
  /** Describes the current content of the store. */
  found(client: RawClient): Promise<string>;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder();
export const bytes = (text: string): Uint8Array => encoder.encode(text);
export const text = (value: Uint8Array): string => decoder.decode(value);

/** Prefix of all keys whose history is checked. */
export const watched = 'watched/';

export async function acknowledged<O>(answer: Promise<Answer<O>>): Promise<O>;
/** Returns undefined if the error message contains `doneBefore`, which shows that an earlier attempt was applied. */
export async function acknowledged<O>(answer: Promise<Answer<O>>, doneBefore: string | undefined): Promise<O | undefined>;
export async function acknowledged<O>(answer: Promise<Answer<O>>, doneBefore?: string): Promise<O | undefined> {
  const { response, code, message } = await answer;
  if (response !== undefined) return response;
  if (doneBefore !== undefined && message.includes(doneBefore)) return undefined;
  throw new Error(`not acknowledged: ${code} ${message}`);
}

/** Timeout for responses. A start may take this long. */
const answerWithinMs = 30_000;

/**
 * Repeats an idempotent request while the cluster is unavailable or times out. After a start it may have no leader yet, or a slow
 * disk.
 */
export async function answered<O>(ask: () => Promise<Answer<O>>): Promise<Answer<O>> {
  for (const until = performance.now() + answerWithinMs; ;) {
    const answer = await ask();
    const isOpen = answer.code === StatusCode.UNAVAILABLE || answer.code === StatusCode.DEADLINE_EXCEEDED;
    if (!isOpen || performance.now() > until) return answer;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

/**
 * Writes the number of its step to two keys in one transaction. Every tenth step deletes both. `padding` is the number of bytes
 * added to the values.
 *
 * Each transaction requires the state after the previous step. Otherwise, a delayed first attempt of a repeated step could
 * overwrite the next one.
 */
export class TwinWriter implements Writer {
  readonly name: string;
  readonly #padding: string;

  constructor(name: string, padding: number) {
    this.name = name;
    this.#padding = `:${name}`.repeat(Math.ceil(padding / (name.length + 1))).slice(0, padding);
  }

  async step(n: number, client: RawClient): Promise<Acknowledgement | undefined> {
    const keys = this.#keys.map(bytes);
    const [key] = keys;
    const value = bytes(`${n}${this.#padding}`);
    const success = keys.map((each) => (n % 10 === 0 ? { requestDeleteRange: { key: each } } : { requestPut: { key: each, value } }));
    const compare = [{ key, target: Compare_CompareTarget.VERSION, result: Compare_CompareResult.EQUAL, version: (n - 1) % 10 }];
    const failure = [{ requestRange: { key, keysOnly: true } }];
    const { header, succeeded, responses } = await acknowledged(client.unary(KV.methods.txn, { compare, success, failure }));
    if (!succeeded) {
      const version = responses[0]?.responseRange?.kvs[0]?.version ?? 0;
      if (version !== n % 10) throw new Error(`step ${n} of ${this.name} found version ${version}`);
      return undefined;
    }
    const events = n % 10 === 0 ? this.#keys.map((each) => `delete ${each}`) : this.#keys.map((each) => `put ${each} ${n}`);
    return { revision: header?.revision ?? 0, events: events.join(', ') };
  }

  expected(n: number): string {
    return n % 10 === 0 ? 'nothing' : `${n} twice`;
  }

  async found(client: RawClient): Promise<string> {
    const { kvs } = await acknowledged(answered(() => client.unary(KV.methods.range, prefixOf(`${this.name}/`))));
    if (kvs.length === 0) return 'nothing';
    const values = kvs.map(({ value }) => text(value));
    const n = Number.parseInt(values[0] ?? '', 10);
    return values.length === 2 && values.every((value) => value === `${n}${this.#padding}`)
      ? `${n} twice`
      : `neither nothing nor twins: ${kvs.map(({ key, value }) => `${text(key)}=${text(value).slice(0, 20)}`).join()}`;
  }

  get #keys(): readonly string[] {
    return [`${this.name}/a`, `${this.name}/b`];
  }
}

const ttl = 100_000;

/** Grants a lease, puts two keys under it, one after the other, and revokes it. */
export class LeaseWriter implements Writer {
  readonly name: string;
  readonly #firstId: bigint;

  constructor(name: string, firstId: bigint) {
    this.name = name;
    this.#firstId = firstId;
  }

  async step(n: number, client: RawClient, isRepeated: boolean): Promise<Acknowledgement | undefined> {
    const lease = this.#firstId + BigInt(Math.floor((n - 1) / 4));
    const a = `${this.name}/a`;
    const b = `${this.name}/b`;
    switch (n % 4) {
      case 1:
        await acknowledged(client.unary(Lease.methods.leaseGrant, { id: lease, ttl }), isRepeated ? 'already exists' : undefined);
        return undefined;
      case 2:
      case 3: {
        const key = n % 4 === 2 ? a : b;
        const { header } = await acknowledged(client.unary(KV.methods.put, { key: bytes(key), value: bytes(`${n}`), lease }));
        return { revision: header?.revision ?? 0, events: `put ${key} ${n}` };
      }
      default: {
        const revoked = await acknowledged(client.unary(Lease.methods.leaseRevoke, { id: lease }), isRepeated ? 'not found' : undefined);
        return { revision: revoked?.header?.revision ?? 0, events: `delete ${a}, delete ${b}` };
      }
    }
  }

  expected(n: number): string {
    const lease = this.#firstId + BigInt(Math.floor((n - 1) / 4));
    return n % 4 === 0 ? 'none' : `lease ${lease} with ${(n % 4) - 1} keys, ${(n % 4) - 1} there`;
  }

  async found(client: RawClient): Promise<string> {
    // Starts with a linearizable read. A member that has just started would list its leases before it has caught up.
    const { kvs } = await acknowledged(answered(() => client.unary(KV.methods.range, prefixOf(`${this.name}/`))));
    const { leases } = await acknowledged(answered(() => client.unary(Lease.methods.leaseLeases, {})));
    const own = leases.map(({ id }) => id).filter((id) => id >= this.#firstId && id < this.#firstId + 1_000_000n);
    if (own.length === 0 && kvs.length === 0) return 'none';
    const attached = await Promise.all(
      own.map(
        async (id) => (await acknowledged(answered(() => client.unary(Lease.methods.leaseTimeToLive, { id, keys: true })))).keys.length,
      ),
    );
    return `lease ${own.join(' and ')} with ${attached.join(' and ')} keys, ${kvs.length} there`;
  }
}

export function prefixOf(prefix: string): { readonly key: Uint8Array; readonly rangeEnd: Uint8Array } {
  const rangeEnd = bytes(prefix);
  rangeEnd[rangeEnd.length - 1] = (rangeEnd.at(-1) ?? 0) + 1;
  return { key: bytes(prefix), rangeEnd };
}
