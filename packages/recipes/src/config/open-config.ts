import type { Namespace, SchemaInput, SchemaOutput, StandardSchemaV1 } from '@conclave/sdk';
import { type LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertClient, assertName, type StartOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { claimCache } from '../core/files/cache-claims.ts';
import { LastGood } from '../core/files/last-good.ts';
import { etcdStore, type KeyStore, memoryStore } from '../core/key-store.ts';
import { Lifetime } from '../core/lifetime.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, aFunction, anything, OptionTable, rule, startRules } from '../core/options.ts';
import { holdingTime } from '../core/time.ts';
import { Config } from './config.ts';
import { programOf } from './reports/program.ts';
import { Reporter } from './reports/reporter.ts';
import { LastGoodCopy } from './sources/last-good-copy.ts';
import { localLayers } from './sources/local-layers.ts';
import { followSecretFiles } from './sources/secret-files.ts';
import { StoreFollower } from './sources/store-follower.ts';
import { byKey, type Layers, Layout, namesOf, storedLayers, withChanges } from './storage/layout.ts';
import { withoutTrial } from './storage/trial-record.ts';
import { ActiveSettings } from './validation/active-settings.ts';
import { type JsonSchema, jsonSchemaOf } from './validation/json-schema.ts';
import { type Accepted, type Refused, refusal, SchemaValidator } from './validation/schema-validator.ts';
import { isPlain, type PartialSettings, type SettingPath } from './values/setting.ts';

export interface ConfigReportOptions {
  /**
   * JSON Schema of the settings, for a library that gives none; null to report none. It may have up to 250 KiB, and must not refer to
   * other documents. Default: that of the option `schema`.
   */
  readonly jsonSchema?: object | null | undefined;
}

export interface ConfigOptions<Schema extends StandardSchemaV1 = StandardSchemaV1> extends StartOptions {
  /**
   * Schema of zod, valibot, arktype or any other library that follows the Standard Schema specification. Validates all layers
   * together. If it is asynchronous, later changes wait for its result.
   * A path that it does not know causes a warning. In the layers `shared` and `environment` it is ignored, also by a strict schema.
   * `config` rejects for a path in `env` or `secretFiles` that the JSON Schema lacks. Without a JSON Schema, it rejects if the value is
   * dropped, and the path looks like a typing error for one that neither option names. It also rejects for a name in `file` that differs
   * only in case, `_` or `-` from one that no layer sets. A schema that preprocesses the whole object may only get a warning for these.
   * With arktype, the names within values are checked only with `'+': 'delete'`.
   */
  readonly schema: Schema;
  /** Values of the lowest layer. Default: none, so that only the defaults of the schema apply. */
  readonly defaults?: PartialSettings<SchemaInput<Schema>> | undefined;
  /** Path of a JSON or YAML 1.2 file in UTF-8 or UTF-16, which is read once. Default: none. */
  readonly file?: string | undefined;
  /**
   * Replaces references in the values of `file` and `envFile` by environment variables: `${NAME}`, also with Compose's operators `:-`,
   * `-`, `:?`, `?`, `:+` and `+`, and a whole value `$NAME` in capitals. `$${` stands for `${`. `config` rejects if a variable without a
   * default is not set, and for a whole value `$(…)`. Default: `config` rejects for all of these, and `false` keeps them as text.
   */
  readonly expand?: boolean | undefined;
  /**
   * Path of a `.env` file, or several, with variables for `env` and `expand`. Those of the process override them, and later files
   * override earlier ones. A missing file is skipped. `process.env` is not modified. The format is that of dotenv. With `expand`, a
   * value outside of single quotes may refer to other lines. `config` rejects if a variable that it uses has a `#` outside of quotes.
   * Default: none.
   */
  readonly envFile?: string | readonly string[] | undefined;
  /**
   * Paths of settings, each with the file that contains its value, such as `{ 'db.password': '/run/secrets/db' }`. The values are
   * secret, and override the store. The files are read again every 5 s. A file must not be empty at the start. If it later
   * becomes invalid, its previous value stays in use. Default: none.
   */
  readonly secretFiles?: { readonly [Path in SettingPath<SchemaInput<Schema>>]?: string | undefined } | undefined;
  /**
   * Default: publishes the schema, the secret paths and the changes that this process accepts or refuses, but no value.
   * `true` adds the values outside of the store without their secrets, and the messages of the schema, and takes part in trials.
   * `false` publishes no report. A report never delays or fails the service.
   */
  readonly report?: boolean | ConfigReportOptions | undefined;
  /**
   * Called every second while this process tries a new value, and once more at the end of each stage. It ends the trial if it takes
   * more than 10 s, throws, or returns `false`, an error, or a response whose `ok` is false. Needs `report: true`. Default: none.
   *
   * @example
   * ```ts
   * const schema = z.object({ poolSize: z.number() });
   * await config(client, 'cart', { schema, defaults: { poolSize: 10 }, report: true, verify: ({ poolSize }) => poolSize > 0 });
   * ```
   */
  verify?(settings: SchemaOutput<Schema>, context: { readonly signal: AbortSignal }): unknown;
  /** Name of the environment. Only the layer `shared` applies to all environments. Default: `default`. */
  readonly environment?: string | undefined;
  /** Name of this instance. Enables the layer `instance`. Default: none. */
  readonly instance?: string | undefined;
  /**
   * Environment variables, each with the path that it sets. A value is read as text. If the schema refuses that, it is read as
   * JSON, as a boolean such as `1` or `yes`, or as not set if it is empty. An empty variable never replaces the value of a lower
   * layer, or a default of the schema: if the schema would accept it there, with another result, `config` rejects. Default: none.
   */
  readonly env?: Readonly<Record<string, SettingPath<SchemaInput<Schema>>>> | undefined;
  /**
   * Path of a file for the last valid settings, so that a service can start while the store is down. With the option `lazy` it starts
   * at once, and needs valid settings from the cache or from the layers outside of the store. The file contains secrets
   * and is readable only by its owner. Default: none. A start then waits for the store.
   */
  readonly cache?: string | undefined;
  /** Paths of secret values, which are omitted from errors, logs, the history and the journal. Default: none. */
  readonly secret?: readonly SettingPath<SchemaInput<Schema>>[] | undefined;
  /** Values for tests. Store, files, variables and cache are then not used, and the client may be `undefined`. Default: none. */
  readonly fixed?: PartialSettings<SchemaInput<Schema>> | undefined;
}

const isPath = (given: unknown): boolean => typeof given === 'string' && given !== '';
const settingsByName = rule('an object with settings by name', isPlain);

const configTable = new OptionTable<ConfigOptions>('config', {
  schema: anything,
  defaults: settingsByName,
  file: anything,
  environment: anything,
  instance: anything,
  env: anything,
  cache: anything,
  secret: rule("a list of paths, such as ['db.password']", Array.isArray),
  fixed: settingsByName,
  expand: aBoolean,
  envFile: rule("a path such as '.env', or a list of paths", (value) => [value].flat().every(isPath)),
  secretFiles: rule(
    "an object with a file for each path, such as { 'db.password': '/run/secrets/db' }",
    (value) => isPlain(value) && Object.values(value).every((file) => file === undefined || isPath(file)),
  ),
  report: rule('true, false or { jsonSchema }', (value) => typeof value === 'boolean' || isPlain(value)),
  verify: aFunction,
  ...startRules,
});
const reportTable = OptionTable.nested<ConfigReportOptions>('report', { jsonSchema: rule('a JSON Schema as a plain object', isPlain) });

/**
 * Loads the settings of a service and follows their changes. Later layers override earlier ones: defaults, a file, the store (for
 * all services, an environment, the service, and one instance of it), secret files, and environment variables. The schema
 * validates the merged result. While it refuses that, the process uses its last good copy of the stored settings, and all later changes
 * wait for the correction.
 *
 * With `cache`, and a client connected with `lazy`, a service can start while the store is down.
 *
 * @throws ConclaveError `invalid-value` if there are no valid settings, `invalid-argument` also for an unreadable file,
 * `deadline-exceeded` if the store does not answer and there is no cache, `permission-denied`, `cancelled`, …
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
): Promise<Config<SchemaOutput<Schema>, SchemaInput<Schema>>> {
  return quietAtClose(openConfig(client, service, options));
}

async function openConfig<Schema extends StandardSchemaV1>(
  client: Namespace | undefined,
  service: string,
  given: ConfigOptions<Schema>,
): Promise<Config<SchemaOutput<Schema>, SchemaInput<Schema>>> {
  const options = checkOptions(given);
  const { schema, fixed, environment = 'default', instance, timeoutMs, signal, lazy, cache } = options;
  if (client === undefined && fixed === undefined)
    throw invalidArgument('config needs the client returned by connect, or the option fixed');
  if (client !== undefined && client !== null) assertClient(client);
  const names = [environment, service, ...(instance === undefined ? [] : [instance])];
  for (const [at, name] of names.entries()) assertName(name, storedLayers[at + 1] as string);
  const layout = new Layout(names);
  const namespace = client ?? (await offlineClient());
  const { runtime, context } = namespace;
  const local = await holdingTime(runtime, localLayers(options));
  const validator = await SchemaValidator.of({
    schema: schema as StandardSchemaV1<unknown, SchemaOutput<Schema>>,
    ...local,
    secret: (options.secret ?? []).map(namesOf),
  });
  const active: ActiveSettings<SchemaOutput<Schema>> = new ActiveSettings({
    service,
    layout,
    validator,
    runtime,
    readCopy: () => copy?.read(),
    onDecided() {
      copy?.update();
      follower?.onDecided();
      reporter?.decided();
    },
    onRejected: (count) => context.metrics?.settingsRejected?.(service, count),
  });
  const lifetime: Lifetime = new Lifetime(`the configuration of ${service}`, () => {
    copy?.close();
    return Promise.all([reporter?.close(), follower?.close() ?? active.end()]);
  });
  const close = (): Promise<void> => lifetime.close();
  const { copy, follower, reporter } =
    fixed === undefined ? storeParts({ client: namespace, names, active, validator, close }, options) : {};
  try {
    if (follower === undefined) active.setSynced(true);
    else if (cache !== undefined) {
      const subject = `the settings of ${service} in ${environment}`;
      claimCache(cache, { client: namespace, subject, home: layout.prefixOf('service'), signal: lifetime.signal });
    }
    const refused = follower === undefined ? await active.restore(new Map()) : undefined;
    await follower?.open({ timeoutMs, signal, lazy });
    // The store may have been corrected, and the copy replaced, since the first view.
    if (active.accepted === undefined) await follower?.settled((await copy?.read())?.revision ?? 0n);
    if (signal?.aborted === true) throw recipeError('cancelled', `reading the settings of ${service} was cancelled`, signal.reason);
    if (active.accepted === undefined) {
      const cause = refused ?? active.refusal ?? { issues: [] };
      if (!isCausedByStore(cause, active)) throw refusal(`${service} has no valid settings`, cause);
      if (copy?.outage !== undefined) throw copy.outage;
      const why = copy?.whyMissing === undefined ? '' : `, and no last good copy of them (${copy.whyMissing})`;
      await reporter?.failed();
      throw refusal(`${service} has no valid settings${why}, so correct the store or the schema`, cause);
    }
  } catch (error) {
    await close();
    throw withCaller(error);
  }
  // The follower listens to the signal itself.
  if (follower === undefined) lifetime.closeOnCancel(signal);
  reporter?.start();
  const { mounted } = local;
  if (mounted.length > 0) void followSecretFiles({ runtime, active, mounted, signal: lifetime.signal });
  const store = follower === undefined ? fixedStore(active) : etcdStore(namespace);
  const read = async (at?: bigint): Promise<Layers> => {
    const { revision, keys } = await store.read(layout.targets, { revision: at });
    return { revision, stored: withoutTrial(byKey(keys.values())) };
  };
  const accepted = active.accepted as LiveValue<Accepted<SchemaOutput<Schema>>>;
  const journaled = follower === undefined ? undefined : namespace;
  return new Config({ feeds: namespace, client: journaled, runtime, store, read, follower, layout, validator, active, accepted, close });
}

interface StorePartsInit<T> {
  readonly client: Namespace;
  readonly names: readonly string[];
  readonly active: ActiveSettings<T>;
  readonly validator: SchemaValidator<T>;
  close(): Promise<void>;
}

/** Creates the parts that use the store. */
function storeParts<T>(
  { client, names, active, validator, close }: StorePartsInit<T>,
  { schema, report, verify, secret = [], cache }: ConfigOptions,
): { readonly copy?: LastGoodCopy; readonly follower?: StoreFollower<T>; readonly reporter?: Reporter | undefined } {
  const given = typeof report === 'object' ? (report.jsonSchema as JsonSchema | null | undefined) : undefined;
  // Both are computed on demand, because they would delay the start.
  const jsonSchema = once(() => (given === undefined ? jsonSchemaOf(schema) : given));
  const program = once(() => programOf(client, validator, jsonSchema()));
  const copy = new LastGoodCopy({ client, names, active, program, onState: () => reporter?.decided() });
  const reporting = { verify, isBare: report === undefined, declaresSecrets: secret.length > 0 };
  const reporter = report === false ? undefined : new Reporter({ client, names, active, validator, jsonSchema, copy, ...reporting });
  const follower = new StoreFollower({
    client,
    names,
    active,
    cache: cache === undefined ? undefined : new LastGood(cache, client.runtime),
    onGap: () => copy.forget(),
    onEnd: () => void close(),
  });
  return { copy, follower, reporter };
}

function once<T>(compute: () => T): () => T {
  let known: { readonly value: T } | undefined;
  return () => {
    known ??= { value: compute() };
    return known.value;
  };
}

/** Returns whether a stored setting is invalid, or all settings together while the store has some. */
function isCausedByStore({ issues }: Refused, { actual }: ActiveSettings<unknown>): boolean {
  return issues.some(({ path, setting }) => setting?.revision !== undefined || (path.length === 0 && actual.size > 0));
}

function checkOptions<Schema extends StandardSchemaV1>(given: ConfigOptions<Schema>): ConfigOptions<Schema> {
  const options = configTable.check(given) as ConfigOptions<Schema>;
  const { schema, report, expand, file, envFile, env } = options;
  if (typeof schema !== 'object' && typeof schema !== 'function')
    throw invalidArgument('config needs a schema, for example of zod, valibot or arktype');
  if (!('~standard' in schema))
    throw invalidArgument('the schema must follow the Standard Schema specification, like those of zod, valibot and arktype');
  // The result is not used, because `jsonSchema: null` differs from leaving it out.
  if (typeof report === 'object') reportTable.check(report);
  if (options.verify !== undefined && !report)
    throw invalidArgument('verify has no effect by itself: pass report: true, so that the process takes part in trials');
  if (envFile !== undefined && env === undefined && !(expand && file !== undefined))
    throw invalidArgument('envFile has no effect by itself: name its variables in the option env, or use them in a file with expand');
  return options;
}

function fixedStore(active: ActiveSettings<unknown>): KeyStore {
  return memoryStore(({ revision }, writes) => {
    const changes = [...writes].map(([key, value]) => [key, value === undefined ? undefined : { key, value, revision }] as const);
    return active.decide({ revision, stored: withChanges(active.actual, new Map(changes)) });
  });
}
