/** Finds the processes of a name that have ended without a clean stop, also while others go on. See DESIGN.md. */

import { del, get, type KeyValue, key, type ListResult, list, type Namespace, type Operation, prefix, put } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { type ProcessInfo, processIn, timeIn } from '../identity.ts';
import { parseRecord } from '../listings/listing.ts';

/** Keys that tell the dead processes of one name from the live ones. */
export interface LedgerKeys {
  /** Prefix of the marks: a key for each running process, on its lease. */
  readonly marks: string;
  /** Prefix of the start keys. Each has the same suffix as the mark of its process, but no lease, so it remains after a crash. */
  readonly starts: string;
  /** Summary that replaces the starts of dead processes. */
  readonly deaths: string;
}

/** Process that has ended without a clean stop. */
export interface Death {
  /** Null for a client with `identity: false`. */
  readonly process: ProcessInfo | null;
  readonly startedAt: string;
  /** Time at which a later process noticed the death; null if none has. */
  readonly noticedAt: string | null;
}

/** Service, schedule, group or election that has lost processes. */
export interface Loss {
  readonly name: string;
  /** Number of running processes. */
  readonly running: number;
  /** Number of processes that have died, and were not replaced. */
  readonly missing: number;
  /** Last 10 deaths, oldest first. */
  readonly deaths: readonly Death[];
  /** Times at which a replacement was found dead within 10 minutes of its own start, oldest first. At most 10. */
  readonly relapses: readonly string[];
}

interface Summary extends Pick<Loss, 'deaths' | 'relapses'> {
  /** Time from which a start counts as a replacement, in milliseconds since 1970. */
  readonly since: number;
  /** Number of dead processes that had started before that time. */
  readonly lost: number;
}

/** Time after the last noticed death at which a summary no longer applies. */
export const summaryMs = 3_600_000;
/** Processes that start within this time of each other count as one deploy, not as replacements of each other. */
const togetherMs = 3_000;
const shortLifeMs = 600_000;
/** Time beyond its TTL within which the lease of a dead process has expired. */
const expiryMarginMs = 2_000;
const listedMax = 10;
/** Number of starts that a new process reads, to see whether it may have a predecessor. */
const sampleSize = 3;
/** Number of starts that one transaction deletes. etcd allows 128 operations. */
const batchMax = 100;
/** Jitter for each process of a large fleet, so that only few of them list the keys. */
const jitterMsEach = 5;

/** Replaces the starts of dead processes by a summary, which keeps the keys few and gives the deaths a time. */
export class DeathSweep {
  readonly #client: Namespace;
  readonly #keys: LedgerKeys;
  readonly #startedAt: number;
  readonly #expiryMs: number;

  constructor(client: Namespace, keys: LedgerKeys, ttlSeconds: number) {
    this.#client = client;
    this.#keys = keys;
    this.#startedAt = Math.floor(client.runtime.wall());
    this.#expiryMs = ttlSeconds * 1_000 + expiryMarginMs;
  }

