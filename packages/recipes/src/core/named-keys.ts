import { type KeyValue, KnownOptions, type RequestOptions } from '@conclave/sdk';
import { namePart, rejectUnknownOptions } from './arguments.ts';
import { invalidArgument } from './errors.ts';
import type { ChangeKind, ChangeSource } from './history.ts';
import { requestNames } from './operator.ts';

/** Selects the entries of a list by their names. */
export interface NamePrefix {
  /** Lists only names that begin with this. Default: all. */
  readonly prefix?: string | undefined;
}

/** Number of entries of one kind in a list. */
const entriesMax = 1_000;
const listOptions = new KnownOptions<NamePrefix & RequestOptions>('a list', { ...requestNames, prefix: true });
const watchOptions = new KnownOptions<NamePrefix>('a feed', { prefix: true });

/** Validates the options of a list or a feed, and returns the prefixes of its keys, which have the form `<root><name>/…`. */
export function prefixesOf(roots: readonly string[], options: NamePrefix, use: 'list' | 'watch'): string[] {
  rejectUnknownOptions(use === 'list' ? listOptions : watchOptions, options);
  const { prefix = '' } = options;
  if (typeof prefix !== 'string') throw invalidArgument(`prefix must be text, not ${typeof prefix}`);
  return roots.map((root) => root + namePart(prefix));
}

function nameBelow(root: string, key: string): string | undefined {
  const end = key.indexOf('/', root.length);
  if (!key.startsWith(root) || end <= root.length) return undefined;
  return key.slice(root.length, end).replaceAll('%2F', '/').replaceAll('%25', '%');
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
    if (name !== undefined && groups.get(name)?.push(kv) === undefined) groups.set(name, [kv]);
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
