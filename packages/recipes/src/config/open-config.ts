import type { Namespace, SchemaInput, SchemaOutput, StandardSchemaV1 } from '@conclave/sdk';
import { type LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertClient, assertName, type StartOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument, recipeError } from '../core/errors.ts';
import { LastGood } from '../core/files/last-good.ts';
import { etcdStore, type KeyStore, memoryStore } from '../core/key-store.ts';
import { Lifetime } from '../core/lifetime.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, aFunction, anything, OptionTable, rule, startRules } from '../core/options.ts';
import { holdingTime } from '../core/time.ts';
import { Config } from './config.ts';
import { Reporter } from './reports/reporter.ts';
import { readWitnesses } from './reports/witnesses.ts';
import { readConfigFile } from './sources/config-file.ts';
import { readVariables } from './sources/env-file.ts';
import { referringPaths } from './sources/expand.ts';
import { followSecretFiles, readSecretFile } from './sources/secret-files.ts';
import { StoreFollower } from './sources/store-follower.ts';
import { byKey, type Layers, Layout, namesOf, storedLayers } from './storage/layout.ts';
import { isTrialKey } from './storage/trial-record.ts';
import { Verdicts } from './storage/verdicts.ts';
import { ActiveSettings, type Stop } from './validation/active-settings.ts';
import { type Accepted, type Refused, refusal, SchemaValidator, type SchemaValidatorInit } from './validation/schema-validator.ts';
import { isPlain, type PartialSettings, type Setting, type SettingPath } from './values/setting.ts';
import { fromVariable, valueFields } from './values/typed-text.ts';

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
   * A path that it does not know causes a warning, except in the layers `shared` and `environment`. With arktype, that needs
   * `'+': 'delete'`.
   */
  readonly schema: Schema;
  /** Values of the lowest layer. Default: none, so that only the defaults of the schema apply. */
  readonly defaults?: PartialSettings<SchemaInput<Schema>> | undefined;
  /** Path of a JSON or YAML 1.2 file in UTF-8 or UTF-16, which is read once. Default: none. */
  readonly file?: string | undefined;
  /**
   * Replaces `${NAME}` and `${NAME:-default}` in the values of `file` by environment variables. `$${` stands for `${`. Default:
   * `config` rejects a file with such a reference, and `false` keeps it as text. `${NAME-default}` works too. `config` rejects if a variable
   * without a default is not set.
   */
  readonly expand?: boolean | undefined;
  /**
   * Path of a `.env` file, or several, with variables for `env` and `expand`. Those of the process override them, and later files
   * override earlier ones. A missing file is skipped. `process.env` is not modified. The format is that of dotenv, and references in
   * it are not expanded: `config` rejects if a variable that it uses has one outside of single quotes, or a `#` outside of quotes.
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
   * Default: publishes the schema, the secret paths and, after 5 s, the changes that this process accepts or refuses, but no value.
   * `true` adds the values outside of the store without their secrets, and the messages of the schema, and takes part in trials.
   * `false` publishes nothing. A report never delays or fails the service.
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
   * layer: if the schema would accept it there, with another result, `config` rejects. Default: none.
   */
  readonly env?: Readonly<Record<string, SettingPath<SchemaInput<Schema>>>> | undefined;
  /**
   * Path of a file for the last valid settings, so that a service can start while the store is down. With the option `lazy` it starts
   * at once, and needs valid settings from the cache or from the layers outside of the store. The file contains secrets
   * and is readable only by its owner. Default: none. A start then waits for the store.
   */
  readonly cache?: string | undefined;
  /**
   * Rejects with `invalid-value` rather than start with only the valid settings of a transaction. A process that has already started,
   * with `lazy` or from its cache, keeps its settings instead, and is not synced. With false, it uses the valid settings and warns. Default: true.
   */
  readonly atomic?: boolean | undefined;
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
  atomic: aBoolean,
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
 * validates the merged result. Invalid changes are not used.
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
  const { schema, fixed, environment = 'default', instance, report, timeoutMs, signal, lazy } = options;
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
  const onRejected = (count: number): void => context.metrics?.settingsRejected?.(service, count);
  const isAtomic = options.atomic !== false;
  const active = new ActiveSettings({ service, layout, validator, runtime, onRejected, isAtomic });
  const verdicts = new Verdicts();
  const jsonSchema = typeof report === 'object' ? report.jsonSchema : undefined;
  const reporter =
    fixed === undefined && report !== false
      ? new Reporter({
          client: namespace,
          names,
          active,
          verdicts,
          validator,
          schema,
          jsonSchema,
          verify: options.verify,
          isAtomic,
          isBare: report === undefined,
          declaresSecrets: (options.secret ?? []).length > 0,
        })
      : undefined;
  const lifetime: Lifetime = new Lifetime(`the configuration of ${service}`, () =>
    Promise.all([reporter?.close(), follower?.close() ?? active.end()]),
  );
  const close = (): Promise<void> => lifetime.close();
  const follower =
    fixed === undefined
      ? new StoreFollower({
          client: namespace,
          service,
          layout,
          active,
          cache: options.cache === undefined ? undefined : new LastGood(options.cache, runtime),
          verdicts,
          readWitnesses: (stored) => readWitnesses(namespace, names, stored, active),
          onDecided: (revision) => reporter?.decided(revision),
          onStop: ({ settings }, revision) => (settings.length > 0 ? reporter?.refusals.stoppedBy(settings, revision) : undefined),
          onEnd: () => void close(),
        })
      : undefined;
  try {
    if (follower === undefined) active.setSynced(true);
    const refused: (Refused & Partial<Stop>) | undefined = await (follower?.open({ timeoutMs, signal, lazy }) ?? active.restore(new Map()));
    if (signal?.aborted === true) throw recipeError('cancelled', `reading the settings of ${service} was cancelled`, signal.reason);
    if (refused !== undefined) throw refusal(refused.summary ?? `${service} has no valid settings`, refused);
    const issues = active.accepted?.value.blanks ?? [];
    if (issues.length > 0) {
      await reporter?.refusals.noteBlanks();
      throw refusal(`${service} cannot start`, { issues });
    }
    active.hasStarted = true;
  } catch (error) {
    await close();
    throw withCaller(error);
  }
  // The follower listens to the signal itself.
  if (follower === undefined) lifetime.closeOnCancel(signal);
  reporter?.start();
  const { mounted } = local;
  const onDecided = (): void => {
    follower?.onSecretFiles();
    reporter?.decided();
  };
  if (mounted.length > 0) void followSecretFiles({ runtime, active, mounted, signal: lifetime.signal, onDecided });
  const store = follower === undefined ? fixedStore(active) : etcdStore(namespace);
  const read = async (at?: bigint): Promise<Layers> => {
    const { revision, keys } = await store.read(layout.targets, { revision: at });
    return { revision, stored: byKey([...keys.values()].filter(({ key }) => !isTrialKey(key))) };
  };
  const accepted = active.accepted as LiveValue<Accepted<SchemaOutput<Schema>>>;
  const journaled = follower === undefined ? undefined : namespace;
  return new Config({ feeds: namespace, client: journaled, runtime, store, read, follower, layout, validator, active, accepted, close });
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

