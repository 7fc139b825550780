export { conclaveVersion } from '@conclave/wire';
export { BackupError, type BackupErrorCode } from './backup/backup-error.ts';
export { type ClusterOptions, type ConclaveCluster, startCluster } from './member/cluster.ts';
export {
  type BackupStatus,
  type RestoredMember,
  type RestoreOptions,
  restoreBackup,
  type VerifyOptions,
  verifyBackup,
} from './member/restore.ts';
export type { SalvageReport } from './member/salvage-report.ts';
export { type ConclaveServer, MemberRemovedError, startServer } from './member/server.ts';
export type { ServerOptions } from './member/server-options.ts';
export { defaultSettings, type MemberSettings } from './settings.ts';
export { StateCorruptionError } from './storage/backend/state-corruption-error.ts';
export { CorruptionError, StorageError, type StorageErrorCode } from './storage/storage-error.ts';
