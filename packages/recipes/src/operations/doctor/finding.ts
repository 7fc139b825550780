import { count, shellWord } from '@conclave/sdk/internal';
import type { Listing, Problem } from '../../core/listings/listing.ts';

/**
 * Part of the store that the doctor examines. `barriers` includes latches, and `counters` includes ids and rate limits.
 * Later releases may add areas.
 */
export type Area =
  | 'cluster'
  | 'locks'
  | 'leaders'
  | 'jobs'
  | 'services'
  | 'settings'
  | 'flags'
  | 'queues'
  | 'semaphores'
  | 'shards'
  | 'barriers'
  | 'counters';

/** Fault with its evidence and fix. */
export interface Finding {
  /** Stable, such as `member-down`. */
  readonly code: string;
  /** `critical` if work is not being done, or is about to stop. */
  readonly severity: 'critical' | 'warning';
  readonly area: Area;
  /** Name of the lock, job, service or other entry, or of the project or member. Null for the whole cluster, and for a group. */
  readonly subject: string | null;
  /** Set for `invalid-key`: the key to correct. In a group, it is the first one. */
  readonly key?: string;
  readonly title: string;
  readonly evidence: readonly string[];
  readonly cure: string;
  /** Command that fixes it or shows more, quoted for a shell. It has no options for the connection. */
  readonly command: string | null;
  /** Number of faults that it stands for. After the first 5 with one code, the rest form one group. */
  readonly count: number;
}

/** State that may be healthy, such as the long wait of a standby, or the loss of some instances. It does not fail a check. */
export interface Notice extends Omit<Finding, 'severity'> {}

/** Result for one area. It is `skipped` if it has no finding, but could not be examined in full. */
export interface Check {
  readonly area: Area;
  readonly state: 'passed' | 'failed' | 'skipped';
  /** Content of the area, such as `12 held, 3 waiting`, or the reason why it was skipped. */
  readonly summary: string;
  /** Set if the user may not read the whole area. See the field of the same name in `Problem`. */
  readonly readable?: Problem['readable'];
  /** With `readable`, the content of the part that was read, such as `3 flags`. */
  readonly visible?: string;
  /** Set on a `failed` or `skipped` check if one of its reads has timed out, so that it may lack findings. */
  readonly isTimedOut?: true;
}

/** Result of all checks. `problems` is empty: an invalid key is a finding, and a missing permission skips a check. */
export interface Diagnosis extends Listing {
  /** True in the first answers of a feed, while areas of a large store are still being read, or a death is checked again. They count as `skipped`. */
  readonly isPending: boolean;
  /** Worst first. */
  readonly findings: readonly Finding[];
  /** Missing if there are none. */
  readonly notices?: readonly Notice[];
  readonly checks: readonly Check[];
}

export type Fault = Omit<Finding, 'area' | 'count'>;
export type LongWait = Omit<Fault, 'severity'>;

/** Outcome of examining one area. */
export interface Examination {
  readonly faults: readonly Fault[];
  /** Waits that become notices. Default: none. */
  readonly longWaits?: readonly LongWait[];
  /** Partial losses and mixed environments, which become notices too. Default: none. */
  readonly losses?: readonly LongWait[];
  readonly summary: string;
  /** Reason why the area, or a part of it, could not be examined. */
  readonly gap?: string | undefined;
  readonly readable?: Problem['readable'];
  /** Set while a fault is being checked again. */
  readonly isPending?: boolean;
  /** True if a timeout is among the causes of `gap`. */
  readonly isTimedOut?: boolean;
}

/** Time from which a wait is reported, and the same in words. */
const longWaitMs = 300_000;
export const longWait = 'more than 5 minutes';

const singleMax = 5;
const evidenceMax = 10;
const lineCharactersMax = 500;

const listCommands: Readonly<Record<Area, string>> = {
  cluster: 'conclave status',
  locks: 'conclave locks',
  leaders: 'conclave leaders',
  jobs: 'conclave jobs',
  services: 'conclave services',
  settings: 'conclave config',
  flags: 'conclave flags list',
  queues: 'conclave queues',
  semaphores: 'conclave semaphores',
  shards: 'conclave shards',
  barriers: 'conclave barriers',
  counters: 'conclave counters && conclave rate-limits',
};

export function checkOf(area: Area, { faults, longWaits = [], summary: content, gap, readable, isTimedOut }: Examination): Check {
  const summary = longWaits.length === 0 ? content : `${content}; ${count(longWaits.length, 'wait')} of ${longWait}`;
  if (gap === undefined) return { area, state: faults.length > 0 ? 'failed' : 'passed', summary };
  const denial = readable === undefined ? {} : { readable, ...(summary !== '' && { visible: summary }) };
  const causes = { ...denial, ...(isTimedOut && { isTimedOut }) };
  return faults.length > 0
    ? { area, state: 'failed', summary: `${summary}; ${gap}`, ...causes }
    : { area, state: 'skipped', summary: gap, ...causes };
}

