import {
  type EvaluationContext,
  type JsonValue,
  OpenFeatureEventEmitter,
  type Provider,
  ProviderEvents,
  type ResolutionDetails,
  type TrackingEventDetails,
} from '@openfeature/server-sdk';
import { invalidArgument } from './core/errors.ts';
import { anything, OptionTable } from './core/options.ts';
import type { Flags } from './flags/flags.ts';

export interface ProviderOptions {
  /** Receives events tracked by the application, such as purchases. Default: they are ignored. */
  readonly track?: ((event: string, context: EvaluationContext, details: TrackingEventDetails) => void) | undefined;
}

const providerTable = new OptionTable<ProviderOptions>('toProvider', { track: anything });

/**
 * Makes flags available through OpenFeature. The provider becomes `STALE` while the store is unavailable, and `READY` again
 * afterwards. Closing the provider does not close the flags.
 *
 * @example
 * ```ts
 * import { toProvider } from '@conclave/recipes/openfeature';
 * import { OpenFeature } from '@openfeature/server-sdk';
 *
 * const shop = await flags(client, 'shop');
 * await OpenFeature.setProviderAndWait(toProvider(shop));
 * console.log(await OpenFeature.getClient().getBooleanValue('new-checkout', false)); // false
 * ```
 */
export function toProvider(flags: Flags, options: ProviderOptions = {}): Provider {
  if (typeof flags?.select !== 'function') throw invalidArgument('toProvider needs the flags returned by flags(): an await may be missing');
  return new FlagProvider(flags, providerTable.check(options));
}

class FlagProvider implements Provider {
  readonly metadata = { name: 'conclave' };
  readonly runsOn = 'server';
  readonly events = new OpenFeatureEventEmitter();
  readonly #flags: Flags;
  readonly #track: ProviderOptions['track'];
  #following: readonly { unsubscribe(): void }[] | undefined;

  constructor(flags: Flags, { track }: ProviderOptions) {
    this.#flags = flags;
    this.#track = track;
  }

  async initialize(): Promise<void> {
    if (this.#following !== undefined) return;
    this.#following = [];
    // OpenFeature reports READY right after this function, which would hide that the provider is STALE.
    this.#flags.client.runtime.endOfTurn(() => {
      if (this.#following !== undefined) this.#following = [this.#followState(), this.#followChanges()];
    });
  }

  async onClose(): Promise<void> {
    for (const subscription of this.#following ?? []) subscription.unsubscribe();
    this.#following = undefined;
  }

  async resolveBooleanEvaluation(name: string, defaultValue: boolean, context: EvaluationContext): Promise<ResolutionDetails<boolean>> {
    return this.#flags.details(name, defaultValue, context) as ResolutionDetails<boolean>;
  }

  async resolveStringEvaluation(name: string, defaultValue: string, context: EvaluationContext): Promise<ResolutionDetails<string>> {
    return this.#flags.details(name, defaultValue, context) as ResolutionDetails<string>;
  }

  async resolveNumberEvaluation(name: string, defaultValue: number, context: EvaluationContext): Promise<ResolutionDetails<number>> {
    return this.#flags.details(name, defaultValue, context) as ResolutionDetails<number>;
  }

  async resolveObjectEvaluation<T extends JsonValue>(
    name: string,
    defaultValue: T,
    context: EvaluationContext,
  ): Promise<ResolutionDetails<T>> {
    return this.#flags.details(name, defaultValue as object as never, context) as ResolutionDetails<T>;
  }

  track(event: string, context: EvaluationContext, details: TrackingEventDetails): void {
    // OpenFeature would hide an error of the function.
    new Promise((resolve) => resolve(this.#track?.(event, context, details))).catch((err: unknown) => {
      this.#flags.client.runtime.log.warn(
        { code: 'CONCLAVE_TRACKING_FAILED', err, event },
        `the event ${event} is lost, because the function track of toProvider failed: handle its errors`,
      );
    });
  }

  #followState(): { unsubscribe(): void } {
    let wasSynced = true;
    return this.#flags.status().subscribe(({ isSynced }) => {
      if (isSynced !== wasSynced) this.events.emit(isSynced ? ProviderEvents.Ready : ProviderEvents.Stale);
      wasSynced = isSynced;
    });
  }

  #followChanges(): { unsubscribe(): void } {
    let before: ReadonlyMap<string, string> | undefined;
    return this.#flags
      .select(({ versions }) => versions)
      .subscribe((versions) => {
        const names = new Set([...(before ?? versions).keys(), ...versions.keys()]);
        const flagsChanged = [...names].filter((name) => (before ?? versions).get(name) !== versions.get(name));
        before = versions;
        if (flagsChanged.length > 0) this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged });
      });
  }
}
