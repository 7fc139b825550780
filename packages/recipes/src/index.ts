/** Coordination on etcd v3: locks, elections, jobs, services, settings and feature flags. */

export type { Config } from './config/config.ts';
export { type ConfigOptions, config } from './config/open-config.ts';
export type { StartOptions } from './core/arguments.ts';
export type { RecipeErrorCode } from './core/errors.ts';
export type { ProcessInfo } from './core/identity.ts';
export type { Authorship } from './core/journal.ts';
export { type LeadOptions, lead } from './election/lead.ts';
export { type CampaignOptions, campaign, type Leadership } from './election/leadership.ts';
export { type Leader, leader, observe } from './election/observe.ts';
export type { FlagDefinition } from './flags/flag-definition.ts';
export type { FlagReader } from './flags/flag-reader.ts';
export type { Flags } from './flags/flags.ts';
export { type FlagsOptions, flags } from './flags/open-flags.ts';
export { type OnceOptions, type OnceResult, once } from './jobs/once.ts';
export type { ScheduledRun } from './jobs/run-record.ts';
export { type Schedule, type ScheduleOptions, schedule } from './jobs/schedule.ts';
export { type Lock, type LockOptions, lock, tryLock } from './lock/lock.ts';
export { type DiscoverOptions, type Discovery, discover } from './services/discover.ts';
export type { Instance } from './services/instance.ts';
export { goEndpoints, type ServiceLayout } from './services/layout.ts';
export { type RegisterOptions, type Registration, register } from './services/register.ts';
export type { ContendOptions } from './waitlist/contend.ts';
