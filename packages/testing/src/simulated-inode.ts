import type { CrashPolicy } from './crash-policy.ts';

const sectorBytes = 512;
const blockBytes = 4096;

/** Shared zeroes that are never modified. Most of a new file is filled with them. */
const zeroes = new Uint8Array(1024 * 1024);

/**
 * The content of a file in blocks. Blocks of zeroes take no memory. A copy shares all blocks with its original, and each
 * side copies a block before changing it.
 */
class Image {
  /** An undefined block has only zeroes. */
  #blocks: (Uint8Array | undefined)[] = [];
  /** Blocks that are not shared with a copy. */
  #own = new Set<number>();
  size = 0;

  /** Stores whole blocks without copying them: `bytes` must not change afterwards. */
  write(offset: number, bytes: Uint8Array): void {
    const end = offset + bytes.length;
    const areZero = bytes.buffer === zeroes.buffer;
    for (let at = offset; at < end;) {
      const block = Math.floor(at / blockBytes);
      const from = at - block * blockBytes;
      const length = Math.min(blockBytes - from, end - at);
      if (length === blockBytes) {
        this.#blocks[block] = areZero ? undefined : bytes.subarray(at - offset, at - offset + length);
        this.#own.delete(block);
      } else {
        this.#changeable(block).set(bytes.subarray(at - offset, at - offset + length), from);
      }
      at += length;
    }
    this.size = Math.max(this.size, end);
  }

  read(offset: number, length: number): Uint8Array {
    const end = Math.min(offset + length, this.size);
    const bytes = new Uint8Array(Math.max(end - offset, 0));
    for (let block = Math.floor(offset / blockBytes); block * blockBytes < end; block++) {
      const start = block * blockBytes;
      const from = Math.max(offset - start, 0);
      const held = this.#blocks[block]?.subarray(from, end - start);
      if (held !== undefined) bytes.set(held, start + from - offset);
    }
    return bytes;
  }

  copy(): Image {
    const copy = new Image();
    copy.#blocks = this.#blocks.slice();
    copy.size = this.size;
    this.#own = new Set();
    return copy;
  }

  #changeable(block: number): Uint8Array {
    const held = this.#blocks[block];
    if (held !== undefined && this.#own.has(block)) return held;
    const own = new Uint8Array(blockBytes);
    if (held !== undefined) own.set(held);
    this.#blocks[block] = own;
    this.#own.add(block);
    return own;
  }
}

interface Write {
  readonly offset: number;
  readonly bytes: Uint8Array;
}

/** A file on a simulated disk: its durable content, its visible content, and the writes in between. */
export class Inode {
  #visible = new Image();
  #durable = new Image();
  #unflushed: Write[] = [];
  /**
   * Writes whose flush failed, split into sectors. A kernel treats them as clean, so no later flush writes them to the
   * disk unless they are written again.
   */
  #abandoned: Write[] = [];

  get size(): number {
    return this.#visible.size;
  }

  visible(): Uint8Array {
    return this.#visible.read(0, this.#visible.size);
  }

  read(offset: number, length: number): Uint8Array {
    return this.#visible.read(offset, length);
  }

  write(offset: number, bytes: Uint8Array): void {
    // Not `slice`: that of a Buffer is a view, and the caller may change the bytes after the flush.
    this.#write(offset, new Uint8Array(bytes));
  }

  /** Writes `length` zeroes, at most a megabyte. */
  writeZeroes(offset: number, length: number): void {
    this.#write(offset, zeroes.subarray(0, length));
  }

