/** Definitions and contexts of flags from the command line. */
import type { FlagContext, FlagDefinition, PlainFlag } from '@conclave/recipes';
import { type Parameters, reasonOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { parseJson } from '../values.ts';

export type Attribute = readonly [name: string, value: string];

export interface Definition {
  readonly percent?: number;
  readonly users?: string;
  readonly when?: readonly Attribute[];
  readonly splitBy?: string;
  readonly file?: string;
}

export const definitionOptions: Parameters = {
  '--users <ids>': 'Targeting keys that always get the flag, separated by commas',
  '--when <attribute=values>': {
    help: 'Condition for all others, such as country=de,at. All must hold',
    parse: parseAttribute,
    isRepeatable: true,
  },
  '--percent <percent>': { help: 'Share of those others. Default: 100 with --when, else 0', parse: parsePercent },
  '--split-by <attribute>': 'Attribute that the percentage splits by. Default: targetingKey',
  '--file <file>': 'Definition in the JSON of flagd, in place of the options above',
  ...reasonOption,
};

export function parseAttribute(text: string): Attribute {
  const [, name, value] = /^([^=!<>\s]+)=(?!=)(.*)$/s.exec(text) ?? [];
  if (name === undefined || value === undefined) throw new Error(`"${text}" is not written as attribute=value`);
  return [name, value];
}

export function parsePercent(text: string): number {
  if (!/^\d{1,3}(\.\d\d?)?%?$/.test(text) || Number.parseFloat(text) > 100)
    throw new Error(`"${text}" is not a number from 0 to 100 with up to two decimals`);
  return Number.parseFloat(text);
}

/** Reads a value as YAML does in a file of flags, but takes `#` and `:` as text. The errors do not quote it, since it may be a secret. */
export function parsePlainFlag(text: string): PlainFlag {
  const quoting = `for a text, put double quotes inside those of the shell, as in '"text"'`;
  // An unset variable in a script must not empty a flag.
  if (text === '') throw new Error(`it is empty: pass '""' for an empty text`);
  if (/^(true|True|TRUE|false|False|FALSE)$/.test(text)) return text.toLowerCase() === 'true';
  if (/^(on|off|yes|no)$/i.test(text)) throw new Error(`it looks like a boolean: pass true or false, or, ${quoting}`);
  if (/^([-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?|0x[\da-fA-F]+|0o[0-7]+)$/.test(text)) {
    const number = Number(text);
    if (!Number.isFinite(number) || (/^[-+]?\d+$|^0[xo]/.test(text) && !Number.isSafeInteger(number)))
      throw new Error(`the number is too large to be stored exactly: ${quoting}`);
    return number;
  }
  if (/^([[{]|(null|~|[-+]?\.inf|\.nan)$)/i.test(text))
    throw new Error(`it is not a boolean, a number or a text: pass a whole definition with --file, or, ${quoting}`);
  return text.startsWith('"') ? (parseJson(text) as string) : text;
}

export async function definitionOf({ file, percent, users, when, splitBy }: Definition, cli: Context): Promise<FlagDefinition> {
  if (file !== undefined) {
    if ((percent ?? users ?? when ?? splitBy) !== undefined)
      throw new Failure('usage', '--file has the whole definition: pass no other part of it');
    const text = await cli.readText(file);
    try {
      const definition = parseJson(text);
      // The operations would take a plain value, without the check of its type.
      if (typeof definition !== 'object')
        throw new Error(
          'a definition must be an object with state and variants: pass a plain value as the last argument of "conclave flags set"',
        );
      return definition as FlagDefinition;
    } catch (error) {
      throw new Failure('usage', `${file}: ${(error as Error).message}`);
    }
  }
  const condition = when && Object.fromEntries(when.map(([name, values]) => [name, itemsOf(values).map(typed)]));
  if (Object.keys(condition ?? {}).length < (when?.length ?? 0))
    throw new Failure('usage', '--when names an attribute twice: list its values, as in country=de,at');
  return (await import('@conclave/recipes')).rollout({
    percent,
    users: users === undefined ? undefined : itemsOf(users),
    when: condition,
    splitBy,
  });
}

export function contextOf(given: unknown, targetingKey: string | undefined, attributes: readonly Attribute[]): FlagContext {
  if (typeof given !== 'object' || given === null || Array.isArray(given)) throw new Failure('usage', '--context must be a JSON object');
  // A dot in a name leads into an object, as it does in rules.
  const withValue = (within: object, [name = '', ...rest]: readonly string[], value: unknown): object => ({
    ...within,
    [name]: rest.length === 0 ? value : withValue(Object(Reflect.get(within, name)), rest, value),
  });
  const context = attributes.reduce(
    (all, [name, text]) => withValue(all, name.split('.'), name === 'targetingKey' ? text : typed(text)),
    given,
  );
  return { ...context, ...(targetingKey !== undefined && { targetingKey }) };
}

function itemsOf(list: string): string[] {
  return list.split(',').map((item) => item.trim());
}

/** Takes a text as a number only if it is written as that number would be, so that `1.10` and `007` stay texts. */
function typed(text: string): string | number | boolean {
  if (text === 'true' || text === 'false') return text === 'true';
  return Number.isFinite(Number(text)) && String(Number(text)) === text ? Number(text) : text.replace(/^"(.*)"$/s, '$1');
}
