import type { KeyValue } from '@conclave/sdk';
import { type ProcessInfo, processIn, timeIn } from '../../core/identity.ts';
import { countIn, fieldsOf, keys } from '../../queue/layout.ts';

export interface QueueConsumerInfo {
  /** Id of its lease, in hex. */
  readonly id: string;
  readonly process: ProcessInfo | null;
  /** Number of items that it has claimed. */
  readonly running: number;
  readonly concurrency: number;
  /** Number of bodies that still run although their items were lost with an earlier lease. They count towards `concurrency`. */
  readonly abandoned: number;
  /** Start of its oldest body that has not ended. Null if it is idle. */
  readonly busySince: string | null;
  /** Time limit of its bodies. Null if it has none, or is idle. */
  readonly timeLimitMs: number | null;
  /** True if it takes no further item, because all its places are in use, or because it is closing. */
  readonly isFull: boolean;
  /** True if a body is 10 s past its time limit or, without a limit, has run for 5 minutes. */
  readonly isHung: boolean;
}

/** Time after which a body without a time limit counts as hung. */
const hungMs = 300_000;
/** Time that a body gets to end after its time limit. Also covers a difference between clocks. */
const graceMs = 10_000;

/** Describes the consumers among some keys. A key without a lease was written by hand, and is none. */
export function consumersIn(kvs: readonly KeyValue[], nowMs: number): QueueConsumerInfo[] {
  return kvs
    .filter(({ lease }) => lease !== 0n)
    .map((kv) => {
      const fields = fieldsOf(kv);
      const busySince = timeIn(fields['busySince']);
      const timeLimitMs = countIn(fields['timeLimitMs']) || null;
      return {
        id: kv.key.slice(keys.consumers.length),
        process: processIn(fields),
        running: countIn(fields['holds']),
        concurrency: countIn(fields['concurrency']),
        abandoned: countIn(fields['abandoned']),
        busySince,
        timeLimitMs,
        isFull: fields['wants'] === 0,
        isHung: isHung(busySince, timeLimitMs, nowMs),
      };
    });
}

export function isHung(startedAt: string | null, timeLimitMs: number | null, nowMs: number): boolean {
  return startedAt !== null && nowMs - Date.parse(startedAt) >= (timeLimitMs === null ? hungMs : timeLimitMs + graceMs);
}
