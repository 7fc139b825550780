/** Lists, follows and changes what the recipes store, without the code of the application. */

import type { Client, Namespace } from '@conclave/sdk';
import { assertClient } from './core/arguments.ts';
import { authorshipRules } from './core/journal/journal.ts';
import { aBoolean, OptionTable, rule } from './core/options.ts';
import { jobChanges } from './jobs/control.ts';
import { accessChanges } from './operations/access/changes.ts';
import { AccessOperations } from './operations/access/operations.ts';
import { AppOperations } from './operations/apps/operations.ts';
import { BarrierOperations, barrierChanges } from './operations/barrier/operations.ts';
import { ClusterOperations } from './operations/cluster/operations.ts';
import { settingChanges } from './operations/config/editing.ts';
import { ConfigOperations } from './operations/config/operations.ts';
import { TrialOperations } from './operations/config/trial-operations.ts';
import { absenceChanges } from './operations/core/absence.ts';
import { ChangeOperations } from './operations/core/change-operations.ts';
import { CounterOperations, counterChanges } from './operations/counter/operations.ts';
import { withoutSecrets } from './operations/display/masking.ts';
import { DoctorOperations } from './operations/doctor/operations.ts';
import { LeaderOperations } from './operations/election/operations.ts';
import { FlagOperations, flagChanges } from './operations/flags/operations.ts';
import { JobOperations } from './operations/jobs/operations.ts';
import { KeyOperations } from './operations/keys/operations.ts';
import { LockOperations, lockChanges } from './operations/lock/operations.ts';
import { NameOperations } from './operations/names/operations.ts';
import { queueChanges } from './operations/queue/control.ts';
import { WorkQueueOperations } from './operations/queue/operations.ts';
import { RateLimitOperations, rateLimitChanges } from './operations/rate-limit/operations.ts';
import { SemaphoreOperations, semaphoreChanges } from './operations/semaphore/operations.ts';
import { overrideChanges, ServiceOperations } from './operations/services/operations.ts';
import { ShardOperations } from './operations/shards/operations.ts';

