/** Lists, follows and changes what the recipes store, without the code of the application. */

import { KnownOptions, type Namespace } from '@conclave/sdk';
import { assertClient, rejectUnknownOptions } from './core/arguments.ts';
import { ChangeOperations } from './core/change-operations.ts';
import { authorshipIn } from './core/journal.ts';

export type { ChangeFilter, ChangeOperations } from './core/change-operations.ts';
export type { Change, ChangeEdit, ChangeKind, ChangeList, HistoryOptions } from './core/history.ts';
export type { ProcessInfo } from './core/identity.ts';
export type { Authorship, Edit } from './core/journal.ts';
export type { Listing, Problem } from './core/listing.ts';
export type { Changed, ChangeOptions } from './core/operator.ts';

export interface OperationsOptions {
  /** Author of the changes that name none. Default: none. */
  readonly by?: string | undefined;
}

/** Questions and changes for each recipe. All results are plain data for `JSON.stringify`. Created by {@link operations}. */
export interface Operations {
  readonly changes: ChangeOperations;
}

const operationsOptions = new KnownOptions<OperationsOptions>('operations', { by: true });

/**
 * Returns the operations on everything that the recipes store in the namespace of a client. Sends nothing by itself.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * for (const { at, by, action, subject } of (await ops.changes.list()).changes) console.log(at, by, action, subject);
 * ```
 */
export function operations(client: Namespace, options: OperationsOptions = {}): Operations {
  assertClient(client);
  rejectUnknownOptions(operationsOptions, options);
  const operator = { client, by: authorshipIn(options).by };
  return {
    changes: new ChangeOperations(operator, []),
  };
}
