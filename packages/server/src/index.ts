export { conclaveVersion } from '@conclave/wire';
export { BackupError, type BackupErrorCode } from './backup/backup-error.ts';
export { type ClusterOptions, type ConclaveCluster, startCluster } from './member/cluster.ts';
export type { StoragePorts } from './member/member-storage.ts';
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
export { defaultSettings, type PublicSettings as MemberSettings } from './settings.ts';
export {
  type Backend,
  type BackendView,
  type Change,
  type Changes,
  type Row,
  type RowCount,
  type ScanOptions,
  type Table,
  tables,
} from './storage/backend/backend.ts';
export type { StoreBounds } from './storage/backend/buffered-store.ts';
export { MemoryBackend } from './storage/backend/memory.ts';
export { StateCorruptionError } from './storage/backend/state-corruption-error.ts';
export type { Disk, DiskCallback, DiskFile } from './storage/disk.ts';
export { CorruptionError, StorageError, type StorageErrorCode } from './storage/storage-error.ts';
export { inProcessPeers } from './transport/in-process.ts';
export type { ClusterDescription, MemberDescription, PeerIdentity, PeerNetwork } from './transport/network.ts';
export type { PeerAddress, PeerEvent, PeerFrame, PeerPacket, Peers } from './transport/packet.ts';
export { decodePacket, encodePacket } from './transport/peer-codec.ts';