export type { SettingIssue } from './config/reports/report.ts';
export type { JsonSchema } from './config/validation/json-schema.ts';
export type { ConfigLayer, StoredLayer } from './config/values/setting.ts';
export type { RevisionLike } from './core/arguments.ts';
export type { Health } from './core/health-checker.ts';
export type { ProcessInfo } from './core/identity.ts';
export type { Change, ChangeEdit, ChangeKind, ChangeList, HistoryOptions } from './core/journal/history.ts';
export type { Authorship, Edit } from './core/journal/journal.ts';
export type { ManualChange } from './core/journal/manual-changes.ts';
export type { Listing, Problem } from './core/listings/listing.ts';
export type { NameFilter } from './core/listings/name-filter.ts';
export type { Changed, ChangeOptions } from './core/operator.ts';
export type { CallOptions } from './core/options.ts';
export type { Death, Loss } from './core/presence/deaths.ts';
export type { TimeLike } from './core/time-like.ts';
export type {
  FlagDifference,
  FlagImport,
  FlagImportOptions,
  FlagRulesChange,
  FlagRulesOptions,
  ManualFlagChange,
} from './flags/editing/flag-editor.ts';
export type { DeclaredDefaults, FlagEvaluation, FlagExport, FlagInfo } from './flags/editing/flag-info.ts';
export type { FlagRule, FlagRuleCondition, FlagRuleResult } from './flags/editing/flag-rules.ts';
export type { FlagMismatch } from './flags/report.ts';
export type { RunOptions } from './jobs/control.ts';
export type { JobAttempt, JobOrder, JobRequest, JobRun, RunResult } from './jobs/run.ts';
export type { JobDefinition, WaitingRequest } from './jobs/stored-job.ts';
export type { Access, AccessOperations, AccessOptions, AccessResult } from './operations/access/operations.ts';
export type { AccessKind } from './operations/access/role.ts';
export type {
  AppAbsence,
  AppDetails,
  AppHealth,
  AppHolding,
  AppInfo,
  AppList,
  AppProcess,
  AppQueue,
  AppService,
  AppSettings,
  AppSummary,
  HiddenPart,
} from './operations/apps/app.ts';
export type { AppOperations } from './operations/apps/operations.ts';
export type {
  BarrierChangeOptions,
  BarrierInfo,
  BarrierList,
  BarrierOperations,
  ParticipantInfo,
} from './operations/barrier/operations.ts';
export type { LeaseList, LeaseSummary } from './operations/cluster/leases.ts';
export type { MachineInfo } from './operations/cluster/machines.ts';
export type { ClusterOperations, LeaseListOptions } from './operations/cluster/operations.ts';
export type { ClusterStatus, MemberInfo } from './operations/cluster/status.ts';
export type { CheckedService, SettingsCheck } from './operations/config/change-check.ts';
export type { ImportedSetting, SettingsFileOptions, SettingsImport } from './operations/config/import-plan.ts';
export type { SettingsFile } from './operations/config/imported-file.ts';
export type { ExportedSettings } from './operations/config/layer-content.ts';
export type {
  ConfigOperations,
  ProgressOptions,
  ProgressWaitOptions,
  RevealOptions,
  SecretKeys,
  SettingChanged,
  SettingCheckOptions,
  SettingSetOptions,
  SettingsExportOptions,
  SettingsImportOptions,
  SettingUnsetOptions,
} from './operations/config/operations.ts';
export type {
  EffectiveSetting,
  EffectiveSettings,
  KeptValue,
  SettingBlocker,
  SettingExplanation,
  SettingOrigin,
  ShownValue,
} from './operations/config/overview.ts';
export type { ProcessProgress, SettingsProgress } from './operations/config/progress.ts';
export type { SettingField } from './operations/config/setting-field.ts';
export type { ConfiguredService, ConfiguredServices, SettingsNames, SettingsTarget } from './operations/config/target.ts';
export type { TrialInfo, TrialProcess, TrialSetting } from './operations/config/trial-info.ts';
export type { TrialEndOptions, TrialImportOptions, TrialOperations } from './operations/config/trial-operations.ts';
export type { TrialOptions, TrialPlan } from './operations/config/trial-plan.ts';
export type { TrialState } from './operations/config/trial-runner.ts';
export type { Absence, Absences, ForgetOptions } from './operations/core/absence.ts';
export type { ChangeFilter, ChangeOperations } from './operations/core/change-operations.ts';
export type { StageContext, StagedOutcome, StagedRun, StagedState, StageOptions } from './operations/core/stages.ts';
export type { CounterChangeOptions, CounterInfo, CounterList, CounterOperations } from './operations/counter/operations.ts';
export { withoutSecrets } from './operations/display/masking.ts';
export type { Area, Check, Diagnosis, Finding, Notice } from './operations/doctor/finding.ts';
export type { DoctorOperations } from './operations/doctor/operations.ts';
export type { ElectionInfo, ElectionList, LeaderOperations } from './operations/election/operations.ts';
export type { CheckedFlagImport, FlagFileOptions } from './operations/flags/import-check.ts';
export type {
  EvaluatorInfo,
  FlagChangeOptions,
  FlagFilter,
  FlagHistoryOptions,
  FlagList,
  FlagOperations,
} from './operations/flags/operations.ts';
export type { RolloutPlan } from './operations/flags/rollout-plan.ts';
export type { RolloutState } from './operations/flags/rollout-runner.ts';
export type { JobInfo, OnceInfo } from './operations/jobs/job-list.ts';
export type { JobAnswer, JobList, JobOperations, JobResumeOptions, OnceList } from './operations/jobs/operations.ts';
export type {
  DeletedKey,
  DeletedKeys,
  KeyEditOptions,
  KeyHistory,
  KeyHistoryOptions,
  KeyOperations,
  KeyPageOptions,
  KeySearch,
  KeySearchOptions,
  KeyVersion,
} from './operations/keys/operations.ts';
export type { KeyName, KeyTree, TreeEntry } from './operations/keys/tree.ts';
export type { DeadlockStep } from './operations/lock/deadlocks.ts';
export type { LockInfo, LockList, LockOperations } from './operations/lock/operations.ts';
export type { NameList, NameListOptions, NameOperations } from './operations/names/operations.ts';
export type { NameInfo, NameKind } from './operations/names/places.ts';
export type { QueueConsumerInfo } from './operations/queue/consumer-info.ts';
export type { QueueItemTarget, QueuePause, QueueResumeOptions } from './operations/queue/control.ts';
export type { QueueItemFilter, QueueItemInfo, QueueItemPage } from './operations/queue/item-page.ts';
export type {
  DeadLetter,
  DeadLetterOptions,
  QueueSweepOptions,
  WorkQueueChanged,
  WorkQueueDetails,
  WorkQueueInfo,
  WorkQueueList,
  WorkQueueOperations,
} from './operations/queue/operations.ts';
export type { RateLimitInfo, RateLimitList, RateLimitOperations } from './operations/rate-limit/operations.ts';
export type {
  SemaphoreCaller,
  SemaphoreInfo,
  SemaphoreLimitOptions,
  SemaphoreList,
  SemaphoreOperations,
} from './operations/semaphore/operations.ts';
export type {
  OverrideOptions,
  ServiceDetails,
  ServiceList,
  ServiceListOptions,
  ServiceOperations,
  ServiceOptions,
} from './operations/services/operations.ts';
export type { InstanceInfo, OverrideInfo, ServiceInfo } from './operations/services/service-list.ts';
export type {
  ShardGroupInfo,
  ShardGroupList,
  ShardInfo,
  ShardMemberInfo,
  ShardOperations,
} from './operations/shards/operations.ts';
export type { QueueItemState } from './queue/layout.ts';
export type { QueueCounts } from './queue/types.ts';
export type { NoCallsCause, OverrideNote, WhyNoCalls } from './services/records.ts';
export type { ShardMember } from './shards/layout.ts';
export type { Contender } from './waitlist/queues.ts';
export type { HolderRemoved, NamedContender, RemoveOptions } from './waitlist/removal.ts';

