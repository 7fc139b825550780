import type { Tables } from '../src/mvcc/deferred-rows.ts';
import { isTombstone, keyOf } from '../src/mvcc/key-value.ts';
import { pastKey, pastValue, readLogKey } from '../src/mvcc/row.ts';
import { type Change, type Changes, type Table, watermarkKey } from '../src/storage/backend/backend.ts';

const noBytes = new Uint8Array(0);

/** Returns the changes that give a state the index of format 1, as an older release would have stored it for the same history. */
export function changesToFormat1(state: Tables): Changes {
  const rows = new Map<string, Change>();
  const set = (table: Table, key: Uint8Array, value: Uint8Array | undefined): void => {
    rows.set(`${table} ${key.toHex()}`, { table, key: new Uint8Array(key), value });
  };
  for (const table of ['head', 'past'] as const) for (const { key } of state.scan(table, noBytes, undefined)) set(table, key, undefined);
  for (const { key, value: kv } of state.scan('log', noBytes, undefined)) {
    const { main, sub } = readLogKey(key);
    set('head', keyOf(kv), isTombstone(kv) ? undefined : new Uint8Array(kv));
    set('past', pastKey(keyOf(kv), main), pastValue(sub, isTombstone(kv)));
  }
  for (const key of [watermarkKey, Buffer.from('conversion')]) set('meta', key, undefined);
  return { rows: [...rows.values()] };
}
