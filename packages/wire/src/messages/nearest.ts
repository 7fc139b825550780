/** Option names of other libraries, with the names used here. The first one that the function has is suggested. */
const synonyms: readonly (readonly [words: string, meant: string])[] = [
  ['timeout timeoutms deadline deadlinems', 'timeoutMs deadlineMs'],
  ['leasettl expiry', 'ttlSeconds'],
  ['abortsignal', 'signal'],
  ['port host hostname address url uri hosts servers nodes', 'listen endpoints'],
  ['user username password auth token', 'credentials'],
  ['ssl ca pin cert key', 'tls'],
  ['dir path folder', 'dataDir'],
  ['logger', 'log'],
  ['prefix keyprefix', 'namespace'],
  ['rev revision', 'revision startRevision'],
  ['previous', 'prevKv'],
];

/**
 * Returns the known name that an unknown one probably stands for. Returns undefined for a known name.
 *
 * @hidden
 */
export function nearest(name: string, knownNames: Iterable<string>): string | undefined {
  const names = [...knownNames];
  if (names.includes(name)) return undefined;
  const word = plain(name);
  return (
    names.find((known) => plain(known) === word) ??
    synonymsOf(word).find((known) => names.includes(known)) ??
    names.find((known) => isWithin(Math.min(1, word.length / 3), plain(known), word) || isSwapped(known, name)) ??
    names.find((known) => word.length > 1 && (plain(known).startsWith(word) || word.startsWith(plain(known)))) ??
    names.find((known) => isWithin(Math.min(2, word.length / 3), plain(known), word))
  );
}

/** Finds two swapped neighbours. They count as two edits, which is too many for a short name. */
function isSwapped(known: string, name: string): boolean {
  if (known.length !== name.length || name.length > 16) return false;
  return name.split('').some((letter, at) => known === name.slice(0, at) + name.charAt(at + 1) + letter + name.slice(at + 2));
}

function synonymsOf(word: string): readonly string[] {
  return synonyms.find(([words]) => words.split(' ').includes(word))?.[1].split(' ') ?? [];
}

function plain(name: string): string {
  return name.toLowerCase().replaceAll(/[-_]/g, '');
}

/** Returns whether adding, removing or replacing so many letters turns one word into the other. */
function isWithin(editsMax: number, one: string, other: string): boolean {
  // The search takes quadratic time, and a name may be a long key.
  if (Math.abs(one.length - other.length) > editsMax || other.length > 200) return false;
  let row = Array.from({ length: other.length + 1 }, (_, at) => at);
  for (let at = 0; at < one.length; at++) {
    const next = [at + 1];
    for (let to = 0; to < other.length; to++) {
      const exchanged = (row[to] as number) + (one[at] === other[to] ? 0 : 1);
      next.push(Math.min(exchanged, (row[to + 1] as number) + 1, (next[to] as number) + 1));
    }
    row = next;
  }
  return (row[other.length] as number) <= editsMax;
}
