/** Reads the file of an import: as the option `file` does, but within limits, and without the flaws that a service tolerates. */
import { ConclaveError, isConclaveError } from '@conclave/sdk';
import type { CST } from 'yaml';
import { parseConfigFile } from '../../config/sources/config-file.ts';
import { depthMax, isTooDeep, type Setting } from '../../config/values/setting.ts';
import { invalidArgument } from '../../core/errors.ts';
import { parseYamlFile } from '../../core/files/data-file.ts';
import { faultAt } from '../../core/files/text-file.ts';

/** File of settings with its content. */
export interface SettingsFile {
  /** Name for messages. The text is JSON if the name ends in `.json`, and otherwise YAML. */
  readonly name: string;
  /** Up to 1 MiB, with at most 10,000 names and entries of lists, 100 levels and 100 aliases. */
  readonly text: string;
}

const bytesMax = 1_024 * 1_024;
/** The time of the parser grows with the square of the names in an object, and with the aliases times the size of the file. */
const entriesMax = 10_000;
const aliasesMax = 100;
const tooDeep = `the settings have more than ${depthMax} levels: nest them less deeply`;

/** Returns the error for a fault in the content of a file. Its code is `invalid-argument`, and `details.file` is the name of the file. */
export function fileFault(file: string, message: string, options?: readonly string[]): ConclaveError {
  return new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied', details: { file, ...(options && { options }) } });
}

export async function readImportedFile(file: SettingsFile): Promise<Setting> {
  if (typeof file?.name !== 'string' || typeof file.text !== 'string')
    throw invalidArgument("an import needs a file as { name: 'cart.yaml', text }, both as text");
  return await parseWithinLimits(file).catch((error: unknown) => {
    throw isConclaveError(error, 'invalid-argument') ? fileFault(file.name, error.message) : error;
  });
}

async function parseWithinLimits(file: SettingsFile): Promise<Setting> {
  const { name } = file;
  if (Buffer.byteLength(file.text) > bytesMax)
    throw invalidArgument(`${name} is larger than 1 MiB: split it, and import the parts without pruning`);
  const text = unified(file.text);
  await assertWithinLimits(name, text);
  const setting = await parseConfigFile(name, text);
  const fragment = setting.fragments?.find(({ hasValue }) => !hasValue);
  if (fragment !== undefined) throw invalidArgument(`${name}, ${fragment.reason}`);
  // Aliases add levels that the text does not show.
  if (isTooDeep(setting.value)) throw invalidArgument(`${name}: ${tooDeep}`);
  return setting;
}

/** Returns whether a valid file has only null or comments. Tools such as jq print null for a path that does not exist. */
export async function isNullDocument({ name, text }: SettingsFile): Promise<boolean> {
  return (await parseYamlFile({ path: name, text: unified(text).trim() })).length === 0;
}

/** Returns whether the file spells out the value of a path, as in `db: null` and unlike `db:`. */
export async function isExplicit({ text }: SettingsFile, path: readonly string[]): Promise<boolean> {
  const { isAlias, isMap, isScalar, parseDocument } = await import('yaml');
  const document = parseDocument(unified(text), { uniqueKeys: false, prettyErrors: false });
  let node: unknown = document.contents;
  for (const part of path) {
    node = isMap(node) ? node.items.find(({ key }) => isScalar(key) && key.source === part)?.value : undefined;
    if (isAlias(node)) node = node.resolve(document);
  }
  return isScalar(node) && Boolean(node.source);
}

/** Returns a function that names the place of a path, such as `cart.yaml, line 3`: that of its nearest parent if the file lacks it. */
export async function placesIn({ name, text: given }: SettingsFile): Promise<(path: readonly string[]) => string> {
  const { isMap, isNode, isScalar, isSeq, parseDocument } = await import('yaml');
  const text = unified(given);
  const { contents } = parseDocument(text, { uniqueKeys: false, prettyErrors: false });
  return (path) => {
    let node: unknown = contents;
    let offset: number | undefined;
    for (const part of path) {
      const pair = isMap(node) ? node.items.find(({ key }) => isScalar(key) && key.source === part) : undefined;
      node = isSeq(node) ? node.items[Number(part)] : pair?.value;
      const start = pair?.key ?? node;
      if (isNode(start)) offset = start.range?.[0];
    }
    return offset === undefined ? name : `${name}, line ${text.slice(0, offset).split('\n').length}`;
  };
}

function unified(text: string): string {
  return text.replace(/^\ufeff/, '').replaceAll(/\r\n?/g, '\n');
}

/** Looks only at the syntax, which takes linear time. JSON is YAML too. */
async function assertWithinLimits(name: string, text: string): Promise<void> {
  const { Lexer, Parser } = await import('yaml');
  let entries = 0;
  let aliases = 0;
  const visit = (token: CST.Token | null | undefined): void => {
    if (token?.type === 'document') visit(token.value);
    if (token?.type === 'alias' && ++aliases > aliasesMax)
      throw faultAt(name, text, token.offset, `the file has more than ${aliasesMax} aliases: write the values out`);
    for (const { key, value } of token && 'items' in token ? token.items : []) {
      const offset = (key ?? value)?.offset;
      if (offset !== undefined && ++entries > entriesMax)
        throw faultAt(
          name,
          text,
          offset,
          'the file has more than 10,000 names and entries: split it, and import the parts without pruning',
        );
      visit(key);
      visit(value);
    }
  };
  const parser = new Parser();
  for (const lexeme of new Lexer().lex(text)) {
    for (const token of parser.next(lexeme)) visit(token);
    // The stack also has the document and the current value.
    if (parser.stack.length > depthMax + 3) throw faultAt(name, text, parser.offset, tooDeep);
  }
  for (const token of parser.end()) visit(token);
}
