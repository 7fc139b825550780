import type { Database, RootDatabase } from 'lmdb';

/** Everything that the parts of the writer thread would otherwise import. */
export interface WriterContext {
  readonly fs: typeof import('node:fs');
  readonly crc32: typeof import('node:zlib').crc32;
  readonly format: typeof import('./row-format.ts');
  readonly path: string;
  readonly root: RootDatabase;
  /** Names of the tables. The number of a table is its position here and in `stores`. */
  readonly tables: readonly string[];
  readonly stores: readonly Database<Uint8Array, Uint8Array>[];
}

/** The engine's figures of one tree. A file keeps the `pageSize` of the machine that created it, from 4 to 64 KiB. */
export type TreeStats = Readonly<Record<'pageSize' | 'entryCount' | 'treeDepth' | PageCount, number>>;
type PageCount = 'treeBranchPageCount' | 'treeLeafPageCount' | 'overflowPages';
