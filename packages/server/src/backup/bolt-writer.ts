import type { Row } from '../storage/backend/backend.ts';
import {
  type Buckets,
  bucketFlag,
  bucketHeaderBytes,
  elementBytes,
  pageHeaderBytes,
  pageTypes,
  writeMeta,
  writePageHeader,
  writeUint64,
} from './bolt-format.ts';

const pageBytes = 4096;
/** A leaf spans several pages, because rows of a few kilobytes would leave single pages half empty. */
const leafBytes = 8 * pageBytes;
/** Children of a full branch. With the keys of etcd's history it fits into one page. */
const branchChildren = 100;
const freeListPage = 2;

/** A bbolt file that is produced while it is read. */
export interface BoltImage {
  readonly totalBytes: number;
  readonly pages: AsyncIterable<Uint8Array>;
}

/**
 * Lays out a bbolt file. Reads the buckets twice: now to measure them, because the file begins with its size and its root, and
 * again as `pages` is consumed. Memory holds one batch of rows, and one node for each level of a tree.
 */
export async function boltImage(buckets: Buckets): Promise<BoltImage> {
  let root = 0;
  let pages = 0;
  for await (const node of nodesOf(buckets)) {
    root = node.id;
    pages = node.id + node.pages;
  }
  return { totalBytes: pages * pageBytes, pages: pagesOf(buckets, root, pages) };
}

async function* pagesOf(buckets: Buckets, root: number, pages: number): AsyncGenerator<Uint8Array> {
  for (const id of [0, 1, freeListPage]) {
    const page = Buffer.alloc(pageBytes);
    writePageHeader(page, { id, type: id === freeListPage ? pageTypes.freeList : pageTypes.meta, count: 0, overflow: 0 });
    if (id !== freeListPage) writeMeta(page, { pageBytes, root, freeList: freeListPage, pages, transaction: id });
    yield page;
  }
  let last = 0;
  for await (const node of nodesOf(buckets)) {
    last = node.id;
    yield encodeNode(node);
  }
  if (last !== root) throw new Error('the rows have changed since they were measured');
}

interface TreeNode {
  readonly id: number;
  readonly pages: number;
  /** `buckets` is a leaf whose values are buckets. */
  readonly kind: 'branch' | 'leaf' | 'buckets';
  readonly elements: readonly TreeElement[];
}

/** A row of a leaf, or the first key of a branch's child with an empty value. */
interface TreeElement extends Row {
  readonly child?: number;
}

/** Yields the nodes in the order of the file: children before their parent, and the list of buckets last. */
async function* nodesOf(buckets: Buckets): AsyncGenerator<TreeNode> {
  const trees = new TreeBuilder();
  const list: Row[] = [];
  for (const [name, batches] of buckets) {
    for await (const rows of batches()) {
      for (const row of rows) trees.add(row);
      yield* trees.finished.splice(0);
    }
    const value = Buffer.alloc(bucketHeaderBytes);
    writeUint64(value, 0, trees.endTree());
    list.push({ key: Buffer.from(name, 'latin1'), value });
  }
  trees.place('buckets', list);
  yield* trees.finished;
}

/** Builds B+ trees from sorted rows, from the leaves up, and numbers their pages. */
class TreeBuilder {
  /** Nodes that have their place in the file. The caller removes them. */
  readonly finished: TreeNode[] = [];
  #nextPage = freeListPage + 1;
  #rows: Row[] = [];
  #bytes = pageHeaderBytes;
  /** Nodes without a parent yet, by height. */
  #levels: TreeElement[][] = [];

  add(row: Row): void {
    if (this.#rows.length > 0 && this.#bytes + sizeOf(row) > leafBytes) this.#endLeaf();
    this.#rows.push(row);
    this.#bytes += sizeOf(row);
  }

  /** Returns the root page of the rows that were added since the last call. */
  endTree(): number {
    this.#endLeaf();
    for (let height = 0; this.#levels[height]!.length > 1; height++) this.#endNode(height + 1, this.#levels[height]!);
    this.#levels = [];
    return this.finished.at(-1)!.id;
  }

  /** Gives a node the next pages, and returns the first of them. */
  place(kind: TreeNode['kind'], elements: readonly TreeElement[]): number {
    const id = this.#nextPage;
    const pages = Math.ceil(elements.reduce((bytes, element) => bytes + sizeOf(element), pageHeaderBytes) / pageBytes);
    this.#nextPage += pages;
    this.finished.push({ id, pages, kind, elements });
    return id;
  }

  #endLeaf(): void {
    this.#endNode(0, this.#rows);
    this.#rows = [];
    this.#bytes = pageHeaderBytes;
  }

  #endNode(height: number, elements: readonly TreeElement[]): void {
    const child = this.place(height === 0 ? 'leaf' : 'branch', elements);
    this.#levels[height] ??= [];
    const level = this.#levels[height];
    level.push({ key: elements[0]?.key ?? noBytes, value: noBytes, child });
    // Two nodes stay for the next branch: bbolt panics when it deletes below a branch that has a single child.
    if (level.length === branchChildren + 2) this.#endNode(height + 1, level.splice(0, branchChildren));
  }
}

const noBytes = new Uint8Array(0);

function sizeOf({ key, value }: Row): number {
  return elementBytes + key.length + value.length;
}

function encodeNode({ id, pages, kind, elements }: TreeNode): Uint8Array {
  const bytes = Buffer.alloc(pages * pageBytes);
  writePageHeader(bytes, { id, type: kind === 'branch' ? pageTypes.branch : pageTypes.leaf, count: elements.length, overflow: pages - 1 });
  let at = pageHeaderBytes;
  let data = at + elements.length * elementBytes;
  for (const { key, value, child } of elements) {
    if (child === undefined) {
      bytes.writeUInt32LE(kind === 'buckets' ? bucketFlag : 0, at);
      bytes.writeUInt32LE(data - at, at + 4);
      bytes.writeUInt32LE(key.length, at + 8);
      bytes.writeUInt32LE(value.length, at + 12);
    } else {
      bytes.writeUInt32LE(data - at, at);
      bytes.writeUInt32LE(key.length, at + 4);
      writeUint64(bytes, at + 8, child);
    }
    bytes.set(key, data);
    bytes.set(value, data + key.length);
    at += elementBytes;
    data += key.length + value.length;
  }
  return bytes;
}
