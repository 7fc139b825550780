/** Finds the flags in the text of a valid file, for messages. JSON is YAML too. */
import type { Document, Pair } from 'yaml';

/** Place and spelling of a flag in its file, or of a field that may be a misplaced flag. */
export interface FileEntry {
  readonly line: number;
  /** Whether the flag has a plain value without quotes. */
  readonly isUnquoted: boolean;
}

export async function entriesIn(text: string): Promise<ReadonlyMap<string, FileEntry>> {
  const { isAlias, isMap, isNode, isScalar, isSeq, LineCounter, parseAllDocuments, visit } = await import('yaml');
  const lineCounter = new LineCounter();
  const entries = new Map<string, FileEntry>();
  const read = (document: Document): void => {
    const resolved = (node: unknown): unknown => (isAlias(node) ? node.resolve(document) : node);
    const nameOf = (node: unknown): string => (isScalar(node) ? `${node.source ?? node.value}` : '');
    const itemsOf = (node: unknown): readonly unknown[] => (isSeq(node) ? node.items.map(resolved) : []);
    // The own names of a map come last, because they replace those that `<<` merges into it.
    const pairsOf = (node: unknown): readonly Pair[] => {
      const pairs = isMap(node) ? node.items : [];
      const merged = pairs.filter(({ key }) => nameOf(key) === '<<').map(({ value }) => resolved(value));
      return [...merged.flatMap((one) => [one, ...itemsOf(one).toReversed()]).flatMap(pairsOf), ...pairs];
    };
    const child = (node: unknown, name: string): unknown => resolved(pairsOf(node).findLast(({ key }) => nameOf(key) === name)?.value);
    const note = (name: unknown, value: unknown): void => {
      const { line } = lineCounter.linePos((isNode(name) && name.range?.[0]) || 0);
      entries.set(nameOf(name), { line, isUnquoted: isScalar(value) && value.type === 'PLAIN' && value.tag === undefined });
    };
    for (const root of [document.contents, ...itemsOf(child(document.contents, 'items'))]) {
      const top = child(root, 'flags') === undefined ? child(child(root, 'spec'), 'flagSpec') : root;
      const flags = child(top, 'flags');
      // The flags come last, because they replace a field of the same name.
      if (isNode(top)) visit(top, { Pair: (_, { key }) => void (entries.has(nameOf(key)) || note(key, undefined)) });
      for (const { key, value } of pairsOf(flags)) note(key, child(resolved(value), 'value') ?? resolved(value));
      for (const item of itemsOf(flags)) note(child(item, 'key'), item);
    }
  };
  for (const document of parseAllDocuments(text.replaceAll(/\r\n?/g, '\n'), { lineCounter, uniqueKeys: false, prettyErrors: false }))
    read(document);
  return entries;
}
