import { KnownOptions, type Namespace, type SchemaInput, type SchemaOutput, type StandardSchemaV1, withCaller } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { etcdStore, memoryStore } from '../core/key-store.ts';
import { LastGood } from '../core/last-good.ts';
import type { LiveValue } from '../core/live-value.ts';
import { offlineClient } from '../core/offline.ts';
import { holdingTime } from '../core/time.ts';
import { Config } from './config.ts';
import { readConfigFile } from './config-file.ts';
import { Decisions } from './decisions.ts';
import { Follower } from './follower.ts';
import { byKey, type Layers, Layout, namesOf } from './layout.ts';
import { type Accepted, Rules, refusal } from './rules.ts';
import { isPlain, type Setting, type SettingPath } from './setting.ts';
import { fromVariable, valueFields } from './typed.ts';

/** Makes every property of a type optional, at any depth. */
type Parts<T> = T extends readonly unknown[] | ((...given: never) => unknown)
  ? T
  : T extends object
    ? { readonly [Name in keyof T]?: Parts<T[Name]> }
    : T;

export interface ConfigOptions<Schema extends StandardSchemaV1 = StandardSchemaV1> {
  /**
   * Schema of zod, valibot, arktype or any other library that follows the Standard Schema specification. Validates all layers
   * together. If it is asynchronous, later changes wait for its result.
   */
  readonly schema: Schema;
  /** Values of the lowest layer. Default: none, so that only the defaults of the schema apply. */
  readonly defaults?: Parts<SchemaInput<Schema>> | undefined;
  /** Path of a JSON or YAML file, which is read once. Default: none. */
  readonly file?: string | undefined;
  /** Name of the environment. Only the layer `shared` applies to all environments. Default: `default`. */
  readonly environment?: string | undefined;
  /** Name of this instance. Enables the layer `instance`. Default: none. */
  readonly instance?: string | undefined;
  /**
   * Environment variables, each with the path that it sets. A value is read as text. If the schema refuses that, it is read as
   * JSON, as a boolean such as `1` or `yes`, or as not set if it is empty. Default: none.
   */
  readonly env?: Readonly<Record<string, SettingPath<SchemaInput<Schema>>>> | undefined;
  /**
   * Path of a file for the last valid settings, so that a service can start while the store is down. The file contains secrets
   * and is readable only by its owner. Default: none. A start then waits for the store.
   */
  readonly cache?: string | undefined;
  /** Paths of secret values, which are omitted from errors, logs and the history. Default: none. */
  readonly secret?: readonly SettingPath<SchemaInput<Schema>>[] | undefined;
  /** Values for tests. Store, file, variables and cache are then not used, and the client may be `undefined`. Default: none. */
  readonly fixed?: Parts<SchemaInput<Schema>> | undefined;
}

const configOptions = new KnownOptions<ConfigOptions>('config', {
  schema: true,
  defaults: true,
  file: true,
  environment: true,
  instance: true,
  env: true,
  cache: true,
  secret: true,
  fixed: true,
});

/**
 * Loads the settings of a service and follows their changes. Later layers override earlier ones: defaults, a file, the store (for
 * all services, an environment, the service, and one instance of it), and environment variables. The schema validates the merged
 * result. Invalid changes are not used.
 *
 * With `cache`, and a client connected with `lazy`, a service can start while the store is down.
 *
 * @throws ConclaveError `invalid-value` if there are no valid settings, `invalid-argument` also for an unreadable file,
 * `deadline-exceeded` if the store does not answer and there is no cache, `permission-denied`, …
 * @example
 * ```ts
 * const settings = await config(client, 'cart', {
 *   schema: z.object({ http: z.object({ timeoutMs: z.number() }) }),
 *   defaults: { http: { timeoutMs: 1_000 } },
 *   env: { CART_TIMEOUT: 'http.timeoutMs' },
 * });
 * console.log(settings.value.http.timeoutMs); // 1000
 * ```
 */
export function config<Schema extends StandardSchemaV1>(
  client: Namespace | undefined,
  service: string,
  options: ConfigOptions<Schema>,
): Promise<Config<SchemaOutput<Schema>>> {
  return quietAtClose(openConfig(client, service, options));
}

async function openConfig<Schema extends StandardSchemaV1>(
  client: Namespace | undefined,
  service: string,
  options: ConfigOptions<Schema>,
): Promise<Config<SchemaOutput<Schema>>> {
  rejectUnknownOptions(configOptions, options);
  const { schema, fixed, environment = 'default', instance, secret = [], cache } = options ?? {};
  if (schema === null || (typeof schema !== 'object' && typeof schema !== 'function'))
    throw invalidArgument('config needs a schema, for example of zod, valibot or arktype');
  if (!('~standard' in schema))
    throw invalidArgument('the schema must follow the Standard Schema specification, like those of zod, valibot and arktype');
  if (client === undefined && fixed === undefined)
    throw invalidArgument('config needs the client returned by connect, or the option fixed');
  const layout = new Layout({ service, environment, instance });
  const namespace = client ?? (await offlineClient());
  const below = [...wholeLayer(options.defaults, 'defaults'), ...(await holdingTime(namespace.runtime, belowStore(options)))];
  const rules = await Rules.of<SchemaOutput<Schema>>({
    schema: schema as StandardSchemaV1<unknown, SchemaOutput<Schema>>,
    below,
    variables: fixed === undefined ? variablesOf(options.env) : [],
    secret: secret.map(namesOf),
  });
  const { log } = namespace.runtime;
  const decisions = new Decisions({ service, layout, rules, log });
  const lastGood = cache === undefined ? undefined : new LastGood(cache, namespace.runtime);
  const follower = fixed === undefined ? new Follower({ client: namespace, service, layout, decisions, cache: lastGood }) : undefined;
  const store =
    fixed === undefined
      ? etcdStore(namespace)
      : memoryStore(({ revision }, writes) =>
          decisions.decide(new Map([...writes].map(([key, value]) => [key, value === undefined ? undefined : { key, value, revision }]))),
        );
  const read = async (at?: bigint): Promise<Layers> => {
    const { revision, keys } = await store.read(layout.targets, { revision: at });
    return { revision, stored: byKey(keys.values()) };
  };
  try {
    if (follower === undefined) decisions.setSynced(true);
    const refused = await (follower?.open({}) ?? decisions.begin(new Map(), async () => undefined));
    if (refused !== undefined) throw refusal(`${service} has no valid settings`, refused);
  } catch (error) {
    await follower?.close();
    throw withCaller(error);
  }
  const accepted = decisions.accepted as LiveValue<Accepted<SchemaOutput<Schema>>>;
  return new Config({ feeds: namespace, store, read, follower, layout, rules, decisions, accepted });
}

async function belowStore({ file, fixed }: ConfigOptions): Promise<readonly Setting[]> {
  if (fixed !== undefined) return wholeLayer(fixed, 'fixed');
  return file === undefined ? [] : [await readConfigFile(file)];
}

function wholeLayer(value: unknown, option: 'defaults' | 'fixed'): readonly Setting[] {
  if (value === undefined) return [];
  if (!isPlain(value)) throw invalidArgument(`${option} must be an object with settings by name`);
  return [{ layer: 'defaults', key: undefined, revision: undefined, by: undefined, path: [], value }];
}

function variablesOf(env: Readonly<Record<string, string>> = {}): readonly Setting[] {
  return Object.entries(env).map(([key, path]) => {
    const text = process.env[key];
    const fields = valueFields(text === undefined ? undefined : fromVariable(text));
    return { layer: 'env', key, revision: undefined, by: undefined, path: namesOf(path), ...fields };
  });
}
