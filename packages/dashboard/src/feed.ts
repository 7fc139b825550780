import type { Listing, Operations } from '@conclave/recipes/operations';
import type { Client, Feed } from '@conclave/sdk';
import type { LastFindings } from './last-findings.ts';
import type { Observations } from './observations.ts';
import type { Sampler } from './sampling/sampler.ts';
import { type Items, type Rows, rowsOf, type Window } from './window.ts';

export interface FeedContext {
  readonly client: Client;
  readonly ops: Operations;
  readonly observations: Observations;
  readonly lastFindings: LastFindings;
  readonly sampler: Sampler;
}

/** Describes data that the page follows. The subject says what to follow in the store, and the window what to show of it. */
export interface FeedDefinition<Subject = object, View = unknown> {
  open(context: FeedContext, subject: Subject): Feed<unknown>;
  view(value: unknown, window: Window): View;
  /** Time for which the store is still followed when no page shows the feed. */
  readonly lingerMs: number;
}

const problemsMax = 20;

/** Defines a feed whose view keeps the fields of every listing. */
export function live<Value extends Listing, View, Subject = object>(
  open: (context: FeedContext, subject: Subject) => Feed<Value>,
  view: (value: Value, window: Window) => View,
  lingerMs = 10_000,
): FeedDefinition<Subject, View & Listing> {
  const listed = (value: Value, window: Window): View & Listing => {
    const { revision, isSynced, problems } = value;
    const code = problems.every((one) => one.code === 'permission-denied') ? 'permission-denied' : 'invalid-value';
    const more = { code, key: '', message: `${problems.length - problemsMax} more problems are not shown` } as const;
    return {
      ...view(value, window),
      revision,
      isSynced,
      problems: problems.length > problemsMax ? [...problems.slice(0, problemsMax), more] : problems,
    };
  };
  return { open, view: listed, lingerMs };
}

/** Sends all of an answer. */
export function whole<Value>(value: Value): Value {
  return value;
}

/** Defines the feed of a plain list, whose rows the page finds by their names. */
export function namedRows<List extends Listing & { readonly hasMore?: boolean }, Row extends { readonly name: string }>(
  watch: (ops: Operations) => Feed<List>,
  entriesOf: (list: List) => readonly Row[],
  hasTrouble?: (row: Row) => boolean,
): FeedDefinition<object, Rows<Row> & { readonly hasMore: boolean } & Listing> {
  const items: Items<Row> = { wordsOf: ({ name }) => [name], ...(hasTrouble && { hasTrouble }) };
  return live(
    ({ ops }) => watch(ops),
    (list, window) => ({ ...rowsOf(entriesOf(list), window, items), hasMore: list.hasMore === true }),
  );
}
