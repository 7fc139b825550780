import { invalidArgument } from '../../core/errors.ts';
import { namesOf } from '../storage/layout.ts';
import type { SchemaValidatorInit } from '../validation/schema-validator.ts';
import type { Setting } from '../values/setting.ts';
import { fromVariable, valueFields } from '../values/typed-text.ts';
import { readConfigFile } from './config-file.ts';
import { readVariables } from './env-file.ts';
import { expandAdvice, referringPaths } from './expand.ts';
import { readSecretFile } from './secret-files.ts';

/** Options of `config` that name the layers outside of the store. */
interface LocalSources {
  readonly defaults?: unknown;
  readonly fixed?: unknown;
  readonly file?: string | undefined;
  readonly expand?: boolean | undefined;
  readonly env?: Readonly<Record<string, string>> | undefined;
  readonly envFile?: string | readonly string[] | undefined;
  readonly secretFiles?: Readonly<Record<string, string | undefined>> | undefined;
}

/** Reads the layers that are not in the store. */
export async function localLayers(options: LocalSources): Promise<Pick<SchemaValidatorInit<unknown>, 'below' | 'mounted' | 'variables'>> {
  const { fixed, file, expand, env = {}, envFile = [], secretFiles = {} } = options;
  const defaults = wholeLayer(options.defaults);
  if (fixed !== undefined) return { below: [...defaults, ...wholeLayer(fixed)], mounted: [], variables: [] };
  const variables = await readVariables([envFile].flat(), expand);
  const fromFile = file === undefined ? undefined : await readConfigFile(file, expand === true ? variables : undefined);
  const referring = expand === undefined ? referringPaths(fromFile?.value, variables).slice(0, 10) : [];
  if (referring.length > 0) throw invalidArgument(`${file} refers to variables in ${referring.join(', ')}: ${expandAdvice}`);
  const files = Object.entries(secretFiles).flatMap(([path, key]) => (key === undefined ? [] : [{ path: namesOf(path), key }]));
  return {
    below: fromFile === undefined ? defaults : [...defaults, fromFile],
    mounted: await Promise.all(files.map(readSecretFile)),
    variables: Object.entries(env).map(([key, path]) => {
      const text = variables(key);
      const fields = valueFields(text === undefined ? undefined : fromVariable(text));
      return { layer: 'env', key, revision: undefined, by: undefined, path: namesOf(path), ...fields };
    }),
  };
}

function wholeLayer(value: unknown): readonly Setting[] {
  if (value === undefined) return [];
  return [{ layer: 'defaults', key: undefined, revision: undefined, by: undefined, path: [], value }];
}
