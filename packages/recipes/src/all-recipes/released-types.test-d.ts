// Programs of earlier releases must still compile. `npm run check` fails if one of these assignments does not.
import type {
  ConfigChange,
  ConfigIssue,
  ContendOptions,
  FlagChange,
  FlagIssue,
  LockOptions,
  OnceOptions,
  OnceResult,
  ScheduledRun,
} from '@conclave/recipes';
import type { Operations } from '@conclave/recipes/operations';
import { assertType } from 'vitest';

declare const shared: LockOptions | ContendOptions;
declare const recipeParts: Pick<Operations, 'locks' | 'leaders' | 'jobs' | 'services' | 'config' | 'flags'>;
declare const kitParts: Pick<Operations, 'semaphores' | 'shards' | 'queues' | 'counters' | 'rateLimits' | 'barriers'>;
declare const storeParts: Pick<Operations, 'changes' | 'keys' | 'cluster' | 'doctor'>;

assertType<Operations>({ ...recipeParts, ...kitParts, ...storeParts });
assertType<OnceOptions>({ ...shared, keepSeconds: 60 });
assertType<OnceResult>({ ran: true, token: 1n });
assertType<ScheduledRun>({ dueAt: new Date(), token: 1n, startedAt: new Date(), endedAt: undefined, error: undefined });
assertType<ConfigChange>({ layer: 'service', path: 'port', old: 1, value: 2, revision: 1n, by: undefined });
assertType<ConfigIssue>({ path: 'port', reason: 'too high', layer: undefined, key: undefined, revision: undefined, by: undefined });
assertType<FlagChange>({ did: 'kill', at: new Date(), by: undefined, flag: undefined });
assertType<FlagIssue>({ key: 'new-checkout', revision: 1n, reason: 'not JSON' });