/** Bounds the number and size of the findings of an area. */
export function findingsOf(area: Area, faults: readonly Fault[]): Finding[] {
  const kinds = Map.groupBy(faults, ({ severity, code }) => `${severity} ${code}`);
  return [...kinds.values()].flatMap((all) => {
    const rest = all.length > singleMax + 1 ? all.slice(singleMax) : [];
    const findings = all.slice(0, all.length - rest.length).map((fault): Finding => ({ ...fault, area, count: 1 }));
    if (rest[0] !== undefined) {
      const group = { title: `${rest.length} more of this kind`, evidence: rest.map(({ title }) => title), command: listCommands[area] };
      findings.push({ ...rest[0], ...group, area, subject: null, cure: 'Treat each like the ones before.', count: rest.length });
    }
    return findings.map((one) => ({ ...one, title: shortened(one.title), evidence: firstLines(one.evidence) }));
  });
}

/** Bounds the notices of an area like its findings. */
export function noticesOf(area: Area, { longWaits = [], losses = [] }: Examination): Notice[] {
  const faults = [...losses, ...longWaits].map((wait): Fault => ({ ...wait, severity: 'warning' }));
  return findingsOf(area, faults).map((finding) => {
    const { severity: _, ...notice } = finding;
    return notice;
  });
}

function firstLines(lines: readonly string[]): string[] {
  const shown = lines.slice(0, lines.length > evidenceMax ? evidenceMax - 1 : evidenceMax).map(shortened);
  return shown.length === lines.length ? shown : [...shown, `and ${lines.length - shown.length} more`];
}

function shortened(text: string): string {
  return text.length > lineCharactersMax ? `${text.slice(0, lineCharactersMax).replace(/\p{Surrogate}$/u, '')}…` : text;
}

/** Adds the keys that a list has left out, and the prefixes that the user may not read. */
export function withProblems(
  { faults, longWaits = [], losses = [], summary, gap, readable }: Examination,
  problems: readonly Problem[],
): Examination {
  const invalid = problems
    .filter(({ code }) => code !== 'permission-denied')
    .map(
      ({ key, message }): Fault => ({
        code: 'invalid-key',
        severity: 'warning',
        subject: null,
        key,
        title: `The key ${key} is not valid`,
        evidence: [message],
        cure: 'Correct the key, or delete it.',
        command: commandLine('history', [key]),
      }),
    );
  const denial = problems.find(({ code }) => code === 'permission-denied');
  return {
    faults: [...faults, ...invalid],
    longWaits,
    losses,
    summary,
    gap: denial?.message ?? gap,
    readable: denial?.readable ?? readable,
  };
}

/** Returns a line for a shell, or null if an argument cannot be typed. */
export function commandLine(verb: string, names: readonly string[], options: readonly string[] = []): string | null {
  const words = names.some((name) => name.startsWith('-')) ? [...options, '--', ...names] : [...names, ...options];
  return words.some((word) => /[\0\ufffd]/.test(word)) ? null : ['conclave', verb, ...words.map(visibleWord)].join(' ');
}

/** Returns the command that forgets an entry, for the text of a fix. */
export function forgetLine(kind: string, name: string): string {
  return commandLine(`forget ${kind}`, [name]) ?? `conclave forget ${kind}, with its name`;
}

/** Spells out the characters that cannot be seen. bash and zsh read that form, but not every sh does. */
function visibleWord(word: string): string {
  if (!/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u.test(word)) return shellWord(word);
  const escaped = (text: string): string => Buffer.from(text).toString('hex').replace(/../g, '\\x$&');
  return `$'${word.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}'\\]/gu, escaped)}'`;
}

/** Returns whether a wait that began at this time is reported. The time comes from the clock of another process. */
export function isLongAgo(time: string | null, now: number): boolean {
  return time !== null && now - Date.parse(time) > longWaitMs;
}

export function sinceOf({ askedAt }: { readonly askedAt: string | null }): string {
  return askedAt === null ? '' : ` since ${askedAt}`;
}

/** Joins the facts of an area whose list ends after 1,000 names. */
export function summaryOf(facts: readonly (string | false)[], hasMore: boolean): string {
  return [...facts, hasMore && 'only the first 1,000 of each kind were examined'].filter(Boolean).join(', ') || 'none';
}
