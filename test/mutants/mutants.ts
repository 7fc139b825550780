import { barrierMutants } from './barrier-mutants.ts';
import { clientMutants } from './client-mutants.ts';
import { counterMutants } from './counter-mutants.ts';
import { indexMutants } from './index-mutants.ts';
import { jobMutants } from './job-mutants.ts';
import type { Mutant } from './mutant.ts';
import { ownerLockMutants } from './owner-lock-mutants.ts';
import { queueMutants } from './queue-mutants.ts';
import { raftMutants } from './raft-mutants.ts';
import { rateLimitMutants } from './rate-limit-mutants.ts';
import { sdkMutants } from './sdk-mutants.ts';
import { serveMutants } from './serve-mutants.ts';
import { serverMutants } from './server-mutants.ts';
import { settingsMutants } from './settings-mutants.ts';
import { shardsMutants } from './shards-mutants.ts';
import { trialMutants } from './trial-mutants.ts';

export const mutants: readonly Mutant[] = [
  ...raftMutants,
  ...serverMutants,
  ...indexMutants,
  ...clientMutants,
  ...ownerLockMutants,
  ...barrierMutants,
  ...counterMutants,
  ...rateLimitMutants,
  ...shardsMutants,
  ...queueMutants,
  ...jobMutants,
  ...serveMutants,
  ...settingsMutants,
  ...trialMutants,
  ...sdkMutants,
];
