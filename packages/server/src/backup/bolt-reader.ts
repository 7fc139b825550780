import { readSync } from 'node:fs';
import type { Slicer } from '../mvcc/slicer.ts';
import type { Row } from '../storage/backend/backend.ts';
import { BackupError, damaged } from './backup-error.ts';
import {
  type Buckets,
  bucketHeaderBytes,
  byteOrderOf,
  elementBytes,
  type Meta,
  metaBytes,
  pageHeaderBytes,
  pageTypes,
  type RowBatches,
  readMeta,
  readPageHeader,
  readUint64,
} from './bolt-format.ts';

/** bbolt uses the page size of the machine that created the file. */
const pageSizes = [1024, 2048, 4096, 8192, 16_384, 32_768, 65_536];
/** A node holds at most four rows that are larger than a page, and a row at most the largest request. */
const nodeBytesMax = 1 << 29;
const depthMax = 64;

export interface OpenFile {
  readonly path: string;
  readonly fd: number;
  readonly size: number;
}

/**
 * Reads a bbolt file one node at a time, and checks every number in it before use. Reads are synchronous and sliced, because a
 * trip through the thread pool costs several times as much as a cached page.
 */
export class BoltReader {
  readonly #file: OpenFile;
  readonly #slicer: Slicer;
  readonly #meta: Meta;

  /** @throws BackupError `backup-foreign`, `backup-corrupt` */
  constructor(file: OpenFile, slicer: Slicer) {
    this.#file = file;
    this.#slicer = slicer;
    this.#meta = this.#newestMeta();
    if (file.size < this.totalBytes) throw damaged(file.path, `it ends after ${file.size} of ${this.totalBytes} bytes`);
  }

  /** Size of the database, without the checksum or the unused space that follows it in the file. */
  get totalBytes(): number {
    return this.#meta.pages * this.#meta.pageBytes;
  }

  /** Lists the buckets. This call and every read of rows may throw BackupError `backup-corrupt`. */
  async buckets(): Promise<Buckets> {
    const buckets = new Map<string, () => RowBatches>();
    for await (const rows of this.#tree(this.#node(this.#meta.root))) {
      for (const { key, value } of rows) buckets.set(key.toString('latin1'), () => this.#tree(this.#rootOf(value)));
    }
    return buckets;
  }

  #newestMeta(): Meta {
    const [newest] = [0, ...pageSizes]
      .flatMap((at) => {
        const meta = readMeta(this.#read(at, metaBytes));
        return meta !== undefined && (at === 0 ? pageSizes.includes(meta.pageBytes) : at === meta.pageBytes) ? [meta] : [];
      })
      .sort((a, b) => b.transaction - a.transaction);
    if (newest === undefined) throw unrecognized(this.#file.path, this.#read(0, metaBytes));
    return newest;
  }

  /** A small bucket has no page of its own: its only leaf follows its header. */
  #rootOf(bucket: Buffer): Buffer {
    const root = bucket.length < bucketHeaderBytes ? 0 : readUint64(bucket, 0);
    if (root !== 0) return this.#node(root);
    if (bucket.length < bucketHeaderBytes + pageHeaderBytes) throw damaged(this.#file.path, 'a bucket has no root');
    return bucket.subarray(bucketHeaderBytes);
  }

  /** Keys must ascend and only a root may be empty, so a page that is linked twice ends the walk. */
  async *#tree(root: Buffer): AsyncGenerator<readonly BufferRow[]> {
    let previous: Buffer = Buffer.alloc(0);
    for (const leaf of this.#leaves(root, 0)) {
      const rows = this.#rowsOf(leaf);
      for (const { key } of rows) {
        if (key.compare(previous) <= 0) throw this.#damaged(leaf, 'has keys out of order');
        previous = key;
      }
      yield rows;
      if (this.#slicer.isSpent()) await this.#slicer.nextSlice();
    }
  }

  *#leaves(node: Buffer, depth: number): Generator<Buffer> {
    const { type, count } = readPageHeader(node);
    const isLeaf = type === pageTypes.leaf;
    if (!isLeaf && type !== pageTypes.branch) throw this.#damaged(node, 'is neither a branch nor a leaf');
    if (pageHeaderBytes + count * elementBytes > node.length) throw this.#damaged(node, 'has more elements than fit into it');
    if (count === 0 && (depth > 0 || !isLeaf)) throw this.#damaged(node, 'is empty');
    if (depth > depthMax) throw this.#damaged(node, 'is part of a cycle');
    if (isLeaf) {
      yield node;
      return;
    }
    for (let index = 0; index < count; index++) {
      yield* this.#leaves(this.#node(readUint64(node, pageHeaderBytes + index * elementBytes + 8)), depth + 1);
    }
  }

  #rowsOf(leaf: Buffer): BufferRow[] {
    const { count } = readPageHeader(leaf);
    let end = pageHeaderBytes + count * elementBytes;
    return Array.from({ length: count }, (_, index) => {
      const at = pageHeaderBytes + index * elementBytes;
      const start = at + leaf.readUInt32LE(at + 4);
      // bbolt leaves no gaps, which exposes a wrong count or length.
      if (start !== end) throw this.#damaged(leaf, 'has a misplaced row');
      const middle = start + leaf.readUInt32LE(at + 8);
      end = middle + leaf.readUInt32LE(at + 12);
      if (end > leaf.length) throw this.#damaged(leaf, 'has a row that reaches beyond it');
      return { key: leaf.subarray(start, middle), value: leaf.subarray(middle, end) };
    });
  }

