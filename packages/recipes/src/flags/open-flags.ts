import { ConclaveError, isConclaveError, type JsonValue, KnownOptions, type Namespace, withCaller } from '@conclave/sdk';
import { rejectUnknownOptions } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { LastGood } from '../core/last-good.ts';
import { LiveValue } from '../core/live-value.ts';
import { offlineClient } from '../core/offline.ts';
import { holdingTime } from '../core/time.ts';
import { EtcdFlagStore } from './etcd-flag-store.ts';
import { Evaluator } from './evaluator.ts';
import { FixedFlagStore } from './fixed-flag-store.ts';
import type { FlagDefinition } from './flag-definition.ts';
import type { FlagStoreSink } from './flag-store.ts';
import { Flags, type FlagsState } from './flags.ts';
import { FlagLayout } from './layout.ts';

export interface FlagsOptions {
  /**
   * Path of a file for the last known flags, so that a program can start while the store is down. Default: none. A start then
   * waits for the store.
   */
  readonly cache?: string | undefined;
  /**
   * Flags for tests, each as a value or a definition. An object is a definition if its `state` is `ENABLED` or `DISABLED`, or if it has
   * `variants` and another field of a flag. Store and cache are then not used, and the client may be `undefined`.
   * Default: none.
   */
  readonly fixed?: Readonly<Record<string, NonNullable<JsonValue> | FlagDefinition>> | undefined;
}

const flagsOptions = new KnownOptions<FlagsOptions>('flags', { cache: true, fixed: true });

/**
 * Loads the feature flags of a project and follows their changes. Flags are JSON in the format of flagd, and are evaluated in
 * this process.
 *
 * With `cache`, and a client connected with `lazy`, a program can start while the store is down.
 *
 * @throws ConclaveError `deadline-exceeded` if the store does not answer and there is no cache, `invalid-argument`,
 * `permission-denied`, …
 * @example
 * ```ts
 * const shop = await flags(client, 'shop');
 * console.log(shop.boolean('new-checkout', false, { targetingKey: 'ada' })); // false: the flag does not exist yet
 * ```
 */
export function flags(client: Namespace | undefined, project: string, options: FlagsOptions = {}): Promise<Flags> {
  return quietAtClose(openFlags(client, project, options));
}

async function openFlags(client: Namespace | undefined, project: string, options: FlagsOptions): Promise<Flags> {
  rejectUnknownOptions(flagsOptions, options);
  const { cache, fixed } = options ?? {};
  if ((client === undefined || client === null) && fixed === undefined)
    throw invalidArgument('flags needs the client returned by connect, or the option fixed');
  const layout = new FlagLayout(project);
  const namespace = client ?? (await offlineClient());
  const { log } = namespace.runtime;
  const evaluator = await holdingTime(namespace.runtime, Evaluator.load(layout, log));
  const present = new LiveValue(evaluator.read([]));
  const state = new LiveValue<FlagsState>({ isSynced: false, issues: [] });
  const sink: FlagStoreSink = {
    onKeys: (keys) => {
      const set = evaluator.read(keys);
      evaluator.report(set);
      present.set(set);
      state.set({ ...state.value, issues: set.issues });
    },
    onSynced: (isSynced) => state.set({ ...state.value, isSynced }),
    onEnd: () => {
      state.set({ ...state.value, isSynced: false });
      present.end();
      state.end();
    },
  };
  const lastGood = cache === undefined ? undefined : new LastGood(cache, namespace.runtime);
  const store =
    fixed === undefined
      ? new EtcdFlagStore({ client: namespace, project, layout, cache: lastGood, sink })
      : new FixedFlagStore(layout, sink);
  const opened = new Flags({ client: namespace, project, layout, evaluator, store, present, state });
  try {
    await store.open();
    for (const [name, flag] of Object.entries(fixed ?? {})) await opened.set(name, isDefinition(flag) ? flag : always(flag));
  } catch (error) {
    await store.close();
    throw withCaller(isConclaveError(error, 'deadline-exceeded') ? flagsLate(project, error) : error);
  }
  return opened;
}

function isDefinition(given: JsonValue | FlagDefinition): given is FlagDefinition {
  const { state, variants, defaultVariant, targeting } = Object(given) as Partial<FlagDefinition>;
  // `set` refuses null with a clear message.
  if (given === null) return true;
  return state === 'ENABLED' || state === 'DISABLED' || (variants !== undefined && (state ?? defaultVariant ?? targeting) !== undefined);
}

/** Returns a flag with a single value. */
function always(value: JsonValue): FlagDefinition {
  return { state: 'ENABLED', variants: { fixed: value }, defaultVariant: 'fixed' };
}

function flagsLate(project: string, cause: ConclaveError): ConclaveError {
  const message = `the flags of ${project} could not be read in time; set the option "cache" to start without the store`;
  return new ConclaveError({ code: 'deadline-exceeded', message, outcome: 'not-applied', cause });
}
