import type { Namespace } from '@conclave/sdk';
import { type Authorship, authorshipRules } from './journal/journal.ts';
import { type CallOptions, callRules, OptionTable, type Rules, requestOf } from './options.ts';

/** Client and default author of the operations. */
export interface Operator {
  readonly client: Namespace;
  readonly by: string | undefined;
}

/** Options of every change that the operations make. */
export interface ChangeOptions extends Authorship, CallOptions {}

/** Result of every change that the operations make. */
export interface Changed {
  /** Revision of the change, which `changes.undo` takes. It is `0` if nothing was written, so that an undo cannot hit the change of someone else. */
  readonly revision: string;
}

/** Checks the options of an operation that waits for the store. Adds the rules of `CallOptions`. */
export class OperationTable<Options extends CallOptions> extends OptionTable<Options> {
  constructor(functionName: string, rules: Rules<Omit<Options, keyof CallOptions>>) {
    super(functionName, { ...rules, ...callRules } as Rules<Options>);
  }

  /** Returns the options with `timeoutMs` renamed to `deadlineMs`, as the SDK expects it. */
  override check(given: Options | undefined): Options {
    const options = super.check(given);
    if (!('timeoutMs' in options)) return options;
    const { timeoutMs: _, ...others } = options;
    return { ...others, ...requestOf(options) } as Options;
  }
}

/** Options of a read that has none of its own. */
export const readTable: OperationTable<CallOptions> = new OperationTable('a list', {});
/** Options of a change that has none of its own. */
export const changeTable: OperationTable<ChangeOptions> = new OperationTable('a change', authorshipRules);
