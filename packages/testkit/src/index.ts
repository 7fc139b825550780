/**
 * Private test tools of this repository: launchers for server processes, fault injection, raw clients, and histories with
 * their checkers.
 */

export { commitPerEntry, StalledBackend } from './backend-faults.ts';
export { CertificateAuthority, type IssuedCertificate, writeTlsFiles } from './certificates.ts';
export { checkHistory } from './checkers/check-history.ts';
export { type Finding, showFinding } from './checkers/finding.ts';
export { checkHashes, type HashSample } from './checkers/hashes.ts';
export { RaftSafety } from './checkers/raft-safety.ts';
export { replay } from './checkers/replay.ts';
export { type ClusterMember, type ClusterOptions, launchCluster, type MemberOptions, type ProcessCluster } from './cluster-process.ts';
export { BlockChecklist, blocksOf, type CodeBlock, parseBlocks, readBlocks, readPage, sectionsOf, withoutBlocks } from './code-blocks.ts';
export { eventually, within } from './condition.ts';
export { type EtcdLine, etcdBinary, etcdVersion, launchEtcd, untilHealthy } from './etcd-process.ts';
export { freePort, freePorts } from './free-port.ts';
export { heldTimers } from './held-timers.ts';
export {
  type Compare,
  type DeleteRangeRequest,
  type DeleteRangeResponse,
  type FencedWrite,
  type History,
  HistoryRecorder,
  historyLines,
  type KeyValue,
  type LeaseGrantRequest,
  type LeaseGrantResponse,
  type LeaseKeepAliveRequest,
  type LeaseKeepAliveResponse,
  type LeaseRevokeRequest,
  type LeaseTimeToLiveRequest,
  type LeaseTimeToLiveResponse,
  type OpenWatch,
  type Operation,
  type Outcome,
  type PutRequest,
  type PutResponse,
  type RangeRequest,
  type RangeResponse,
  readHistory,
  type TxnOperation,
  type TxnRequest,
  type TxnResponse,
  type Watch,
  type WatchEvent,
  type WatchRequest,
} from './history.ts';
export { listFolder } from './list-folder.ts';
export { lmdbPageBytes } from './lmdb-page-bytes.ts';
export { PeerLinks } from './net-links.ts';
export { type ProcessFault, ProcessFaults } from './process-faults.ts';
export { proofSize, repetitions, sampleOf } from './proof-size.ts';
export { type Answer, type RawCallOptions, RawClient, RawStream } from './raw-client.ts';
export { grpcFrame, rawGrpcCall } from './raw-http2.ts';
export { launch, type RunningProcess } from './running-process.ts';
export { ScratchDir } from './scratch-dir.ts';
export { type ScriptedClient, scriptedClient } from './scripted-client.ts';
export { ScriptedCall, ScriptedStream, ScriptedTransport } from './scripted-transport.ts';
export { ScriptedWatches } from './scripted-watch.ts';
export { ServeCluster, type ServeClusterOptions, ServeMachine } from './serve-cluster.ts';
export { launchServer, type ServerOptions, serverScript, untilAnnounced } from './server-process.ts';
export { type RecordingOptions, recordingTransport } from './sim/recording-transport.ts';
export { systemHas } from './system-has.ts';
export { type TestTarget, targetTitle, testTargets } from './targets.ts';
export { TcpProxy } from './tcp-proxy.ts';
export { captureWarnings } from './warnings.ts';
