import type { KeyValue } from '@conclave/sdk';
import { nameOfPart } from '../../core/arguments.ts';
import type { ChangeKind, ChangeSource } from '../../core/journal/history.ts';

/** Number of entries of one kind in a list. */
const entriesMax = 1_000;

export function nameBelow(root: string, key: string): string | undefined {
  const end = key.indexOf('/', root.length);
  if (!key.startsWith(root) || end <= root.length) return undefined;
  return nameOfPart(key.slice(root.length, end));
}

/** Describes the first 1,000 names below a root, in their order. `describe` returns undefined to leave a name out. */
export function entriesBelow<T>(
  root: string,
  kvs: readonly KeyValue[],
  describe: (name: string, own: readonly KeyValue[]) => T | undefined,
): { readonly entries: readonly T[]; readonly hasMore: boolean } {
  const groups = new Map<string, KeyValue[]>();
  for (const kv of kvs) {
    const name = nameBelow(root, kv.key);
    if (name !== undefined) groups.getOrInsert(name, []).push(kv);
  }
  const names = [...groups.keys()].sort().slice(0, entriesMax);
  return { entries: names.flatMap((name) => describe(name, groups.get(name) ?? []) ?? []), hasMore: groups.size > entriesMax };
}

/** Returns the source of the recorded changes of keys below some roots. They cannot be undone. */
export function changesBelow(kind: ChangeKind, scope: string, roots: readonly string[]): ChangeSource {
  return {
    kind,
    scopes: [`${scope}/`],
    prefixes: [],
    locate(key) {
      const [name] = roots.flatMap((root) => nameBelow(root, key) ?? []);
      return name === undefined ? undefined : { scope, subject: name, name };
    },
  };
}
