import type { Namespace } from '@conclave/sdk';
import { processOf } from '../../core/identity.ts';
import { digestOf } from '../storage/copy-record.ts';
import { textOf } from '../storage/layout.ts';
import type { JsonSchema } from '../validation/json-schema.ts';
import type { SchemaValidator } from '../validation/schema-validator.ts';
import { bareSchema } from './bare-schema.ts';

/** Returns a digest that is equal for the processes that accept the same stored settings, as far as can be known. */
export function programOf(client: Namespace, validator: SchemaValidator<unknown>, schema: JsonSchema | null | undefined): string {
  const paths = [...new Set(validator.overridingPaths.map(textOf))].sort();
  const application = processOf(client)?.application;
  try {
    return digestOf([application, schema && bareSchema(schema, validator.declaredPaths), paths]);
  } catch {
    // The schema has no form in JSON, which the report warns of.
    return digestOf([application, null, paths]);
  }
}