/** Reads the layers that are not in the store. */
async function localLayers(options: ConfigOptions): Promise<Pick<SchemaValidatorInit<unknown>, 'below' | 'mounted' | 'variables'>> {
  const { fixed, file, expand, env = {}, envFile = [], secretFiles = {} } = options;
  const defaults = wholeLayer(options.defaults);
  if (fixed !== undefined) return { below: [...defaults, ...wholeLayer(fixed)], mounted: [], variables: [] };
  const variables = await readVariables([envFile].flat());
  const fromFile = file === undefined ? undefined : await readConfigFile(file, expand === true ? variables : undefined);
  const referring = expand === undefined ? referringPaths(fromFile?.value, variables).slice(0, 10) : [];
  if (referring.length > 0)
    throw invalidArgument(
      `${file} refers to variables in ${referring.join(', ')}: pass expand: true to replace them, or expand: false to keep the text`,
    );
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

function fixedStore(active: ActiveSettings<unknown>): KeyStore {
  return memoryStore(({ revision }, writes) =>
    active.decide(new Map([...writes].map(([key, value]) => [key, value === undefined ? undefined : { key, value, revision }]))),
  );
}

function wholeLayer(value: unknown): readonly Setting[] {
  if (value === undefined) return [];
  return [{ layer: 'defaults', key: undefined, revision: undefined, by: undefined, path: [], value }];
}
