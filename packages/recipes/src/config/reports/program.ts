import type { Namespace } from '@conclave/sdk';
import { processOf } from '../../core/identity.ts';
import { digestOf } from '../storage/copy-record.ts';
import { textOf } from '../storage/layout.ts';
import type { JsonSchema } from '../validation/json-schema.ts';
import type { SchemaValidator } from '../validation/schema-validator.ts';
import { partsOf, type Setting } from '../values/setting.ts';
import { TypedText } from '../values/typed-text.ts';
import { bareSchema } from './bare-schema.ts';

/** Returns a digest that is equal for the processes that accept the same stored settings, as far as can be known. */
export function programOf(client: Namespace, validator: SchemaValidator<unknown>, schema: JsonSchema | null | undefined): string {
  const paths = [...new Set(validator.localSettings.flatMap(shapeOf))].sort();
  const application = processOf(client)?.application;
  try {
    return digestOf([application, schema && bareSchema(schema, validator.declaredPaths), paths]);
  } catch {
    // The schema has no form in JSON, which the report warns of.
    return digestOf([application, null, paths]);
  }
}

/** Names the paths that a layer outside of the store sets, and says which are empty. Values may differ between the processes of a program. */
function shapeOf({ layer, path, value }: Setting): readonly string[] {
  const parts = layer === 'defaults' || layer === 'file' || value === undefined ? partsOf(value, path) : [{ path, value }];
  return parts.map((part) => JSON.stringify([layer, textOf(part.path), part.value instanceof TypedText && part.value.text === '']));
}
