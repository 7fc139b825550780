import type { Random } from '@conclave/testing';
import type { Page, Span } from './pages.ts';

/** The content of a database at one time. */
export interface Image {
  readonly file: Buffer;
  readonly pages: readonly Page[];
}

interface Damage {
  readonly description: string;
  readonly writes: readonly { readonly at: number; readonly bytes: Uint8Array }[];
}

/** Chooses the bytes to overwrite. `earlier` has older images of the same file, the oldest first. */
export type Fault = (now: Image, earlier: readonly Image[]) => Damage;

/** Returns a fault that changes at least one byte. */
export function randomFault(random: Random): Fault {
  const choose = random.pick([
    flippedBit,
    flippedBit,
    flippedBit,
    flippedBit,
    flippedBit,
    strayBits,
    zeroedPage,
    lostWrite,
    oldRows,
    lostWrites,
  ]);
  return (now, earlier) => {
    for (;;) {
      const damage = choose(random, now, earlier);
      if (damage?.writes.some(({ at, bytes }) => !now.file.subarray(at, at + bytes.length).equals(bytes))) return damage;
    }
  };
}

/** Flips a bit in each copy of a text. */
export function flippedText(text: string): Fault {
  return ({ file }) => {
    const writes = [];
    for (let at = file.indexOf(text); at >= 0; at = file.indexOf(text, at + 1)) writes.push(flip(file, at + text.length - 1, 0));
    return { description: `a bit flips in "${text}"`, writes };
  };
}

function flippedBit(random: Random, { file, pages }: Image): Damage | undefined {
  const page = pickPage(random, pages);
  const spans = random.pick(page.used).filter(({ bytes }) => bytes > 0);
  if (spans.length === 0) return undefined;
  const span = random.pick(spans);
  const at = span.at + random.below(span.bytes);
  const bit = random.below(8);
  return { description: `bit ${bit} flips in byte ${at - page.at} of ${nameOf(page)}`, writes: [flip(file, at, bit)] };
}

/** Ignores the layout, and so also hits unused bytes and those that `pages.ts` does not know. */
function strayBits(random: Random, { file, pages }: Image): Damage {
  const end = Math.max(...pages.map(({ at, bytes }) => at + bytes));
  const writes = Array.from({ length: 1 + random.below(4) }, () => flip(file, random.below(end), random.below(8)));
  return { description: `bits flip at ${writes.map(({ at }) => at).join(', ')}`, writes };
}

function zeroedPage(random: Random, { pages }: Image): Damage {
  const page = pickPage(random, pages);
  return { description: `${nameOf(page)} is zeroed`, writes: [{ at: page.at, bytes: new Uint8Array(page.bytes) }] };
}

function lostWrite(random: Random, { file, pages }: Image, earlier: readonly Image[]): Damage | undefined {
  const page = pickPage(random, pages);
  const versions = earlier.map((image) => bytesOf(image.file, page));
  const bytes = versions.findLast((old) => !old.equals(bytesOf(file, page)) && old.some((byte) => byte !== 0));
  return bytes && { description: `${nameOf(page)} has its previous content`, writes: [{ at: page.at, bytes }] };
}

/** Plays the worst case of a lost write: the page has held an older version of the same part of its table. */
function oldRows(random: Random, { file, pages }: Image, earlier: readonly Image[]): Damage | undefined {
  const page = pickPage(random, pages);
  const image = random.pick(earlier);
  const isAlike = (other: Page): boolean => partOf(other) === partOf(page);
  const old = image.pages.filter(isAlike)[pages.filter(isAlike).indexOf(page)];
  if (old === undefined) return undefined;
  // A page begins with its own number.
  const bytes = Buffer.concat([bytesOf(file, page).subarray(0, 8), bytesOf(image.file, old).subarray(8)]);
  return { description: `${nameOf(page)} has the rows of image ${earlier.indexOf(image)}`, writes: [{ at: page.at, bytes }] };
}

function lostWrites(random: Random, _now: Image, earlier: readonly Image[]): Damage {
  const image = random.pick(earlier);
  const share = random.pick([0.1, 0.5, 1]);
  const writes = image.pages.filter(() => random.chance(share)).map((page) => ({ at: page.at, bytes: bytesOf(image.file, page) }));
  return { description: `${100 * share}% of the pages of image ${earlier.indexOf(image)} return`, writes };
}

/** Prefers the rare kinds of pages in half of the cases, because most pages are leaves of the history. */
function pickPage(random: Random, pages: readonly Page[]): Page {
  if (random.chance(0.5)) return random.pick(pages);
  const part = random.pick([...new Set(pages.map(partOf))]);
  return random.pick(pages.filter((page) => partOf(page) === part));
}

function partOf({ kind, table }: Page): string {
  return `${kind} of ${table}`;
}

function nameOf(page: Page): string {
  return `page ${page.at / page.bytes} (${partOf(page)})`;
}

function bytesOf(file: Buffer, { at, bytes }: Span): Buffer {
  return file.subarray(at, at + bytes);
}

function flip(file: Buffer, at: number, bit: number): Damage['writes'][number] {
  return { at, bytes: Uint8Array.of(file.readUInt8(at) ^ (1 << bit)) };
}
