import type { Feed } from '@conclave/sdk';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import {
  type ChangeKind,
  type ChangeList,
  type ChangeSource,
  followHistory,
  type HistoryOptions,
  type HistoryQuery,
  historyRules,
  prepareUndo,
  readHistory,
  redactChange,
  undoChange,
} from '../../core/journal/history.ts';
import { authorshipIn } from '../../core/journal/journal.ts';
import { type Changed, type ChangeOptions, changeTable, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { anything, type CallOptions, OptionTable } from '../../core/options.ts';
import { type LaterChanges, laterChanges } from './later-changes.ts';

export interface ChangeFilter extends HistoryOptions {
  /** Default: all kinds. */
  readonly kind?: ChangeKind | undefined;
  /** Lists only changes with exactly this `subject`, such as `service/prod/cart`. Default: all. */
  readonly subject?: string | undefined;
}

const filterRules = { ...historyRules, kind: anything, subject: anything };
const listTable = new OperationTable<ChangeFilter & CallOptions>('changes.list', filterRules);
const watchTable = new OptionTable<ChangeFilter>('changes.watch', filterRules);

/**
 * Changes that people have made to any recipe.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * const { changes } = await ops.changes.list({ since: new Date(Date.now() - 600_000) });
 * for (const { at, by, action, subject } of changes) console.log(at, by, action, subject);
 * if (changes[0] !== undefined) await ops.changes.checkUndo(changes[0].revision); // a dry run
 * if (changes[0] !== undefined) await ops.changes.undo(changes[0].revision, { reason: 'broke the checkout' });
 * ops.changes.watch().subscribe((now) => console.log(now.changes.length)).unsubscribe();
 * ```
 */
export class ChangeOperations {
  readonly #operator: Operator;
  readonly #sources: readonly ChangeSource[];

  /** @internal */
  constructor(operator: Operator, sources: readonly ChangeSource[]) {
    this.#operator = operator;
    this.#sources = sources;
  }

  /**
   * Returns the latest changes, newest first.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, …
   */
  async list(options: ChangeFilter & CallOptions = {}): Promise<ChangeList> {
    const checked = listTable.check(options);
    return await readHistory(this.#operator.client, this.#queryOf(checked), checked);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: ChangeFilter = {}): Feed<ChangeList> {
    return followHistory(this.#operator.client, this.#queryOf(watchTable.check(options)));
  }

  /**
   * Returns the next recorded changes after a revision, for a reader that must miss none.
   *
   * @hidden
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const { changes, revision } = await operations(client).changes.after(0n);
   * console.log(changes.length, revision);
   * ```
   */
  async after(revision: RevisionLike, options: CallOptions = {}): Promise<LaterChanges> {
    const { deadlineMs, signal } = readTable.check(options);
    const query = { sources: this.#sources, after: toRevision(revision, 'revision', 0n) };
    return await laterChanges(this.#operator.client, query, { deadlineMs, signal });
  }

  /**
   * Restores the values from before a change, as a new change. Does nothing for the revision 0.
   *
   * @throws ConclaveError `conflict` if a value was changed again, `invalid-value` if the old one is no longer valid, `compacted`
   * for a secret that the history of the store no longer has, `invalid-argument` for an unknown revision and for a change that
   * cannot be undone, …
   */
  async undo(revision: RevisionLike, options: ChangeOptions = {}): Promise<Changed> {
    const checked = changeTable.check(options);
    const { client, by } = this.#operator;
    const undo = { ...checked, ...authorshipIn(checked, by), revision: toRevision(revision, 'revision', 0n) };
    if (undo.revision === 0n) return { revision: '0' };
    return { revision: `${await undoChange(client, this.#sources, undo)}` };
  }

  /** Rejects as `undo` would for the kind of a change and for later changes, and writes nothing. */
  async checkUndo(revision: RevisionLike, options: CallOptions = {}): Promise<void> {
    await prepareUndo(this.#operator.client, this.#sources, { ...readTable.check(options), revision: toRevision(revision, 'revision') });
  }

  /**
   * Removes the values from the entry of a change, for a secret that the journal did not know as one. The history of the store has
   * them until it is compacted.
   *
   * @throws ConclaveError `invalid-argument` for an unknown revision, `permission-denied`, …
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const ops = operations(client);
   * const { revision } = await ops.config.set('cart', 'signing', 'not for the journal');
   * await ops.changes.redact(revision);
   * ```
   */
  async redact(revision: RevisionLike, options: CallOptions = {}): Promise<void> {
    await redactChange(this.#operator.client, toRevision(revision, 'revision'), readTable.check(options));
  }

  #queryOf({ kind, subject, since, before, limit, recordedOnly }: ChangeFilter): HistoryQuery {
    const sources = this.#sources.filter((source) => (kind ?? source.kind) === source.kind);
    if (sources.length === 0)
      throw invalidArgument(`kind must be one of ${this.#sources.map((one) => one.kind).join(', ')}, not ${String(kind)}`);
    return { sources, since, before, limit, recordedOnly, keep: (change) => (subject ?? change.subject) === change.subject };
  }
}
