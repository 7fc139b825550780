import { KnownOptions, type Namespace, type RequestOptions } from '@conclave/sdk';
import type { Authorship } from './journal.ts';

/** Client and default author of the operations. */
export interface Operator {
  readonly client: Namespace;
  readonly by: string | undefined;
}

/** Options of every change that the operations make. */
export interface ChangeOptions extends Authorship, RequestOptions {}

/** Result of every change that the operations make. */
export interface Changed {
  /** Revision of the change, which `changes.undo` takes. It is `0` if nothing was written, so that an undo cannot hit the change of someone else. */
  readonly revision: string;
}

export const requestNames = { deadlineMs: true, signal: true } as const;
export const changeNames = { deadlineMs: true, signal: true, by: true, reason: true } as const;
export const requestOptions: KnownOptions<RequestOptions> = new KnownOptions('a list', requestNames);
export const changeOptions: KnownOptions<ChangeOptions> = new KnownOptions('a change', changeNames);
