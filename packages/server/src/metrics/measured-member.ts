import type { ServedMember } from '../api/member.ts';
import type { Applied } from '../apply/apply.ts';
import type { Histogram } from '../histogram.ts';
import type { LeaseTable } from '../lease/lease-table.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import type { WatchHub } from '../mvcc/watch/watch-hub.ts';
import type { Replica } from '../replica/replica.ts';
import type { Log } from '../storage/contract.ts';
import type { PeerTraffic } from '../transport/packet.ts';

/** A member with the parts that keep counts. */
export interface MeasuredMember extends ServedMember {
  readonly replica: Replica<Applied>;
  readonly mvcc: Mvcc;
  readonly leases: LeaseTable;
  readonly watches: WatchHub;
  readonly diskCounts: { readonly log: Log['counts']; readonly commits: Histogram };
  /** With `size`, the member may have a retention too. */
  readonly autoCompaction: 'size' | 'retention' | 'none';
  trafficWith(id: bigint): Readonly<PeerTraffic> | undefined;
}