  /** Reads to add to the transaction that records the start. */
  get reads(): Operation[] {
    return [list(prefix(this.#keys.starts), { limit: sampleSize }), list(prefix(this.#keys.marks), { countOnly: true })];
  }

  /** Sweeps now, and again when the lease of a predecessor has expired. Never rejects. @param responses - end with those of `reads` */
  async run(responses: readonly unknown[], isRunning: () => boolean): Promise<void> {
    const { runtime } = this.#client;
    const [starts, marks] = responses.slice(-2) as [ListResult, ListResult];
    const isLarge = starts.count > batchMax;
    const sweepAfter = async (delayMs: number): Promise<void> => {
      await sleep(runtime, delayMs + (isLarge ? jitterMsEach * starts.count * runtime.random() : 0), { background: true });
      if (isRunning() && mayHaveDeaths(await this.#count(this.#keys.starts), await this.#count(this.#keys.marks))) await this.#sweep();
    };
    try {
      if (mayHaveDeaths(starts, marks)) await (isLarge ? sweepAfter(0) : this.#sweep());
      const hasOlder = starts.kvs.some((kv) => timeOf(startIn(kv)) < this.#startedAt - togetherMs);
      if (hasOlder && this.#expiryMs < summaryMs) await sweepAfter(this.#expiryMs);
    } catch (err) {
      runtime.log.debug({ err }, 'the starts of dead processes could not be swept; the next process tries again');
    }
  }

  #count(start: string): Promise<ListResult> {
    return this.#client.list(prefix(start), { countOnly: true });
  }

  async #sweep(): Promise<void> {
    const keys = this.#keys;
    const reading = this.#client.txn().then(list(prefix(keys.starts)), list(prefix(keys.marks), { keysOnly: true }), get(keys.deaths));
    const [starts, marks, stored] = (await reading.commit()).responses as [ListResult, ListResult, KeyValue | undefined];
    const live = new Set(marks.kvs.map((kv) => kv.key.slice(keys.marks.length)));
    const dead = starts.kvs.filter((kv) => !live.has(kv.key.slice(keys.starts.length))).sort(byRevision);
    const now = this.#client.runtime.wall();
    let summary = summaryIn(stored);
    let revision = stored?.modRevision ?? 0n;
    while (dead.length > 0) {
      const batch = dead.splice(0, batchMax);
      summary = this.#extended(summary, batch.map(startIn), now);
      // A condition fails if another process has swept first, or if a process that looked dead has written again or recorded its stop.
      const result = await this.#client.background
        .txn()
        .if(key(keys.deaths).modRevision.equals(revision), ...batch.map((kv) => key(kv.keyBytes).modRevision.equals(kv.modRevision)))
        .then(put(keys.deaths, JSON.stringify(summary)), ...batch.map((kv) => del(kv.keyBytes)))
        .commit();
      if (!result.succeeded) return;
      revision = result.revision;
    }
  }

  #extended(earlier: Summary | undefined, dead: readonly Death[], now: number): Summary {
    const noticedAt = new Date(now).toISOString();
    const times = dead.map(timeOf);
    const isRecent = earlier !== undefined && now - Date.parse(earlier.deaths.at(-1)?.noticedAt ?? '') < summaryMs;
    // A replacement can start before the lease of its predecessor has expired.
    const begin = Math.min(this.#startedAt, Math.max(now - this.#expiryMs, Math.min(...times) + togetherMs));
    const { since, lost, deaths, relapses } = isRecent ? earlier : { since: begin, lost: 0, deaths: [], relapses: [] };
    const isRelapse = times.some((time) => time >= since && now - time < shortLifeMs) && relapses.at(-1) !== noticedAt;
    return {
      since,
      lost: lost + times.filter((time) => time < since).length,
      deaths: [...deaths, ...dead.map((death) => ({ ...death, noticedAt }))].slice(-listedMax),
      relapses: isRelapse ? [...relapses, noticedAt].slice(-listedMax) : relapses,
    };
  }
}

/** Returns whether the counts justify listing all keys. More starts than marks means a crash. */
function mayHaveDeaths(starts: ListResult, marks: ListResult): boolean {
  return starts.count > marks.count;
}

/** Starts of one name, sorted by whether they have a mark, and its summary. */
export interface Ledger {
  readonly live: KeyValue[];
  readonly dead: KeyValue[];
  summary?: KeyValue;
}

/** Returns undefined if all dead processes were replaced, and none of the replacements has died soon. */
export function lossIn(name: string, { live, dead, summary: stored }: Ledger): Loss | undefined {
  const { since = 0, lost = 0, deaths = [], relapses = [] } = summaryIn(stored) ?? {};
  // In a crash loop the leases of successive processes overlap, so `lost` counts more than ever ran together.
  const unreplaced = lost === 0 || relapses.length > 0 ? 0 : lost - live.filter((kv) => timeOf(startIn(kv)) >= since).length;
  const missing = Math.max(dead.length, unreplaced);
  if (missing === 0 && relapses.length === 0) return undefined;
  const unnoticed = dead.toSorted(byRevision).slice(-listedMax).map(startIn);
  return { name, running: live.length, missing, deaths: [...deaths, ...unnoticed].slice(-listedMax), relapses };
}

function byRevision(one: KeyValue, other: KeyValue): number {
  return Number(one.modRevision - other.modRevision);
}

function timeOf({ startedAt }: Death): number {
  return Date.parse(startedAt);
}

/** An invalid start counts as a very old one, so that it is swept too. */
function startIn(kv: KeyValue): Death {
  const record = parseRecord(kv, [], Object);
  return deathIn({ process: record, startedAt: record?.at });
}

function deathIn(json: unknown): Death {
  const { process, startedAt, noticedAt } = Object(json) as Record<string, unknown>;
  return { process: processIn(process), startedAt: timeIn(startedAt) ?? new Date(0).toISOString(), noticedAt: timeIn(noticedAt) };
}

/** Ignores an invalid summary, which the next sweep replaces. */
function summaryIn(kv: KeyValue | undefined): Summary | undefined {
  const { since, lost, deaths, relapses } = Object(kv && parseRecord(kv, [], Object)) as Record<string, unknown>;
  if (typeof since !== 'number' || typeof lost !== 'number' || !Array.isArray(deaths) || !Array.isArray(relapses)) return undefined;
  return {
    since,
    lost,
    deaths: deaths.slice(-listedMax).map(deathIn),
    relapses: relapses.slice(-listedMax).flatMap((at) => timeIn(at) ?? []),
  };
}
