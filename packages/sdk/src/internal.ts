/** Parts that Conclave's own packages share. They may change in any release. */

export {
  describeError,
  FailureStreak,
  handedOut,
  metricHeader,
  metricSample,
  nearest,
  numberOrType,
  Overdue,
  randomId,
  randomLeaseId,
  sharedByCopies,
  sleep,
  tagOf,
  typeOf,
  within,
} from '@conclave/wire';
export {
  count,
  decodeText,
  grouped,
  isLoopback,
  passwordsIn,
  processName,
  shellWord,
  size,
  textEncodingOf,
  withoutLogin,
  withoutPasswords,
  withoutTokens,
} from '@conclave/wire/internal/text';
export { retry } from './call/retry.ts';
export { connectOptions } from './call-options.ts';
export type { ClientContext, StartSpan, WorkSpan } from './client-context.ts';
export { withCaller } from './errors/with-caller.ts';
export { KnownOptions } from './known-options.ts';
export { ownBytes } from './kv/text.ts';
export { PolicyView } from './policy/policy-view.ts';
export { notGenerator, resultOf, verdictOf } from './rx/body.ts';
export type { FeedHost, FeedSink, FeedSource } from './rx/feed.ts';
export { LiveValue, type LiveValueRules } from './rx/live-value.ts';
export { checkJson } from './space/json-loss.ts';
export { onAbort } from './timing/abort.ts';
export { Backoff } from './timing/backoff.ts';
export { Gate } from './timing/gate.ts';
export { pause, waitUntil } from './timing/wait-until.ts';
export { warnIfStuck } from './warn-if-stuck.ts';
