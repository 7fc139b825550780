import { type Event, Event_EventType as EventType, type KeyValue as WireKeyValue } from '@conclave/protocol';
import { IdMap } from '../kv/id-map.ts';
import type { KeyPrefix } from '../kv/key-range.ts';
import { KeyValue } from '../kv/key-value.ts';
import { idOf } from '../kv/text.ts';
import type { Slices } from '../timing/slices.ts';
import type { ViewChange, ViewResync } from './view-change.ts';
import type { IndexFunction } from './view-options.ts';

/** Matches a key that is its own id. Converting it to bytes would take several times as long as finding it. */
export const ascii: RegExp = /^[ -~]+$/;

/** New content of a view. */
export interface Replacement {
  readonly content: Content;
  /** A `resync` and the differences from the previous content. Empty for the first content. */
  readonly changes: readonly (ViewChange | ViewResync)[];
}

/** Content of a view: its keys by id, and by each index. */
export class ViewStore {
  readonly #prefix: KeyPrefix;
  readonly #indexes: Readonly<Record<string, IndexFunction>>;
  #content: Content;

  constructor(prefix: KeyPrefix, indexes: Readonly<Record<string, IndexFunction>>) {
    this.#prefix = prefix;
    this.#indexes = indexes;
    this.#content = new Content(indexes);
  }

  get size(): number {
    return this.#content.kvs.size;
  }

  /** True while every key has been its own id. Text that is found as an id then needs no check. */
  get hasOnlyAscii(): boolean {
    return this.#content.hasOnlyAscii;
  }

  /** @param id - id of the key without the namespace */
  get(id: string): KeyValue | undefined {
    return this.#content.kvs.get(id);
  }

  values(): IterableIterator<KeyValue> {
    return this.#content.kvs.values();
  }

  /** Returns undefined if there is no such index. */
  by(index: string, value: string): readonly KeyValue[] | undefined {
    return this.#content.indexes.get(index)?.get(value);
  }

  /** Applies an event. Returns the resulting change, or undefined for the deletion of a key that did not exist. */
  apply(event: Event): ViewChange | undefined {
    const wire = event.kv as WireKeyValue;
    const revision = BigInt(wire.modRevision);
    const id = idOf(this.#prefix.strip(wire.key));
    const old = this.#content.kvs.get(id);
    if (event.type === EventType.DELETE) {
      if (old === undefined) return undefined;
      this.#content.remove(id);
      return { type: 'removed', kv: undefined, old, revision };
    }
    // Copies the bytes. Otherwise each key would keep the whole message it arrived in, for as long as the view keeps the key.
    const kv = new KeyValue({ ...wire, key: new Uint8Array(wire.key), value: new Uint8Array(wire.value) }, this.#prefix);
    this.#content.put(id, kv);
    return writtenChange(kv, old, revision);
  }

  /**
   * Prepares new content from all keys that exist at `revision`. The store continues to show its previous content, and must not
   * be changed in the meantime.
   *
   * @param isFirst - there is no previous content, so no changes are needed
   */
  async prepare(
    ranges: readonly (readonly WireKeyValue[])[],
    { revision, isFirst }: { readonly revision: bigint; readonly isFirst: boolean },
    slices: Slices,
  ): Promise<Replacement> {
    const before = this.#content.kvs;
    const content = new Content(this.#indexes);
    const written: ViewChange[] = [];
    for (const wires of ranges) {
      await slices.each(wires, (wire) => {
        const id = idOf(this.#prefix.strip(wire.key));
        const old = before.get(id);
        const isKnown = old !== undefined && isSame(old, wire);
        const kv = isKnown ? old : new KeyValue(wire, this.#prefix);
        content.put(id, kv);
        if (!isFirst && !isKnown) written.push(writtenChange(kv, old, revision));
      });
    }
    const changes: (ViewChange | ViewResync)[] = isFirst ? [] : [{ type: 'resync', revision }];
    await slices.each(before.keys(), (id) => {
      if (!content.kvs.has(id)) changes.push({ type: 'removed', kv: undefined, old: before.get(id) as KeyValue, revision });
    });
    await slices.each(written, (change) => changes.push(change));
    return { content, changes };
  }

  replace({ content }: Replacement): void {
    this.#content = content;
  }
}

/** Compares more than the revision of the last write, because a restored store hands out revisions again. */
function isSame(old: KeyValue, wire: WireKeyValue): boolean {
  return (
    old.modRevision === BigInt(wire.modRevision) &&
    old.createRevision === BigInt(wire.createRevision) &&
    old.lease === wire.lease &&
    Buffer.compare(old.valueBytes, wire.value) === 0
  );
}

function writtenChange(kv: KeyValue, old: KeyValue | undefined, revision: bigint): ViewChange {
  return old === undefined ? { type: 'added', kv, old, revision } : { type: 'changed', kv, old, revision };
}

class Content {
  readonly kvs: IdMap<KeyValue> = new IdMap();
  readonly indexes: Map<string, Index> = new Map();
  hasOnlyAscii = true;

  constructor(indexes: Readonly<Record<string, IndexFunction>>) {
    for (const [name, valuesOf] of Object.entries(indexes)) this.indexes.set(name, new Index(valuesOf));
  }

  put(id: string, kv: KeyValue): void {
    for (const index of this.indexes.values()) index.put(id, kv);
    this.kvs.set(id, kv);
    this.hasOnlyAscii &&= ascii.test(id);
  }

  remove(id: string): void {
    for (const index of this.indexes.values()) index.remove(id);
    this.kvs.delete(id);
  }
}

/** Keys by the values that a function returns for them. */
class Index {
  readonly #valuesOf: IndexFunction;
  readonly #kvs = new Map<string, IdMap<KeyValue>>();
  readonly #values = new IdMap<readonly string[]>();

  constructor(valuesOf: IndexFunction) {
    this.#valuesOf = valuesOf;
  }

  get(value: string): readonly KeyValue[] {
    return [...(this.#kvs.get(value)?.values() ?? [])];
  }

  put(id: string, kv: KeyValue): void {
    const said = this.#valuesOf(kv) ?? [];
    const values = typeof said === 'string' ? [said] : said;
    this.remove(id);
    if (values.length > 0) this.#values.set(id, values);
    for (const value of values) {
      const kvs = this.#kvs.get(value) ?? new IdMap<KeyValue>();
      this.#kvs.set(value, kvs);
      kvs.set(id, kv);
    }
  }

  remove(id: string): void {
    for (const value of this.#values.get(id) ?? []) {
      const kvs = this.#kvs.get(value);
      kvs?.delete(id);
      if (kvs?.size === 0) this.#kvs.delete(value);
    }
    this.#values.delete(id);
  }
}