  #node(id: number): Buffer {
    const { pageBytes, pages } = this.#meta;
    const page = id < pages ? this.#read(id * pageBytes, pageBytes) : undefined;
    if (page?.length !== pageBytes) throw damaged(this.#file.path, `page ${id} lies beyond its end`);
    const header = readPageHeader(page);
    const bytes = (header.overflow + 1) * pageBytes;
    if (header.id !== id || id + header.overflow >= pages || bytes > nodeBytesMax) {
      throw damaged(this.#file.path, `page ${id} has an invalid header`);
    }
    return header.overflow === 0 ? page : this.#read(id * pageBytes, bytes);
  }

  /** Returns fewer bytes at the end of the file. */
  #read(position: number, length: number): Buffer {
    const bytes = Buffer.allocUnsafe(length);
    return bytes.subarray(0, readSync(this.#file.fd, bytes, 0, length, position));
  }

  #damaged(node: Buffer, reason: string): BackupError {
    return damaged(this.#file.path, `page ${readPageHeader(node).id} ${reason}`);
  }
}

interface BufferRow extends Row {
  readonly key: Buffer;
  readonly value: Buffer;
}

/** First bytes of the compressed formats in which backups are often kept, in hex. */
const compressions = { gzip: '1f8b', zip: '504b0304', zstd: '28b52ffd', xz: 'fd377a58', bzip2: '425a68' } as const;

/** First bytes of a file that age has encrypted. */
export const ageSignature = 'age-encryption.org/';

/** Explains a file that has no valid meta page, by its first bytes. */
function unrecognized(path: string, start: Buffer): BackupError {
  if (start.length === 0) return damaged(path, 'it is empty');
  const order = byteOrderOf(start);
  if (order === 'little') return damaged(path, 'it has no valid meta page');
  const foreign = (reason: string): BackupError => new BackupError('backup-foreign', `${path} ${reason}`);
  if (order === 'big')
    return foreign('was written on a big-endian machine: copy the keys with "conclave export" and "conclave import" instead');
  if ([ageSignature, '-----BEGIN AGE'].some((signature) => start.toString('latin1').startsWith(signature)))
    return foreign('is encrypted: decrypt it first, with "age --decrypt --identity IDENTITY_FILE"');
  const [compression] = Object.entries(compressions).find(([, signature]) => start.toString('hex').startsWith(signature)) ?? [];
  if (compression !== undefined) return foreign(`is compressed with ${compression}: unpack it first`);
  return foreign('is not a backup: expected a file from "conclave backup", or a snapshot or member/snap/db of etcd');
}
