import type { KeyValue } from '@conclave/sdk';
import type { ProcessInfo } from '../core/identity.ts';
import type { Listing, Problem } from '../core/listing.ts';
import { locate, type Place, placeOf, prefixBelow, prefixesAround, storedLayers, subjectOf } from './layout.ts';
import { type ReportedProcess, reportsIn, type SettingIssue } from './report.ts';

/** Answer of a process to a change. */
export interface ProcessProgress {
  /** Distinguishes the reports of a service. */
  readonly id: string;
  readonly environment: string;
  readonly service: string;
  readonly instance: string | null;
  readonly process: ProcessInfo | null;
  /** Time at which it loaded its settings, by its own clock. */
  readonly since: string | null;
  /** Digest of its schema, which tells the versions of a service apart. */
  readonly version: string;
  /** A process is `lagging` until it reports that it has seen the change. */
  readonly state: 'accepted' | 'refused' | 'lagging';
  /** Revision up to which it has seen the changes of its layers. */
  readonly revision: string;
  /** Reasons of a refusal. Otherwise the other settings that it does not use, such as paths that its schema lacks. */
  readonly issues: readonly SettingIssue[];
}

/** Progress of a change through the processes that report. */
export interface SettingsProgress extends Listing {
  readonly total: number;
  readonly accepted: number;
  readonly refused: number;
  readonly lagging: number;
  /** True if processes report, and all of them have accepted. */
  readonly isComplete: boolean;
  /** Sorted by environment, service and id. */
  readonly processes: readonly ProcessProgress[];
}

export function progressPrefixes(place: Place): readonly string[] {
  return [...prefixesAround(place), prefixBelow('process', place.names.slice(0, 2))];
}

/** @param change - revision of the change. Default: the current content of the layers */
export function progressOf(
  kvs: readonly KeyValue[],
  problems: Problem[],
  place: Place,
  change: bigint | undefined,
): Omit<SettingsProgress, keyof Listing> {
  const layers = new Map<string, { count: number; latest: bigint }>();
  for (const { key, modRevision } of kvs) {
    const found = locate(key);
    if (found === undefined) continue;
    const { count, latest } = layers.get(subjectOf(found.place)) ?? { count: 0, latest: 0n };
    layers.set(subjectOf(found.place), { count: count + 1, latest: modRevision > latest ? modRevision : latest });
  }
  // A process does not see the revisions of other layers, so it is also up to date if it has the current keys of its own.
  const hasSeen = ({ revision, keys, instance }: ReportedProcess, service: readonly string[]): boolean => {
    const names = instance === null ? service : [...service, instance];
    const own = storedLayers.slice(0, names.length + 1).flatMap((_, count) => layers.get(subjectOf(placeOf(names.slice(0, count)))) ?? []);
    const isCurrent = own.every(({ latest }) => latest <= BigInt(revision)) && own.reduce((sum, { count }) => sum + count, 0) === keys;
    return isCurrent || (change !== undefined && BigInt(revision) >= change);
  };
  const processes = reportsIn(kvs, problems).flatMap(({ names, processes: all }) =>
    all
      .filter(({ instance }) => (place.names[2] ?? instance) === instance)
      .sort((one, other) => (one.id < other.id ? -1 : 1))
      .map((one): ProcessProgress => {
        const { id, instance, process, since, version, revision } = one;
        const refusals = one.refusals.filter((refusal) => (change === undefined ? refusal.isOpen : BigInt(refusal.revision) === change));
        const state = !hasSeen(one, names) ? 'lagging' : refusals.length > 0 ? 'refused' : 'accepted';
        const issues = state === 'refused' && change !== undefined ? (refusals[0]?.issues ?? []) : one.issues;
        return { id, environment: names[0], service: names[1], instance, process, since, version, state, revision, issues };
      }),
  );
  const count = (state: ProcessProgress['state']): number => processes.filter((one) => one.state === state).length;
  const [total, accepted] = [processes.length, count('accepted')];
  return { total, accepted, refused: count('refused'), lagging: count('lagging'), isComplete: total > 0 && accepted === total, processes };
}
