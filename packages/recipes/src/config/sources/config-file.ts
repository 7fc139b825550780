import type { Document } from 'yaml';
import { invalidArgument } from '../../core/errors.ts';
import { contentOf, onlyDocument, parseJsonFile, parseYamlFile } from '../../core/files/data-file.ts';
import { repeatedNames } from '../../core/files/json-fault.ts';
import { faultAt, readText } from '../../core/files/text-file.ts';
import { type Fragment, isPlain, type Setting } from '../values/setting.ts';
import { typedJson, typedScalar, valueFields } from '../values/typed-text.ts';
import { expand, type Variables } from './expand.ts';

type Parsed = { readonly content: unknown } & Pick<Setting, 'fragments'>;

/**
 * Reads a JSON or YAML file in any encoding that editors save. Errors name the file, the line and the cause, and never quote the
 * content.
 *
 * @param variables - replace references such as `${NAME}`. Default: references stay as they are
 */
export async function readConfigFile(path: string, variables?: Variables): Promise<Setting> {
  if (!/\.(?:json|ya?ml)$/i.test(path)) throw invalidArgument(`the file ${path} must have a name that ends in .json, .yaml or .yml`);
  return await parseConfigFile(path, await readText(path), variables);
}

/** Parses the text of a file: as JSON if its name ends in `.json`, and otherwise as YAML. */
export async function parseConfigFile(path: string, text: string, variables?: Variables): Promise<Setting> {
  const read = /\.json$/i.test(path) ? fromJson : fromYaml;
  // An interrupted write also leaves an empty file, so an empty file does not mean "no settings".
  if (text.trim() === '') throw invalidArgument(`the file ${path} is empty`);
  const { content, ...remarks } = await read(text, path);
  const { content: whole, expanded } = variables === undefined ? { content, expanded: [] } : expand(content, variables, path);
  const { value, typed } = valueFields(whole ?? {});
  if (!isPlain(value))
    throw invalidArgument(`${path} must contain settings by name, not ${Array.isArray(value) ? 'a list' : `a ${typeof value}`}`);
  return { layer: 'file', key: path, revision: undefined, by: undefined, path: [], value, typed, expanded, ...remarks };
}

async function fromJson(text: string, path: string): Promise<Parsed> {
  const content = await parseJsonFile({ path, text }, typedJson);
  const [repeated] = await repeatedNames(text);
  if (repeated !== undefined) throw faultAt(path, text, repeated, 'a name occurs twice: remove one of them');
  return { content };
}

async function fromYaml(text: string, path: string): Promise<Parsed> {
  const { visit } = await import('yaml');
  const file = { path, text };
  const document = onlyDocument(file, await parseYamlFile(file));
  if (document === undefined) return { content: null };
  visit(document, {
    Scalar: (place, scalar) => {
      const { type, tag, source, value } = scalar;
      if (type !== 'PLAIN' || tag !== undefined || source === undefined || value === null) return;
      if (place !== 'key') scalar.value = typedScalar(source, value);
      // A name such as 1.10 stays as it is.
      else if (/^-?\d+(?:\.\d+)?$/.test(source)) scalar.value = source;
    },
  });
  return { content: contentOf(file, document), fragments: await fragmentsIn(document, text) };
}

/** Returns the names within braces that have no colon, or that follow a text and its comma without a space. */
async function fragmentsIn(document: Document, text: string): Promise<readonly Fragment[]> {
  const { isNode, isScalar, visit } = await import('yaml');
  const fragments: Fragment[] = [];
  visit(document, {
    Map: (_, map) => {
      for (const [at, pair] of map.flow === true ? map.items.entries() : []) {
        const start = (isNode(pair.key) && pair.key.range?.[0]) || 0;
        const before = map.items[at - 1]?.value;
        const isJoined = text[start - 1] === ',' && (before === null || (isScalar(before) && before.type === 'PLAIN'));
        const hasValue = isScalar(pair.value) ? pair.value.value !== null : pair.value !== null;
        if (pair.value !== null && !isJoined) continue;
        const alone = Object.assign(map.clone(), { items: [pair] });
        const cause = 'a name within { } is unknown or has no value: put a text that contains a comma or a brace in quotes';
        for (const name of Object.keys(alone.toJS(document)))
          fragments.push({ name, hasValue, reason: `line ${lineAt(text, start)}: ${cause}` });
      }
    },
  });
  return fragments;
}

function lineAt(text: string, offset: number): number {
  return text.slice(0, offset).split('\n').length;
}
