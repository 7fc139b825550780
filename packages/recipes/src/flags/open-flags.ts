import { type JsonValue, type Namespace, prefix } from '@conclave/sdk';
import { LiveValue, withCaller } from '@conclave/sdk/internal';
import { assertClient, type StartOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { claimCache } from '../core/files/cache-claims.ts';
import { LastGood, parseKeys, writeKeys } from '../core/files/last-good.ts';
import { isObject } from '../core/json-text.ts';
import { etcdStore, memoryStore, type StoredKey } from '../core/key-store.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, anything, OptionTable, rule, startRules } from '../core/options.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { holdingTime } from '../core/time.ts';
import { Declaration, declaredIn, type FlagDefaults, type FlagName, type FlagValue } from './definition/declaration.ts';
import type { FlagDefinition } from './definition/flag-definition.ts';
import { always } from './editing/short-form.ts';
import { FlagCompiler } from './evaluation/flag-compiler.ts';
import type { FlagSet } from './evaluation/flag-set.ts';
import { Flags, type FlagsState } from './flags.ts';
import { FlagLayout } from './layout.ts';
import { writeReport } from './report.ts';

export interface FlagsOptions<Declared = FlagDefaults> extends StartOptions {
  /**
   * Declares the flags that the program reads, each with its default value, which also gives its type. Read them with `value`. Other
   * names then do not compile. Default: no declaration.
   */
  readonly defaults?: Declared | undefined;
  /**
   * Tells the command and the dashboard the names and types of `defaults`, and the values of the booleans, with one write after the start.
   * A failure of that write only causes a warning. Default: false.
   */
  readonly report?: boolean | undefined;
  /**
   * Path of a file for the last known flags, so that a program can start while the store is down. Default: none. A start then
   * waits for the store.
   */
  readonly cache?: string | undefined;
  /**
   * Flags for tests, each as a value or a definition. An object is a definition if its `state` is `ENABLED` or `DISABLED`, or if it has
   * `variants` and another field of a flag. Store and cache are then not used, and the client may be `undefined`.
   * With `defaults`, each must be declared. Default: none.
   */
  readonly fixed?:
    | (string extends keyof Declared
        ? Readonly<Record<string, NonNullable<JsonValue> | FlagDefinition>>
        : { readonly [Name in FlagName<Declared>]?: FlagValue<Declared[Name & keyof Declared]> | FlagDefinition })
    | undefined;
}

const flagsTable = new OptionTable<FlagsOptions>('flags', {
  ...startRules,
  defaults: rule("an object with the default value of each flag, such as { 'dark-mode': false }", isObject),
  report: aBoolean,
  cache: anything,
  fixed: anything,
});

/**
 * Loads the feature flags of a project and follows their changes. Flags are JSON in the format of flagd, and are evaluated in
 * this process.
 *
 * With `cache` or `lazy`, and a client connected with `lazy`, a program can start while the store is down. Without a cache, callers
 * get their default values until it is back.
 *
 * @throws ConclaveError `deadline-exceeded` if the store does not answer and there is no cache, `invalid-argument`,
 * `permission-denied`, …
 * @example
 * ```ts
 * const shop = await flags(client, 'shop');
 * console.log(shop.boolean('new-checkout', false, { targetingKey: 'ada' })); // false: the flag does not exist yet
 * ```
 */
export function flags<Declared extends FlagDefaults = FlagDefaults>(
  client: Namespace | undefined,
  project: string,
  options?: FlagsOptions<Declared>,
): Promise<Flags<Declared>>;
export function flags(client: Namespace | undefined, project: string, options: FlagsOptions = {}): Promise<Flags> {
  return quietAtClose(openFlags(client, project, options));
}

async function openFlags(client: Namespace | undefined, project: string, options: FlagsOptions): Promise<Flags> {
  const { defaults, report, cache, fixed, timeoutMs, signal, lazy } = flagsTable.check(options);
  if ((client === undefined || client === null) && fixed === undefined)
    throw invalidArgument('flags needs the client returned by connect, or the option fixed');
  if (client !== undefined && client !== null) assertClient(client);
  const layout = new FlagLayout(project);
  if (report === true && defaults === undefined)
    throw invalidArgument('report needs the flags to report: pass them as the option defaults');
  const declared = declaredIn(defaults, fixed);
  const namespace = client ?? (await offlineClient());
  const { log } = namespace.runtime;
  const compiler = await holdingTime(namespace.runtime, FlagCompiler.load(layout, log));
  const current = new LiveValue(compiler.read([]));
  const state = new LiveValue<FlagsState>({ isSynced: fixed !== undefined, issues: [] });
  const lastGood = cache === undefined || fixed !== undefined ? undefined : new LastGood(cache, namespace.runtime);
  const subject = `the flags of ${project}`;
  const declaration = new Declaration(declared, project, log);
  let hasReported = false;
  let isLoaded = fixed !== undefined;
  const useKeys = (keys: readonly StoredKey[]): FlagSet => {
    const set = compiler.read(keys);
    compiler.report(set);
    isLoaded = true;
    current.set(set);
    state.update({ issues: set.issues });
    return set;
  };
  const resilientView: ResilientView = new ResilientView({
    client: namespace,
    targets: [prefix(layout.home)],
    subject,
    offersCache: true,
    onKeys: (view) => {
      const { keys } = useKeys([...view.values()]);
      lastGood?.save(writeKeys(layout.home, keys), namespace);
    },
    onSynced: (isSynced) => {
      state.update({ isSynced });
      if (!isSynced || report !== true) return;
      void writeReport({ client: namespace, project, declaration, signal: resilientView.signal, isRepeat: hasReported });
      hasReported = true;
    },
    onEnd: () => void close(),
  });
  const close = async (): Promise<void> => {
    const closed = resilientView.close();
    state.update({ isSynced: false });
    current.end();
    state.end();
    await closed;
    await lastGood?.saved();
  };
  const reach = async (revision: bigint): Promise<void> => {
    // The write has succeeded, even if this process cannot see it yet.
    await resilientView.view?.reach({ atLeast: revision }).catch(() => undefined);
    resilientView.notify();
  };
  const store =
    fixed === undefined
      ? etcdStore(namespace)
      : memoryStore(({ keys }) => useKeys([...keys.values()].filter(({ key }) => key.startsWith(layout.home))));
  const opened = new Flags({
    client: namespace,
    name: project,
    layout,
    declaration,
    compiler,
    store,
    isFixed: fixed !== undefined,
    current,
    state,
    isLoaded: () => isLoaded,
    checkAge: () => resilientView.checkAge(),
    reach,
    close,
  });
  try {
    if (lastGood !== undefined) claimCache(lastGood.path, { client: namespace, subject, home: layout.home, signal: resilientView.signal });
    const cached = await lastGood?.read(subject, (text) => useKeys(parseKeys(layout.home, text)));
    if (fixed === undefined) await resilientView.open({ timeoutMs, signal, lazy, cache: cached && lastGood });
    for (const [name, flag] of Object.entries(fixed ?? {})) await opened.set(name, isDefinition(flag) ? flag : always(flag));
  } catch (error) {
    await close();
    throw withCaller(error);
  }
  return opened;
}

function isDefinition(given: JsonValue | FlagDefinition): given is FlagDefinition {
  const { state, variants, defaultVariant, targeting } = Object(given) as Partial<FlagDefinition>;
  // `set` refuses null with a clear message.
  if (given === null) return true;
  return state === 'ENABLED' || state === 'DISABLED' || (variants !== undefined && (state ?? defaultVariant ?? targeting) !== undefined);
}
