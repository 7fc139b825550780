import { KnownOptions } from '@conclave/sdk';
import { assertStart, rejectUnknownOptions, type StartOptions } from './arguments.ts';
import { invalidArgument } from './errors.ts';

type CallOptions = Pick<StartOptions, 'timeoutMs' | 'signal'>;

export const callNames = { timeoutMs: true, signal: true } as const;
export const callTimeoutMs = 30_000;
const callOptions = new KnownOptions<CallOptions>('the call', callNames);

/** Rejects unknown options, and anything but an object. */
export function assertOptions<Options extends object>(known: KnownOptions<Options>, options: Options): void {
  if (typeof options !== 'object' || options === null)
    throw invalidArgument(`the options must be an object or left out, not ${options === null ? 'null' : typeof options}`);
  rejectUnknownOptions(known, options);
}

export function assertCall(options: CallOptions): void {
  assertOptions(callOptions, options);
  assertStart(options);
}

/** Validates the options of a call, and returns them as those of a request. */
export function limitOf(options: CallOptions = {}): { readonly deadlineMs: number; readonly signal: AbortSignal | undefined } {
  assertCall(options);
  return { deadlineMs: options.timeoutMs ?? callTimeoutMs, signal: options.signal };
}

export function assertFixed(fixed: boolean | undefined): void {
  if (fixed !== undefined && typeof fixed !== 'boolean') throw invalidArgument(`fixed must be true or false, not ${String(fixed)}`);
}
