import type { JsonValue } from '@conclave/sdk';

/** Flag in the JSON format of [flagd](https://flagd.dev/reference/flag-definitions/). */
export interface FlagDefinition {
  /** With `DISABLED`, callers get their default values. */
  readonly state: 'ENABLED' | 'DISABLED';
  /** Purpose of the flag, for people. Unlike `metadata`, it is not sent to browsers. Default: none. */
  readonly description?: string | undefined;
  /** Possible values by name. All have the same type. */
  readonly variants: Readonly<Record<string, JsonValue>>;
  /** Variant for contexts that `targeting` does not match. Default: none. Callers then get their default values. */
  readonly defaultVariant?: string | null | undefined;
  /** Rule in JsonLogic that results in the name of a variant. Default: none. */
  readonly targeting?: JsonValue | undefined;
  /**
   * Additional information, returned by `details`. With `fractionalHashing: 'cbor'`, percentages split users like flagd's current
   * evaluators for Go and Python. Default: none.
   */
  readonly metadata?: Readonly<Record<string, string | number | boolean>> | undefined;
}

/** Attributes for targeting rules, such as those of a user. A rule reads only those that it names, also through getters. */
export interface FlagContext {
  /** Identifies the user or other subject. Rules with percentages depend on it. A number counts as its text there. */
  readonly targetingKey?: string | number | bigint | { toJSON(): string } | undefined;
  // biome-ignore lint/suspicious/noExplicitAny: with unknown, an instance of a class would not compile
  readonly [attribute: string]: any;
}
