import type { Writes } from '../../core/key-store.ts';
import { areRelated, isTooDeep, partsOf, valueAt } from '../values/setting.ts';
import { type LayerAddress, Layout, type Stored, textOf } from './layout.ts';
import type { Secrets } from './secrets.ts';

interface LayerChange {
  readonly place: LayerAddress;
  readonly stored: Stored;
  readonly writes: Writes;
}

/** Returns an issue for each secret that a new value above its path deletes. The journal cannot bring that back. */
export function lostSecrets(change: LayerChange, secrets: Secrets): readonly { readonly path: string; readonly reason: string }[] {
  const { names } = change.place;
  const declared = secrets.declaredFor(names);
  const paths = lostParts(change)
    .filter(({ path, value }) => secrets.inValue(names, path, value))
    // The names within a declared secret are a part of it.
    .map(({ path }) => textOf(path.slice(0, declared.find((one) => areRelated(one.path, path))?.path.length)));
  const reason = 'the change would delete this secret or a part of it for good: set the other values one by one, or first unset it';
  return [...new Set(paths)].map((path) => ({ path, reason }));
}

/** Returns the stored parts below each written path that its new value lacks. */
export function lostParts({ place, stored, writes }: LayerChange): ReturnType<typeof partsOf> {
  const layout = new Layout(place.names);
  const replaced = layout.settingsOf(stored).filter(({ key = '', value }) => writes.has(key) && !isTooDeep(value));
  return [...writes].flatMap(([key, text]) => {
    const written = text === undefined ? undefined : layout.settingOf(key, text);
    if (written === undefined) return [];
    const { length } = written.path;
    return replaced
      .flatMap(({ path, value }) => partsOf(value, path))
      .filter(({ path, value }) => value !== null && path.length > length && areRelated(path, written.path))
      .filter(({ path }) => (valueAt(written.value, path.slice(length)) ?? null) === null);
  });
}
