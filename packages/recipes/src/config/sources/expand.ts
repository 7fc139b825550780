/** The syntax of references to variables, for the option `file`, for `.env` files and for imports. It is that of Compose. */
import { invalidArgument } from '../../core/errors.ts';
import { textOf } from '../storage/layout.ts';
import { isPlain, leavesOf, partsOf } from '../values/setting.ts';
import { fromVariable, TypedText } from '../values/typed-text.ts';

/** Returns the text of an environment variable, or undefined if it is not set. */
export type Variables = (name: string) => string | undefined;

/** Takes the reason why a reference has no value, to follow the name of the setting. It quotes no text that may be a secret. */
type OnFault = (cause: string) => void;

/** Matches the start of a reference in braces: its name, and its operator unless it ends there. */
const opening = /(?<!\$)\$\{([a-z_]\w*)(?:\}|(:?)([-?+]))/gi;
/** These two count only as a whole value, because passwords contain `$` too. */
const wholeName = /^\s*\$([A-Z_][A-Z\d_]*)\s*$/;
const wholeCommand = /^\s*\$\((?:[^()]|\([^()]*\))*\)\s*$/;

export const expandAdvice = 'pass expand: true to replace them, or expand: false to keep the text';

/** Returns whether a text seems to refer to a variable or a command. A name such as `${user}` is rather a part of a template. */
export function refers(text: string, isSet: (name: string) => boolean): boolean {
  if (wholeName.test(text) || wholeCommand.test(text)) return true;
  return text.matchAll(opening).some(([, name = '']) => name === name.toUpperCase() || isSet(name));
}

/** Returns the paths of the values for which {@link refers} holds. */
export function referringPaths(content: unknown, variables: Variables): readonly string[] {
  const isReferring = (leaf: unknown): boolean => typeof leaf === 'string' && refers(leaf, (name) => variables(name) !== undefined);
  return partsOf(content, []).flatMap(({ path, value }) => (leavesOf(value).some(isReferring) ? textOf(path) : []));
}

/** Replaces the references in a text. The text of a variable is not searched for further ones. */
export function replaced(text: string, variables: Variables, onFault: OnFault): string {
  if (wholeCommand.test(text)) onFault('is a command in $( ), which is never run: write its output, or a reference to a variable');
  const name = wholeName.exec(text)?.[1];
  if (name === undefined) return withoutBraces(text, variables, onFault);
  const value = variables(name);
  if (value === undefined) onFault('is a reference to a variable that is not set: set it');
  return value ?? '';
}

function withoutBraces(text: string, variables: Variables, onFault: OnFault): string {
  const start = text.indexOf('${');
  if (start < 0) return text;
  if (text[start - 1] === '$') return `${text.slice(0, start)}{${withoutBraces(text.slice(start + 2), variables, onFault)}`;
  const [reference] = text.slice(start).matchAll(opening);
  const end = closingBrace(text, start);
  if (reference?.index !== 0 || end === undefined) {
    onFault(`has an invalid reference: write \${NAME} or \${NAME:-default}, or $\${ for the text \${`);
    return '';
  }
  const [head, name = '', colon, operator] = reference;
  const word = (): string => withoutBraces(text.slice(start + head.length, end), variables, onFault);
  let value = variables(name);
  if (value === '' && colon === ':') value = undefined;
  if (operator === '+') value = value === undefined ? '' : word();
  if (operator === '-') value ??= word();
  if (value === undefined) onFault(`needs the variable ${name}: set it, or write \${${name}:-default}`);
  return text.slice(0, start) + (value ?? '') + withoutBraces(text.slice(end + 1), variables, onFault);
}

/** Returns the position at which a reference ends. Its default may contain further ones. */
function closingBrace(text: string, start: number): number | undefined {
  let depth = 0;
  for (const { 0: brace, index } of text.slice(start).matchAll(/\$\{|\}/g)) {
    depth += brace === '}' ? -1 : 1;
    if (depth === 0) return start + index;
  }
  return undefined;
}

/**
 * Replaces the references to variables in the values of a parsed file, and returns the paths of those values. Works after the
 * parser, so that the text of a variable cannot add names or lists.
 */
export function expand(content: unknown, variables: Variables, file: string): { content: unknown; expanded: (readonly string[])[] } {
  const expanded: (readonly string[])[] = [];
  const faults = new Set<string>();
  const visit = (value: unknown, path: readonly string[]): unknown => {
    if (Array.isArray(value)) return value.map((item, at) => visit(item, [...path, `${at}`]));
    if (value instanceof TypedText || typeof value === 'string') {
      const text = typeof value === 'string' ? value : value.text;
      if (!text.includes('${') && !refers(text, () => true)) return value;
      expanded.push(path);
      return asScalar(fromVariable(replaced(text, variables, (cause) => faults.add(`${textOf(path)} ${cause}`))));
    }
    if (!isPlain(value)) return value;
    return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, visit(part, [...path, name])]));
  };
  const result = visit(content, []);
  if (faults.size > 0) throw invalidArgument(`${file}: ${[...faults].join('; ')}`);
  return { content: result, expanded };
}

/** Keeps the readings as text, number and boolean. */
function asScalar({ text, readings, doubt }: TypedText): TypedText {
  const isScalar = (reading: unknown): boolean => typeof reading !== 'object' && (typeof reading !== 'string' || reading === text);
  return new TypedText(text, readings.filter(isScalar), doubt);
}