  #write(offset: number, bytes: Uint8Array): void {
    this.#visible.write(offset, bytes);
    this.#unflushed.push({ offset, bytes });
  }

  sync(): void {
    if (this.#abandoned.length > 0) this.#recover();
    for (const { offset, bytes } of this.#unflushed) this.#durable.write(offset, bytes);
    this.#unflushed = [];
  }

  failSync(): void {
    this.#abandoned.push(...this.#unflushed.flatMap(piecesOf));
    this.#unflushed = [];
  }

  /** Flushes abandoned data in sectors that were written again, because sectors are always flushed whole. */
  #recover(): void {
    const sectors = new Set(this.#unflushed.flatMap(piecesOf).map(sectorOf));
    for (const write of this.#abandoned) if (sectors.has(sectorOf(write))) this.#durable.write(write.offset, write.bytes);
    this.#abandoned = this.#abandoned.filter((write) => !sectors.has(sectorOf(write)));
  }

  overwrite(offset: number, bytes: Uint8Array): void {
    const copy = new Uint8Array(bytes);
    this.#visible.write(offset, copy);
    this.#durable.write(offset, copy);
  }

  /** Keeps only the durable content, and what `policy` kept or scrambled of the rest. */
  crash(path: string, policy: CrashPolicy): void {
    for (const write of [...this.#abandoned, ...this.#unflushed]) this.#tear(path, write, policy);
    this.#abandoned = [];
    this.#unflushed = [];
    this.#visible = this.#durable.copy();
  }

  fork(): Inode {
    const copy = new Inode();
    copy.#visible = this.#visible.copy();
    copy.#durable = this.#durable.copy();
    copy.#unflushed = [...this.#unflushed];
    copy.#abandoned = [...this.#abandoned];
    return copy;
  }

  #tear(path: string, write: Write, policy: CrashPolicy): void {
    const end = write.offset + write.bytes.length;
    for (let sector = write.offset - (write.offset % sectorBytes); sector < end; sector += sectorBytes) {
      const from = Math.max(sector, write.offset);
      const fate = policy.sector(path, sector);
      if (fate === 'keep') this.#durable.write(from, write.bytes.subarray(from - write.offset, sector + sectorBytes - write.offset));
      else if (fate === 'garbage') this.#durable.write(sector, policy.garbage(sectorBytes));
      else if (fate === 'shred') this.#durable.write(sector - (sector % blockBytes), policy.garbage(blockBytes));
    }
  }
}

const sectorOf = ({ offset }: Write): number => Math.floor(offset / sectorBytes);

function piecesOf({ offset, bytes }: Write): Write[] {
  const pieces: Write[] = [];
  for (let at = 0; at < bytes.length;) {
    const length = Math.min(bytes.length - at, sectorBytes - ((offset + at) % sectorBytes));
    pieces.push({ offset: offset + at, bytes: bytes.subarray(at, at + length) });
    at += length;
  }
  return pieces;
}

/** A file or folder. */
export type Node = Inode | Folder;

/** A change to the names in a folder. */
interface NameChange {
  readonly removed: string | undefined;
  readonly entered: string | undefined;
  readonly node: Node;
}

/** A folder on a simulated disk: its durable names, its visible names, and the changes in between. */
export class Folder {
  #visible = new Map<string, Node>();
  #durable = new Map<string, Node>();
  #changes: NameChange[] = [];

  get(name: string): Node | undefined {
    return this.#visible.get(name);
  }

  names(): string[] {
    return [...this.#visible.keys()];
  }

  enter(name: string, node: Node): void {
    this.#change({ removed: undefined, entered: name, node });
  }

  remove(name: string, node: Node): void {
    this.#change({ removed: name, entered: undefined, node });
  }

  rename(from: string, to: string, node: Node): void {
    this.#change({ removed: from, entered: to, node });
  }

  sync(): void {
    this.#durable = new Map(this.#visible);
    this.#changes = [];
  }

  /** Keeps or drops each change separately. A rename is one change. */
  crash(path: string, policy: CrashPolicy): void {
    for (const change of this.#changes) {
      if (policy.keepsName(`${path}/${change.entered ?? change.removed}`)) apply(this.#durable, change);
    }
    this.#changes = [];
    this.#visible = new Map(this.#durable);
    for (const [name, node] of this.#durable) node.crash(`${path}/${name}`, policy);
  }

  /** @param copies keeps a node with several names one node, in the durable and the visible names. */
  fork(copies: Map<Node, Node> = new Map()): Folder {
    const copy = new Folder();
    const forked = (node: Node): Node => copies.getOrInsertComputed(node, () => (node instanceof Folder ? node.fork(copies) : node.fork()));
    copy.#visible = new Map([...this.#visible].map(([name, node]) => [name, forked(node)]));
    copy.#durable = new Map([...this.#durable].map(([name, node]) => [name, forked(node)]));
    copy.#changes = this.#changes.map((change) => ({ ...change, node: forked(change.node) }));
    return copy;
  }

  #change(change: NameChange): void {
    apply(this.#visible, change);
    this.#changes.push(change);
  }
}

function apply(names: Map<string, Node>, { removed, entered, node }: NameChange): void {
  if (removed !== undefined && names.get(removed) === node) names.delete(removed);
  if (entered !== undefined) names.set(entered, node);
}
