import { withCaller } from './with-caller.ts';

/**
 * Creates a promise that a timer or a connection settles. When it rejects, the stack of the error also shows the awaiting caller.
 *
 * V8 knows the caller only within a promise step that leads to the awaited promise, so a rejection takes an extra step. Resolving
 * does not.
 */
export function settledLater<T>(begin: (resolve: (value: T) => void, reject: (error: unknown) => void) => void): Promise<T> {
  return new Promise<T>((resolve) => {
    try {
      begin(resolve, (error) => {
        const started = Promise.withResolvers<void>();
        const failing = started.promise.then(function fail(): never {
          throw withCaller(error, placeOf(fail));
        });
        // In this order: the step must lead to the awaited promise before it fails.
        resolve(failing);
        started.resolve();
      });
    } catch (error) {
      // An invalid argument may be detected so deep that V8's ten stack frames do not reach the caller.
      throw withCaller(error, placeOf(settledLater));
    }
  });
}

/** Stack lines to collect. A software transaction has more than V8's default of ten within this package. */
const linesMax = 30;

function placeOf(step: (...given: never) => unknown): Error {
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = Math.max(stackTraceLimit, Math.min(linesMax, 3 * stackTraceLimit));
  const place = new Error('awaited here');
  Error.captureStackTrace(place, step);
  Error.stackTraceLimit = stackTraceLimit;
  return place;
}
