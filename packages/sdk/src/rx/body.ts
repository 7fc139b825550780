/** Awaits what the functions of users return: a value, a promise, or an Observable. Imports only types of rxjs. */

import { types } from 'node:util';
import type { Observable, Subject, Subscription } from 'rxjs';
import { invalidArgument } from '../errors/conclave-error.ts';
import { onAbort } from '../timing/abort.ts';
import type { Feed } from './feed.ts';

/** Result of a body that resolves with `Returned`. For an Observable, that is its last value, or undefined if it emits none. */
export type BodyResult<Returned> =
  Returned extends Observable<infer Value>
    ? Returned extends Subject<Value> | Feed<Value>
      ? Returned
      : Awaited<Value> | undefined
    : Returned;

/**
 * Body whose {@link BodyResult} the compiler can work out. If `Returned` is a type parameter of the caller, no function has this type, so
 * the next overload applies and passes that parameter on.
 */
export type TypedBody<Argument, Returned> = ((argument: Argument) => Returned | PromiseLike<Returned>) &
  ([Returned] extends [infer _] ? unknown : never);

/** Return type of a body: a promise of `Value`, an Observable of `Emitted`, or a promise of such an Observable. */
export type Eventual<Value, Emitted = Value> = Promise<Value | Observable<Emitted>> | Observable<Emitted>;

/**
 * Returns the signals at which the subscription is given up, because the body has lost its place or the client has closed. It must not
 * return the signal that asks the body to stop: a promise within the Observable would go on, and overlap with the next body.
 */
export type Endings = () => readonly (AbortSignal | undefined)[];

/**
 * Returns the result of a body, or a promise of it. If the body has returned an Observable, subscribes to it until it ends.
 *
 * @param returned - awaited return value of the body
 * @throws the error of the Observable; the reason of one of the `endings`; ConclaveError `invalid-argument` for a generator
 */
export function resultOf(returned: unknown, endings: Endings): unknown {
  if (!isWork(returned)) return notGenerator(returned);
  let last: unknown;
  const keep = (value: unknown): undefined => {
    last = value;
  };
  return follow(returned, endings, keep).then(() => last);
}

/** Same as {@link resultOf}, but resolves with all values of an Observable. Any other result counts as one value. */
export async function valuesOf(returned: unknown, endings: Endings): Promise<readonly unknown[]> {
  if (!isWork(returned)) return [notGenerator(returned)];
  const values: unknown[] = [];
  await follow(returned, endings, (value) => void values.push(value));
  return values;
}

/** Same as {@link resultOf}, but takes the first value of any Observable, also of a Subject. Throws if it completes without one. */
export async function verdictOf(returned: unknown, endings: Endings): Promise<unknown> {
  if (!isObservable(returned)) return notGenerator(returned);
  const values: unknown[] = [];
  await follow(returned, endings, (value) => {
    values.push(value);
    return 'enough';
  });
  if (values.length === 0) throw invalidArgument('its Observable completed without a value: let it emit one, as with defaultIfEmpty(true)');
  return values[0];
}

/** Returns whether a result is an Observable whose work begins with a subscription. A Subject or a feed without operators is a value. */
export function isWork(result: unknown): result is Observable<unknown> {
  // An operator turns a Subject into another Subject, which has `operator`.
  return isObservable(result) && !('close' in result) && (!('next' in result) || (result as { operator?: unknown }).operator !== undefined);
}

/** Returns a body or its result unchanged. @throws ConclaveError `invalid-argument` for a generator, whose code would never run */
export function notGenerator<Given>(given: Given): Given {
  if (typeof given === 'function' ? !types.isGeneratorFunction(given) : !types.isGeneratorObject(given)) return given;
  throw invalidArgument('a generator cannot be a body or its result, because nothing would run it: use an async function with a loop');
}

/** Tests the shape, because a program may have several copies of rxjs. */
export function isObservable(result: unknown): result is Observable<unknown> {
  return (
    typeof result === 'object' && result !== null && 'subscribe' in result && typeof result.subscribe === 'function' && 'pipe' in result
  );
}

/** Passes each value to `take`, until that has had enough or the source ends. */
async function follow(source: Observable<unknown>, endings: Endings, take: (value: unknown) => 'enough' | undefined): Promise<void> {
  const signals = endings().filter((signal) => signal !== undefined);
  for (const signal of signals) signal.throwIfAborted();
  let listeners: (() => void)[] = [];
  let subscription: Subscription | undefined;
  try {
    await new Promise<void>((resolve, reject) => {
      listeners = signals.map((signal) => onAbort(signal, () => reject(signal.reason)));
      const next = (value: unknown): void => {
        if (take(value) === 'enough') resolve();
      };
      subscription = source.subscribe({ next, error: reject, complete: resolve });
    });
  } finally {
    for (const stopListening of listeners) stopListening();
    subscription?.unsubscribe();
  }
}
