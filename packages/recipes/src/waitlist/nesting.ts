import { AsyncLocalStorage } from 'node:async_hooks';
import type { Namespace } from '@conclave/sdk';
import { sharedByCopies } from '@conclave/sdk/internal';
import { recipeError } from '../core/errors.ts';

/** Read or write lock whose body is running the current call. */
interface Enclosing {
  readonly client: Namespace | undefined;
  readonly held: { readonly name: string; readonly isHeld: boolean };
  readonly outer: Enclosing | undefined;
}

/** Node tracks the context only after the first `run`, so programs without read-write locks pay nothing. */
const enclosing = sharedByCopies('enclosing-locks', new AsyncLocalStorage<Enclosing>());

/** Calls a body, and marks all work that it starts as depending on the lock. */
export function runEnclosed<Result>(client: Namespace | undefined, held: Enclosing['held'], body: () => Result): Result {
  return enclosing.run({ client, held, outer: innermostHeld(enclosing.getStore()) }, body);
}

/** @throws ConclaveError `lock-nested` if the caller runs in the body of a read or write lock with one of the names */
export function refuseNested(client: Namespace | undefined, names: readonly string[]): void {
  for (let one = enclosing.getStore(); one !== undefined; one = one.outer) {
    const { name } = one.held;
    if (one.client?.runtime !== client?.runtime || !one.held.isHeld) continue;
    const held = fullName(one.client, name);
    if (!names.some((wanted) => fullName(client, wanted) === held)) continue;
    const remedy = 'Take it after that body has ended, or take the write lock first and downgrade it';
    throw recipeError('lock-nested', `lock ${name} is asked for within the body that holds it, and would wait for itself. ${remedy}`);
  }
}

/** Skips locks that have ended, so that work which starts itself again does not build a chain. */
function innermostHeld(one: Enclosing | undefined): Enclosing | undefined {
  return one === undefined || one.held.isHeld ? one : innermostHeld(one.outer);
}

/** Returns the name with the prefix of its namespace, because two objects can stand for the same keys. */
export function fullName(client: Namespace | undefined, name: string): string {
  return Buffer.concat([client?.context.prefix ?? new Uint8Array(), Buffer.from(name)]).toString('latin1');
}
