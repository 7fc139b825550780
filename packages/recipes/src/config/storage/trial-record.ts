import { type ProcessInfo, processIn, timeIn } from '../../core/identity.ts';
import { areRelated } from '../values/setting.ts';
import { type Changes, locate, namesOf, noteKeyOf, pathIn, prefixBelow, type Stored } from './layout.ts';

/** Setting that a trial changes. */
export interface TrialEdit {
  readonly path: string;
  /** Text for the store; undefined if the setting is removed. */
  readonly text: string | undefined;
  readonly isSecret: boolean;
}

/** Content of the key of a trial, which is on the lease of the process that runs it. */
export interface TrialRecord {
  readonly id: string;
  readonly edits: readonly TrialEdit[];
  /** Revision at which the change was checked. */
  readonly since: bigint;
  /** Keys that set its paths at that revision, without those of instances. They reveal a deletion by another client. */
  readonly base: readonly string[];
  /** Paths that the final change marks as secret. */
  readonly secret: readonly string[];
  readonly isForced: boolean;
  /** Set if the journal records the final change as an import. */
  readonly isImport?: true;
  readonly stages: readonly string[];
  readonly soakMs: number;
  readonly by: string | null;
  readonly reason: string | null;
  readonly at: string | null;
  readonly process: ProcessInfo | null;
  /** Number of the current stage, from 1. */
  readonly stage: number;
  readonly stageAt: string | null;
  /** Rises with each write. A participant answers a round once `verify` has passed after it. */
  readonly round: number;
  /** Processes that take part. Every process receives each round, so a list of them would cost the square of the fleet. */
  readonly participants: readonly Span[];
}

/** Names the processes whose reports were created at these two revisions, or between them. */
export type Span = readonly [first: number, last: number];

/** Time after which a trial ends by itself, without its runner or in a process without the store. */
export const trialTtlSeconds = 10;

/** No path begins with a dot, and every release skips the key of a note. */
const trialName = noteKeyOf('.trial');
/** Ends the keys in the journal's entry of a trial that has changed nothing. They are never written, and readers skip them. */
const triedSuffix = '/trial/by';

/** @param names - environment and service, and any further ones */
export function trialKeyOf(names: readonly string[]): string {
  return prefixBelow('service', names.slice(0, 2)) + trialName;
}

export function isTrialKey(key: string): boolean {
  return key.endsWith(trialName) && locate(key)?.rest === trialName;
}

export function settingKeyOf(names: readonly string[], { path }: TrialEdit): string {
  return prefixBelow('service', names.slice(0, 2)) + path;
}

export function triedKeyOf(settingKey: string): string {
  return settingKey + triedSuffix;
}

/** Reverses {@link triedKeyOf}. Returns undefined for any other key. */
export function triedSettingIn(key: string): string | undefined {
  return key.endsWith(triedSuffix) && locate(key)?.rest.endsWith(triedSuffix) ? key.slice(0, -triedSuffix.length) : undefined;
}

/** Secret values are in base64, so that a tool that shows the key of a note does not show them. */
export function writeTrial({ edits, since, process, ...record }: TrialRecord): string {
  const stored = edits.map(({ path, text, isSecret }) =>
    isSecret && text !== undefined ? { path, base64: Buffer.from(text).toString('base64') } : { path, text },
  );
  return JSON.stringify({ ...record, ...process, since: `${since}`, edits: stored });
}

/** Returns the trial of a service, or undefined if there is none, or if its key is damaged. */
export function trialIn(stored: Stored, names: readonly string[]): TrialRecord | undefined {
  const text = stored.get(trialKeyOf(names))?.value;
  return text === undefined ? undefined : parseTrial(text);
}

export function parseTrial(text: string): TrialRecord | undefined {
  const textOrNull = (given: unknown): string | null => (typeof given === 'string' ? given : null);
  try {
    const json = JSON.parse(text);
    const { id, stage, round, soakMs } = json;
    if (typeof id !== 'string' || ![stage, round, soakMs].every(Number.isFinite)) return undefined;
    return {
      id,
      edits: json.edits.map(toEdit),
      since: BigInt(json.since),
      base: json.base.map(String),
      secret: json.secret.map(String),
      isForced: json.isForced === true,
      ...(json.isImport === true && { isImport: true }),
      stages: json.stages.map(String),
      soakMs,
      by: textOrNull(json.by),
      reason: textOrNull(json.reason),
      at: timeIn(json.at),
      process: processIn(json),
      stage,
      stageAt: timeIn(json.stageAt),
      round,
      participants: json.participants.map(([first, last]: unknown[]) => [Number(first), Number(last)]),
    };
  } catch {
    // Nobody takes part in a trial that cannot be read.
    return undefined;
  }
}

function toEdit({ path, text, base64 }: Record<string, string | undefined>): TrialEdit {
  namesOf(path as string);
  if (base64 !== undefined) return { path: path as string, text: Buffer.from(base64, 'base64').toString(), isSecret: true };
  return { path: path as string, text: text === undefined ? undefined : String(text), isSecret: false };
}

/** @param createdAt - revision at which the report of a process was created */
export function takesPart({ participants }: TrialRecord, createdAt: bigint): boolean {
  return participants.some(([first, last]) => first <= createdAt && createdAt <= last);
}

/** Returns whether a key of any layer is the setting, the author or the note of one of the paths, of a parent or of a child. */
export function concerns(edits: readonly Pick<TrialEdit, 'path'>[], key: string): boolean {
  const rest = locate(key)?.rest.replace(/(?:\/note)?\/by$/, '');
  return rest !== undefined && edits.some(({ path }) => areRelated(namesOf(path), pathIn(rest)));
}

/** Returns the path whose ordinary change has ended a trial, or undefined if there is none. */
export function supersedingPath({ edits, since, base }: TrialRecord, stored: Stored): string | undefined {
  const written = [...stored.values()].find(({ key, revision = 0n }) => revision > since && concerns(edits, key));
  const key = written?.key ?? base.find((one) => !stored.has(one));
  return key === undefined ? undefined : locate(key)?.rest.split('/')[0];
}

/** Returns the changes that the trial would make to some content. @param revision - given to the new keys */
export function changesOfTrial(edits: readonly TrialEdit[], names: readonly string[], stored: Stored, revision?: bigint): Changes {
  return new Map(
    edits.flatMap((edit) => {
      const key = settingKeyOf(names, edit);
      const within = [...stored.keys()].filter((other) => other.startsWith(`${key}.`) && !other.endsWith('/by'));
      const own = edit.text === undefined ? undefined : { key, value: edit.text, revision };
      return [...within.map((other) => [other, undefined] as const), [key, own] as const];
    }),
  );
}

export function withoutTrial(stored: Stored): Stored {
  return new Map([...stored].filter(([key]) => !isTrialKey(key)));
}
