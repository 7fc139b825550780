import { join } from 'node:path';
import { z } from 'zod';

/** Writes of one revision. A key without a value was deleted. */
export type FrozenRevision = [key: string, value?: string, lease?: string][];

export const folderOf = (version: string): string => join(import.meta.dirname, 'testdata', version);

export function isSince(version: string, first: string): boolean {
  return version.localeCompare(first, 'en', { numeric: true }) >= 0;
}

// The schemas are strict, so that they refuse any other key that a reader takes for a setting.
export const cartOptions = {
  schema: z.strictObject({ pool: z.strictObject({ max: z.number() }), login: z.string().optional() }),
  defaults: { pool: { max: 1 } },
  instance: 'a',
  secret: ['login'],
};
export const searchOptions = { schema: z.strictObject({ max: z.number().default(1) }), instance: 'a' };
export const mailOptions = { schema: z.strictObject({ host: z.string().default(''), port: z.number().min(1).default(1) }), instance: 'a' };
