import { parseDuration } from '../duration.ts';
import type { MemberSettings } from '../settings.ts';

type Retention = Pick<MemberSettings, 'autoCompactionMode' | 'autoCompactionRetention'>;

const hourMs = 3_600_000;
const nanosecondsPerMs = 1_000_000;

/**
 * Parses a value of `--auto-compaction-retention` into milliseconds or revisions. As in etcd, a bare number means hours, and a
 * duration of revisions its nanoseconds.
 * Returns undefined for any other string.
 */
export function parseRetention(mode: Retention['autoCompactionMode'], text: string): number | undefined {
  const isRevisions = mode === 'revision';
  if (/^\d+$/.test(text)) return Number(text) * (isRevisions ? 1 : hourMs);
  try {
    return parseDuration(text) * (isRevisions ? nanosecondsPerMs : 1);
  } catch {
    return undefined;
  }
}

/** Returns why a retention never compacts although it seems to; undefined if it may be meant. etcd's flags accept these too. */
export function retentionMistake({ autoCompactionMode, autoCompactionRetention: amount }: Retention): string | undefined {
  if (amount === 0 || amount === Number.POSITIVE_INFINITY) return undefined;
  const given = `autoCompactionRetention is ${amount}`;
  if (amount < 0) return `${given}, so the history is never compacted. Write a duration such as '1h', or 0 to keep everything`;
  // A duration of one second is that many nanoseconds.
  if (autoCompactionMode !== 'revision' || (Number.isInteger(amount) && amount < 1e9)) return undefined;
  return `${given} revisions, so the history is never compacted. Write a whole number such as 100000, or use a duration with the mode 'periodic'`;
}

/** @throws TypeError for a number of milliseconds that was probably meant as hours or seconds */
export function checkRetentionUnit(mode: Retention['autoCompactionMode'] | undefined, amount: number | string | undefined): void {
  if (mode === 'revision' || typeof amount !== 'number' || !(amount > 0)) return;
  // 3600 and 86400 are minutes counted in seconds; nobody chooses them as milliseconds.
  const looksLikeSeconds = amount % 60 === 0 && amount % 500 !== 0;
  if (amount >= 1000 && !looksLikeSeconds) return;
  throw new TypeError(
    `autoCompactionRetention is ${amount}, which would erase all history older than ${amount} ms. Write it as a string with its unit, ` +
      `such as '${amount}${amount < 1000 ? 'h' : 's'}', or '${amount}ms' if you mean that`,
  );
}
