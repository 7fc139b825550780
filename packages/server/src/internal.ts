// The entry `@conclave/server/internal`: the ports to disk and network, for the other packages of Conclave. It is no API.
export type { StoragePorts } from './member/member-storage.ts';
export type { Backend, BackendView, Changes, Row, ScanOptions, Table } from './storage/backend/backend.ts';
export type { StoreBounds } from './storage/backend/buffered-store.ts';
export { MemoryBackend } from './storage/backend/memory.ts';
export type { Disk, DiskCallback, DiskFile } from './storage/disk.ts';
export { inProcessPeers } from './transport/in-process.ts';
export type { ClusterDescription, PeerIdentity, PeerNetwork } from './transport/network.ts';
export type { PeerEvent, PeerPacket, Peers } from './transport/packet.ts';
export { decodePacket, encodePacket } from './transport/peer-codec.ts';
