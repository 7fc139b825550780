import type { KeyValue as WireKeyValue } from '@conclave/protocol';
import type { KeyPrefix } from './key-range.ts';
import { ownBytes, toText } from './text.ts';

/**
 * Key with its value and revisions, as stored at one revision.
 *
 * `key` and `value` are decoded as UTF-8 on access; use `keyBytes` and `valueBytes` for binary data. The byte arrays share memory
 * with the response they arrived in: copy what you keep for long, and do not modify them.
 *
 * @example
 * ```ts
 * const stored = await client.get('greeting');
 * if (stored !== undefined) console.log(stored.value, stored.modRevision); // hello 2n
 * ```
 */
export class KeyValue {
  // Sets the output of `console.log`. Not a regular method, because its computed name cannot be emitted to a declaration file.
  static {
    Object.defineProperty(KeyValue.prototype, Symbol.for('nodejs.util.inspect.custom'), {
      value(this: KeyValue): object {
        const { key, value, createRevision, modRevision, version, lease } = this;
        return { key, value, createRevision, modRevision, version, lease };
      },
    });
  }

  // Not `#` fields: deep comparisons in tests ignore those and would treat any two instances as equal.
  private readonly wire: WireKeyValue;
  private readonly prefix: KeyPrefix;

  /** @internal */
  constructor(wire: WireKeyValue, prefix: KeyPrefix) {
    this.wire = wire;
    this.prefix = prefix;
  }

  /** The key as text, without the prefix of the namespace. */
  get key(): string {
    return toText(this.keyBytes);
  }

  get keyBytes(): Uint8Array {
    return this.prefix.strip(this.wire.key);
  }

  /** The value as text. */
  get value(): string {
    return toText(this.wire.value);
  }

  get valueBytes(): Uint8Array {
    return this.wire.value;
  }

  /** Revision at which the key was created. Works as a fencing token: later holders always get a higher one. */
  get createRevision(): bigint {
    return BigInt(this.wire.createRevision);
  }

  /** Revision of the last write to the key. */
  get modRevision(): bigint {
    return BigInt(this.wire.modRevision);
  }

  /** Number of writes since the key was created; 1 after its creation. */
  get version(): bigint {
    return BigInt(this.wire.version);
  }

  /** Id of the lease that the key is attached to; 0 if there is none. */
  get lease(): bigint {
    return this.wire.lease;
  }

  /**
   * Returns a form for logs: text, and 64-bit numbers as decimal strings.
   *
   * @example
   * ```ts
   * const stored = await client.get('greeting');
   * console.log(JSON.stringify(stored)); // {"key":"greeting","value":"hello","createRevision":"2",…}
   * ```
   */
  toJSON(): object {
    const { key, value, createRevision, modRevision, version, lease } = this;
    return { key, value, createRevision: `${createRevision}`, modRevision: `${modRevision}`, version: `${version}`, lease: `${lease}` };
  }

  /**
   * Moves the bytes out of the message that they arrived in, before the key is kept for long.
   *
   * @hidden
   * @example
   * ```ts
   * await client.put('color', 'red');
   * console.log((await client.get('color'))?.keep().value); // red
   * ```
   */
  keep(): this {
    Object.assign(this.wire, { key: ownBytes(this.wire.key), value: ownBytes(this.wire.value) });
    return this;
  }
}
