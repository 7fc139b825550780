import type { Logger } from '@conclave/wire';
import { invalidArgument } from '../errors/conclave-error.ts';
import type { Metrics } from '../metrics/metrics.ts';
import type { Middleware } from './middleware.ts';

/** The options of `connect` with user code that observes calls. */
interface Observers {
  readonly log?: Logger | false | undefined;
  readonly middleware?: readonly Middleware[] | undefined;
  readonly metrics?: Metrics | undefined;
}

/** Validates them on `connect`: later, a missing method would fail within a call or a timer. */
export function assertObservers({ log, middleware, metrics }: Observers): void {
  if (log !== undefined && log !== false) assertMethods('log', log, logMethods);
  if (metrics !== undefined) assertMethods('metrics', metrics, metricsMethods);
  if (middleware === undefined) return;
  if (!Array.isArray(middleware)) throw invalidArgument('middleware must be an array of functions');
  // Not `some`, which skips holes.
  for (const one of middleware) if (typeof one !== 'function') throw invalidArgument('middleware must contain only functions');
}

function assertMethods<T extends object>(name: string, given: T, methods: readonly (keyof T & string)[]): void {
  const missing = methods.filter((method) => typeof (given as T | null)?.[method] !== 'function');
  if (missing.length > 0) throw invalidArgument(`${name} lacks ${missing.join(', ')}`);
}

const logMethods: readonly (keyof Logger)[] = ['debug', 'info', 'warn', 'error'];

const metricsMethods: readonly (keyof Metrics)[] = [
  'callEnded',
  'callRepeated',
  'watchEvents',
  'watchesResumed',
  'viewResynced',
  'leaseRenewed',
  'leaseLost',
  'endpointChanged',
  'observe',
];