export interface OperationsOptions {
  /** Author of the changes that name none. Default: none. */
  readonly by?: string | undefined;
  /** Client behind a namespace, which `cluster`, `doctor` and `access` need. Default: the first argument, if it is one. */
  readonly client?: Client | undefined;
  /**
   * For a cluster of `conclave serve`: if no member answers, `cluster` and `doctor` ask the machines for their state, in plain HTTP
   * at the port two above each endpoint. Default: false.
   */
  readonly asksServe?: boolean | undefined;
}

/** Questions and changes for each recipe. All results are plain data for `JSON.stringify`. */
export interface Operations {
  readonly locks: LockOperations;
  readonly semaphores: SemaphoreOperations;
  readonly leaders: LeaderOperations;
  readonly shards: ShardOperations;
  readonly jobs: JobOperations;
  readonly queues: WorkQueueOperations;
  readonly config: ConfigOperations;
  readonly trials: TrialOperations;
  readonly flags: FlagOperations;
  readonly services: ServiceOperations;
  readonly counters: CounterOperations;
  readonly rateLimits: RateLimitOperations;
  readonly barriers: BarrierOperations;
  readonly changes: ChangeOperations;
  readonly keys: KeyOperations;
  readonly names: NameOperations;
  readonly cluster: ClusterOperations;
  readonly doctor: DoctorOperations;
  readonly apps: AppOperations;
  readonly access: AccessOperations;
}

const operationsTable = new OptionTable<OperationsOptions>('operations', {
  by: authorshipRules.by,
  asksServe: aBoolean,
  client: rule('the client returned by connect', (value) => isClient(value as Namespace)),
});

/**
 * Returns the operations on everything that the recipes store in the namespace of a client. Sends nothing by itself.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * for (const { at, by, action, subject } of (await ops.changes.list()).changes) console.log(at, by, action, subject);
 * ```
 */
export function operations(client: Namespace, options: OperationsOptions = {}): Operations {
  assertClient(client);
  const { by, asksServe = false, client: whole = client } = operationsTable.check(options);
  const operator = { client, by };
  const services = new ServiceOperations(operator);
  const parts = {
    cluster: new ClusterOperations(client, isClient(whole) ? whole : undefined, asksServe),
    access: new AccessOperations(operator, isClient(whole) ? whole : undefined),
    locks: new LockOperations(operator),
    semaphores: new SemaphoreOperations(operator),
    leaders: new LeaderOperations(operator),
    shards: new ShardOperations(operator),
    jobs: new JobOperations(operator),
    queues: new WorkQueueOperations(operator, (value) => withoutSecrets({ value }).value),
    config: new ConfigOperations(operator),
    trials: new TrialOperations(operator, async (service, request) => (await services.get(service, request)).instances),
    flags: new FlagOperations(operator),
    services,
    counters: new CounterOperations(operator),
    rateLimits: new RateLimitOperations(operator),
    barriers: new BarrierOperations(operator),
    keys: new KeyOperations(client, (keys, request) => new ConfigOperations(operator).findSecrets(keys, request)),
    changes: new ChangeOperations(operator, [
      settingChanges(),
      flagChanges,
      overrideChanges,
      jobChanges,
      lockChanges,
      counterChanges,
      rateLimitChanges,
      barrierChanges,
      semaphoreChanges,
      queueChanges,
      absenceChanges,
      accessChanges,
    ]),
  };
  const doctor = new DoctorOperations(client, parts);
  const apps = new AppOperations(client, doctor, parts.changes);
  return { ...parts, doctor, apps, names: new NameOperations(client, apps) };
}

function isClient(given: Namespace): given is Client {
  return (given as Partial<Client>).maintenance !== undefined;
}
