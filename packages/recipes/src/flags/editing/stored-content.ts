import type { JsonValue } from '@conclave/sdk';
import { isTooDeep, parseJson } from '../../core/json-text.ts';
import { fromStored } from '../definition/description.ts';
import type { FlagLayout } from '../layout.ts';
import type { FlagContent } from './flag-file.ts';

/** Parses all flags and evaluators. Leaves out invalid JSON, which the compiler reports. */
export function contentOf(layout: FlagLayout, texts: Iterable<readonly [string, string | undefined]>): FlagContent {
  const content = { flag: new Map<string, unknown>(), evaluator: new Map<string, unknown>() };
  for (const [key, text] of texts) {
    const [kind, name = ''] = (key.startsWith(layout.home) && layout.parse(key)) || [];
    const value = kind === undefined || kind === 'kill' ? undefined : tryParse(text);
    if (value !== undefined && name !== '') content[kind as 'flag'].set(name, value);
  }
  return content;
}

export function tryParse(text: string | undefined): JsonValue | undefined {
  try {
    return text === undefined || isTooDeep(text) ? undefined : fromStored(parseJson(text) as JsonValue);
  } catch {
    // The caller treats the key as missing.
    return undefined;
  }
}
