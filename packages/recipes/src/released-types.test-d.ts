// Programs of earlier releases must still compile. `npm run check` fails if one of these assignments does not.
import type { ContendOptions, LockOptions, OnceOptions, OnceResult, ScheduledRun } from '@conclave/recipes';
import { assertType } from 'vitest';

declare const shared: LockOptions | ContendOptions;

assertType<OnceOptions>(shared);
assertType<OnceResult>({ ran: true, token: 1n });
assertType<ScheduledRun>({ dueAt: new Date(), token: 1n, startedAt: new Date(), endedAt: undefined, error: undefined });
