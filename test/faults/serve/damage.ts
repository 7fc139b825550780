/** Ways to damage the files of a member of `conclave serve`. Each changes the file in place, so that a running process sees it. */
import assert from 'node:assert/strict';
import { closeSync, openSync, readdirSync, readFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import type { ServeMachine } from '@conclave/testkit';
import { lmdbPages } from '../damage/pages.ts';
import { coldText, heldLock } from './drill.ts';

/** Returns the folder of the newest member of a machine. */
export function memberFolderOf({ dataDir }: ServeMachine): string {
  const numbers = readdirSync(dataDir).map((name) => Number(/^member-(\d+)$/.exec(name)?.[1] ?? 0));
  return join(dataDir, `member-${Math.max(...numbers)}`);
}

/** Flips the bits of `mask` in the bytes at the offsets that `choose` finds in the content of the file. */
export function flipBits(path: string, choose: (bytes: Buffer) => readonly number[], mask: number = 0x10): void {
  const bytes = readFileSync(path);
  const offsets = choose(bytes);
  assert(offsets.length > 0, `invalid: there is nothing to damage in ${path}`);
  const file = openSync(path, 'r+');
  for (const offset of offsets) writeSync(file, Buffer.of(bytes.readUInt8(offset) ^ mask), 0, 1, offset);
  closeSync(file);
}

/** Returns all offsets of a text, which include those in unused pages. */
export function offsetsOf(bytes: Buffer, text: string): readonly number[] {
  const offsets: number[] = [];
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) offsets.push(at);
  return offsets;
}

function filesIn(folder: string, ending: string): readonly string[] {
  const names = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith(ending));
  return names.sort().map((name) => join(folder, name));
}

/** Flips a bit in each written block of the log. A start reads only the end of the log, and cuts off a damaged last batch. */
export function damageLog(folder: string): void {
  const blockBytes = 4096;
  const written = (bytes: Buffer): readonly number[] =>
    Array.from({ length: Math.floor(bytes.length / blockBytes) }, (_, block) => block * blockBytes)
      .filter((start) => start > 0 && bytes.readUInt16LE(start) !== 0)
      .map((start) => start + 60);
  const segments = filesIn(folder, '.wal').filter((path) => written(readFileSync(path)).length > 0);
  assert(segments.length > 0, `invalid: ${folder} has no log`);
  for (const path of segments) flipBits(path, written);
}

export function stateFileOf(folder: string): string {
  const [path] = filesIn(folder, 'data.mdb');
  assert(path, `invalid: ${folder} has no state`);
  return path;
}

// The layout of LMDB: two header pages, then pages with their number, a transaction id, flags and the offsets of their nodes.
const magicOffset = 24;
const pageBytesOffset = 48;
const flagsOffset = 18;
const nodesOffset = 24;
const branch = 1;
const leaf = 2;

/** Returns the offsets of the pages with these flags. */
function pagesOf(bytes: Buffer, flags: number): readonly number[] {
  const pageBytes = bytes.readUInt32LE(pageBytesOffset);
  return Array.from({ length: Math.floor(bytes.length / pageBytes) }, (_, page) => page * pageBytes).filter(
    (start) => bytes.readBigUInt64LE(start) === BigInt(start / pageBytes) && bytes.readUInt16LE(start + flagsOffset) === flags,
  );
}

/** Returns the offset of the first node of each page with these flags. */
function firstNodesOf(bytes: Buffer, flags: number): readonly number[] {
  return pagesOf(bytes, flags).map((start) => start + nodesOffset + bytes.readUInt16LE(start + nodesOffset));
}

/** Returns the offset of the last letter of the held lock's name in the index. With another letter there, the keys keep their order. */
function heldLockIn(bytes: Buffer): readonly number[] {
  const leaves = lmdbPages(bytes).filter(({ table, kind }) => table === 'head' && kind === 'leaf');
  const offsets = offsetsOf(bytes, heldLock).filter((at) => leaves.some((page) => at >= page.at && at < page.at + page.bytes));
  return offsets.map((at) => at + heldLock.length - 1);
}

/** Places in the file of the state, with the bits to flip there. */
const placesInState = {
  header: { mask: 0x10, choose: () => [magicOffset] },
  values: { mask: 0x10, choose: (bytes) => offsetsOf(bytes, coldText) },
  'kinds of pages': { mask: 0x03, choose: (bytes) => pagesOf(bytes, leaf).map((start) => start + flagsOffset) },
  'offsets of rows': { mask: 0x40, choose: (bytes) => pagesOf(bytes, leaf).map((start) => start + nodesOffset + 1) },
  'sizes of rows': { mask: 0x40, choose: (bytes) => firstNodesOf(bytes, leaf).map((node) => node + 3) },
  'links between pages': { mask: 0x04, choose: (bytes) => firstNodesOf(bytes, branch) },
  'index entry of a held lock': { mask: 0x01, choose: heldLockIn },
} satisfies Record<string, { readonly mask: number; readonly choose: (bytes: Buffer) => readonly number[] }>;

export type PlaceInState = keyof typeof placesInState;

export function damageState(folder: string, place: PlaceInState): void {
  const { choose, mask } = placesInState[place];
  flipBits(stateFileOf(folder), choose, mask);
}
