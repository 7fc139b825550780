import { nameOfPart, namePart } from '../core/arguments.ts';
import { folderNeeds, keyNeeds, prefixNeed, type RecipeNeeds } from '../core/key-needs.ts';
import { presenceRootOf } from '../core/presence/presence.ts';

export const scheduleRoot = 'conclave/schedule/';
/** Prefix of the keys that people change. */
export const controlRoot = 'conclave/schedule/control/';
export const recordRoot = 'conclave/schedule/runs/';
export const onceDoneRoot = 'conclave/once/done/';
export const onceQueueRoot = 'conclave/once/queue/';
/** Prefix of the runs that the coordinator of node-cron has claimed. */
export const nodeCronRoot = 'conclave/node-cron/1/';

/** Keys and prefixes of one schedule. A limited role has only `record` and `queue`. */
export interface JobKeys {
  readonly record: string;
  /** Name of the lock. */
  readonly queue: string;
  /** Prefix of `definition`, `first`, `manual` and `scheduled`, which sort in this order. */
  readonly details: string;
  readonly definition: string;
  /** Written by a process that will try the lock first, and emptied by one that no longer will. */
  readonly first: string;
  /** Prefix of the scheduled runs. A new run overwrites the oldest, because a deletion would add to the history. */
  readonly scheduled: string;
  /** Prefix of the manual runs, by the revision of their request. */
  readonly manual: string;
  /** Prefix of `pause`, `resumed` and `requests`. */
  readonly control: string;
  readonly pause: string;
  /** Holds the time at which the last pause ended. */
  readonly resumed: string;
  /** Prefix of the waiting requests, by their `dueAt` or `now`. */
  readonly requests: string;
  /** Scope of the job in the journal. */
  readonly scope: string;
}

export function keysOf(name: string): JobKeys {
  const part = namePart(name);
  const details = `${scheduleRoot}jobs/${part}/`;
  const control = `${controlRoot}${part}/`;
  return {
    record: recordRoot + part,
    queue: `${scheduleRoot}queue/${part}`,
    details,
    definition: `${details}definition`,
    first: `${details}first`,
    scheduled: `${details}runs/`,
    manual: `${details}manual/`,
    control,
    pause: `${control}pause`,
    resumed: `${control}resumed`,
    requests: `${control}run/`,
    scope: `jobs/${part}`,
  };
}

/** Returns the name of the schedule or `once` that a key belongs to; undefined if no recipe would write such a key. */
export function nameIn(key: string): string | undefined {
  const match = /^conclave\/(?:(?:schedule\/runs|once\/done)\/([^/]+)$|(?:schedule\/(?:queue|jobs|control)|once\/queue)\/([^/]+)\/)/.exec(
    key,
  );
  const part = match?.[1] ?? match?.[2];
  const name = part && nameOfPart(part);
  return name !== undefined && namePart(name) === part ? name : undefined;
}

export const jobNeeds: RecipeNeeds = (owner) => [
  ...folderNeeds(owner, `${scheduleRoot}queue/`, `${scheduleRoot}jobs/`, controlRoot, onceQueueRoot, presenceRootOf('job')),
  ...keyNeeds(owner, recordRoot),
  ...keyNeeds(owner, onceDoneRoot),
];

/** node-cron names a run `<task>:<time>`, which is not escaped. */
export const nodeCronNeeds: RecipeNeeds = ({ names }) =>
  names.flatMap((name) => [prefixNeed(`${nodeCronRoot}${name}:`), prefixNeed(`${nodeCronRoot}${name}/`)]);
