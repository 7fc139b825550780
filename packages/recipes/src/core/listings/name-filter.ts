import type { Feed, Namespace } from '@conclave/sdk';
import { namePart, toName } from '../arguments.ts';
import { invalidArgument } from '../errors.ts';
import { OperationTable } from '../operator.ts';
import { anything, type CallOptions, OptionTable, type Rules, rule } from '../options.ts';
import { type Listing, type ListQuery, readListing, watchListing } from './listing.ts';

/**
 * Selects the entries of a list by their names.
 *
 * @example
 * ```ts
 * import { type NameFilter, operations } from '@conclave/recipes/operations';
 *
 * const filter: NameFilter = { prefix: 'billing/' };
 * const ops = operations(client);
 * console.log((await ops.locks.list(filter)).locks, (await ops.jobs.list(filter)).jobs);
 * ```
 */
export interface NameFilter {
  /** Lists only this name. Cannot be combined with `prefix`. Default: all names. */
  readonly name?: string | undefined;
  /** Lists only the names that begin with this text, or with one of these texts. Default: all names. */
  readonly prefix?: string | readonly string[] | undefined;
}

const prefixRule = rule("text, or a list of at least one text, such as ['accounts/']", (value) =>
  Array.isArray(value) ? value.length > 0 && value.every((one) => typeof one === 'string') : typeof value === 'string',
);

/** The name is checked by {@link Selection}. */
export const filterRules: Rules<NameFilter> = { name: anything, prefix: prefixRule };

/** Names that a {@link NameFilter} selects. */
export class Selection {
  /** Undefined unless the filter asks for a single name. */
  readonly name: string | undefined;
  readonly prefixes: readonly string[];

  /** @param noun - kind of the entries, for messages, such as `a job` */
  constructor({ name, prefix }: NameFilter, noun: string) {
    if (name !== undefined && prefix !== undefined) throw invalidArgument('name cannot be combined with prefix');
    this.name = name === undefined ? undefined : toName(name, noun);
    this.prefixes = [prefix ?? ''].flat();
  }

  has(name: string): boolean {
    return this.name === undefined ? this.prefixes.some((start) => name.startsWith(start)) : name === this.name;
  }

  /** Returns the prefixes of the selected keys, which have the form `<root><escaped name>/…`. */
  below(...roots: readonly string[]): string[] {
    const starts = this.name === undefined ? this.prefixes.map(namePart) : [`${namePart(this.name)}/`];
    return roots.flatMap((root) => starts.map((start) => root + start));
  }
}

/** Implements `list` and `watch` of a recipe whose entries have names. */
export class NamedList<T> {
  readonly #listTable: OperationTable<NameFilter & CallOptions>;
  readonly #watchTable: OptionTable<NameFilter>;
  readonly #noun: string;
  readonly #queryOf: (selection: Selection, client: Namespace) => ListQuery<T>;

  /**
   * @param field - field of the operations, for messages, such as `jobs`
   * @param noun - kind of the entries, for messages, such as `a job`
   */
  constructor(field: string, noun: string, queryOf: (selection: Selection, client: Namespace) => ListQuery<T>) {
    this.#listTable = new OperationTable(`${field}.list`, filterRules);
    this.#watchTable = new OptionTable(`${field}.watch`, filterRules);
    this.#noun = noun;
    this.#queryOf = queryOf;
  }

  async list(client: Namespace, given: NameFilter & CallOptions): Promise<T & Listing> {
    const options = this.#listTable.check(given);
    return await readListing(client, this.#queryOf(new Selection(options, this.#noun), client), options);
  }

  watch(client: Namespace, given: NameFilter): Feed<T & Listing> {
    const filter = this.#watchTable.check(given);
    return watchListing(client, this.#queryOf(new Selection(filter, this.#noun), client));
  }
}
