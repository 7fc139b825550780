import type { FlagInfo } from '@conclave/recipes/operations';
import { cut } from './format.ts';

/**
 * Says who gets a flag, with a plain value in place of the name of its variant. The sentence of the operations has no values, because
 * secrets are hidden only in the definition.
 */
export function audienceOf({ audience = '', definition }: FlagInfo): string {
  if (definition?.defaultVariant !== 'fixed' || JSON.stringify(definition.targeting ?? {}) !== '{}') return audience;
  const value = cut(JSON.stringify(definition.variants['fixed'] ?? null), 60);
  return audience.replace('"fixed" for everyone', () => `${value} for everyone`);
}
