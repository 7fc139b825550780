import { isPromise } from '@conclave/wire';
import { type ConclaveError, invalidArgument } from '../errors/conclave-error.ts';
import { withJsonForm } from '../json-form.ts';
import type { KeyValue } from '../kv/key-value.ts';

/** Key of a space with its decoded value. */
export interface Entry<T> {
  /** Key within the space. */
  readonly key: string;
  readonly value: T;
  /** Stored key, with its revisions and its lease. */
  readonly kv: KeyValue;
}

/** Key with a stored value that does not match the type of its space. */
export interface InvalidEntry {
  readonly key: string;
  /** Error `invalid-value`, with the key, the issues and the revision in its details. */
  readonly error: ConclaveError;
  readonly kv: KeyValue;
}

/** Decodes each key only once, however often a view reads it. */
export function entryReader<T>(decode: (kv: KeyValue) => Entry<T> | Promise<Entry<T>>): (kv: KeyValue) => Entry<T> | InvalidEntry {
  const known = new WeakMap<KeyValue, Entry<T> | InvalidEntry>();
  const read = (kv: KeyValue): Entry<T> | InvalidEntry => readNow(decode, kv);
  return (kv) => known.getOrInsertComputed(kv, read);
}

export function isInvalid<T>(read: Entry<T> | InvalidEntry): read is InvalidEntry {
  return 'error' in read;
}

function readNow<T>(decode: (kv: KeyValue) => Entry<T> | Promise<Entry<T>>, kv: KeyValue): Entry<T> | InvalidEntry {
  try {
    const entry = decode(kv);
    if (!isPromise(entry)) return entry;
    entry.catch(() => undefined);
    throw invalidArgument('a view needs a synchronous schema or codec, but this one returned a promise');
  } catch (error) {
    return withJsonForm({ key: kv.key, error: error as ConclaveError, kv });
  }
}
