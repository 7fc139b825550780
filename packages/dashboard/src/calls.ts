import type { FlagDefinition, RolloutOptions } from '@conclave/recipes';
import type { IntendedFlagChange } from '@conclave/recipes/internal';
import type {
  Changed,
  ChangeOptions,
  EffectiveSetting,
  FlagRule,
  KeyName,
  Operations,
  QueueItemTarget,
  SettingsNames,
  TrialOptions,
} from '@conclave/recipes/operations';
import { isConclaveError, type Key } from '@conclave/sdk';
import { badRequest, type Failure, Refusal, refusalOf } from './refusal.ts';
import { planView } from './views/trials.ts';

/** Request of the page that has one answer. The operations validate its arguments. */
interface Call<Arguments, Result> {
  readonly need: 'read' | 'write';
  /** Set if its work goes on after the answer. It then resolves with a `Lasting`, and gets the signal of `UserContext.keep`. */
  readonly isLasting?: boolean;
  /** A change gets its author and reason, and a read the signal of its request. */
  run(ops: Operations, given: Arguments, options: ChangeOptions): Promise<Result>;
}

/** Answer of a call whose work goes on. */
export interface Lasting<Result> {
  readonly result: Result;
  readonly ended: Promise<unknown>;
}

/** Change that the store has. */
export interface StoredChange extends Changed {
  /** Set if the processes do not use it yet. */
  readonly waiting?: Failure;
}

interface Named {
  readonly name: string;
}

interface Holder extends Named {
  readonly token: string;
  readonly preview?: boolean;
  readonly ifValue?: string;
}

/** Revision that the person saw when they began to edit. */
interface Seen {
  readonly ifRevision: string;
}

interface Instance extends Seen {
  readonly service: string;
  readonly id: string;
}

/** Queue, barrier or latch, with the revision at which the person saw it. */
interface SeenEntry extends Named {
  readonly seenAt: string;
}

/** Dead letters of a queue. Without ids, all that the person saw. */
interface Letters extends SeenEntry {
  readonly ids?: readonly string[] | undefined;
}

interface QueueItem extends Named {
  readonly item: QueueItemTarget;
}

interface Setting {
  readonly target: SettingsNames;
  readonly path: string;
}

interface NewSetting extends Setting, Seen {
  readonly text: string;
  readonly secret: boolean;
}

export interface NewTrial extends NewSetting, Pick<TrialOptions, 'stages' | 'soakMs'> {}

/** Trial that the person saw. A later one of the same service is left alone. */
interface SeenTrial {
  readonly target: SettingsNames;
  readonly id: string;
}

interface Flag {
  readonly project: string;
  readonly name: string;
}

/** Flag as the person saw it. */
interface SeenFlag extends Flag, Seen {
  readonly ifKilled: boolean;
}

interface NewFlag extends Flag, Pick<RolloutOptions, 'percent' | 'users'>, Pick<FlagDefinition, 'description'> {}

interface FlagRules extends Flag {
  readonly rules: readonly FlagRule[];
}

export type Calls = typeof calls;

const read = <Arguments, Result>(run: Call<Arguments, Result>['run']): Call<Arguments, Result> => ({ need: 'read', run });
const write = <Arguments, Result>(run: Call<Arguments, Result>['run']): Call<Arguments, Result> => ({ need: 'write', run });
const lasting = <Arguments, Result>(run: Call<Arguments, Lasting<Result>>['run']) => ({ ...write(run), isLasting: true });

/** All calls, by the name that a screen passes to `call`. */
export const calls = {
  'locks.release': write((ops, { name, also = [], token, preview, ifValue }: Holder & { also?: readonly string[] }, by) =>
    ops.locks.release([name, also].flat(), { token, preview, ifValue, ...by }),
  ),
  'semaphores.setLimit': write((ops, { name, limit, ifRevision }: Named & Seen & { limit: number }, by) =>
    ops.semaphores.setLimit(name, limit, { ifRevision, ...by }),
  ),
  'semaphores.resetLimit': write((ops, { name, ifRevision }: Named & Seen, by) => ops.semaphores.resetLimit(name, { ifRevision, ...by })),
  'semaphores.release': write((ops, { name, token, preview, ifValue }: Holder, by) =>
    ops.semaphores.release(name, { token, preview, ifValue, ...by }),
  ),
  'leaders.depose': write((ops, { name, token, preview, ifValue }: Holder, by) =>
    ops.leaders.depose(name, { token, preview, ifValue, ...by }),
  ),
  'jobs.run': write((ops, { name, dueAt }: Named & { dueAt?: string | undefined }, by) => ops.jobs.run(name, { dueAt, ...by })),
  'jobs.pause': write((ops, { name }: Named, by) => ops.jobs.pause(name, by)),
  'jobs.resume': write((ops, { name, ifRevision }: Named & Seen, by) => ops.jobs.resume(name, { ifRevision, ...by })),
  'jobs.forget': write((ops, { name, ifRevision }: Named & Seen, by) => ops.jobs.remove(name, { ifRevision, ...by })),
  'services.forget': write((ops, { name, ifRevision }: Named & Seen, by) => ops.services.forget(name, { ifRevision, ...by })),
  'leaders.forget': write((ops, { name, ifRevision }: Named & Seen, by) => ops.leaders.forget(name, { ifRevision, ...by })),
  'shards.forget': write((ops, { name, ifRevision }: Named & Seen, by) => ops.shards.forget(name, { ifRevision, ...by })),
  'barriers.countDown': write((ops, { name, participant, seenAt }: SeenEntry & { participant: string }, by) =>
    ops.barriers.countDown(name, participant, { seenAt, ...by }),
  ),
  'barriers.remove': write((ops, { name, kind, seenAt }: SeenEntry & { kind: 'barrier' | 'latch' }, by) =>
    ops.barriers.remove(name, { kind, seenAt, ...by }),
  ),
  'counters.set': write((ops, { name, value, ifValue }: Named & { value: number; ifValue: number }, by) =>
    ops.counters.set(name, value, { ifValue, ...by }),
  ),
  'counters.raise': write((ops, { name, value }: Named & { value: number }, by) => ops.counters.raise(name, value, by)),
  'queues.retry': write((ops, { name, ids, seenAt }: Letters, by) => ops.queues.retry(name, { ids, seenAt, ...by })),
  'queues.discard': write((ops, { name, ids, seenAt }: Letters, by) => ops.queues.discard(name, { ids, seenAt, ...by })),
  'queues.retryItem': write((ops, { name, item }: QueueItem, by) => ops.queues.retryItem(name, item, by)),
  'queues.removeItem': write((ops, { name, item }: QueueItem, by) => ops.queues.removeItem(name, item, by)),
  'queues.runItem': write((ops, { name, item }: QueueItem, by) => ops.queues.runItem(name, item, by)),
  'queues.pause': write((ops, { name }: Named, by) => ops.queues.pause(name, by)),
  'queues.resume': write((ops, { name, ifRevision }: Named & Seen, by) => ops.queues.resume(name, { ifRevision, ...by })),
  'queues.purge': write((ops, { name, seenAt }: SeenEntry, by) => ops.queues.purge(name, { seenAt, ...by })),
  'services.drain': write((ops, { service, id, ifRevision }: Instance, by) => ops.services.drain(service, id, { ifRevision, ...by })),
  'services.restore': write((ops, { service, id, ifRevision }: Instance, by) => ops.services.restore(service, id, { ifRevision, ...by })),
  'services.weight': write((ops, { service, id, weight, ifRevision }: Instance & { weight: number | null }, by) =>
    ops.services.weight(service, id, weight, { ifRevision, ...by }),
  ),
  'settings.check': read(
    async (ops, { target, path, text, secret }: Setting & { text?: string | undefined; secret?: boolean }, { signal }) => {
      const check = await ops.config.check(target, path, text, { isText: text !== undefined, secret, signal });
      // A write also removes the settings within its path.
      const isReplaced = (one: EffectiveSetting): boolean =>
        `${one.path}.`.startsWith(`${path}.`) && one.origins.some(({ layer }) => layer === target.layer);
      return { ...check, replaced: (await ops.config.get(target, { signal })).settings.filter(isReplaced) };
    },
  ),
  'settings.reveal': write((ops, { target, path }: Setting) => ops.config.why(target, path, { reveal: true })),
  'settings.set': write((ops, { target, path, text, secret, ifRevision }: NewSetting, by) =>
    stored(ops.config.set(target, path, text, { isText: true, secret, ifRevision, ...by })),
  ),
  'settings.unset': write((ops, { target, path, ifRevision }: Setting & Seen, by) =>
    stored(ops.config.unset(target, path, { ifRevision, ...by })),
  ),
  // A plan tells whether a value equals a secret, so it needs the right to write.
  'trials.plan': write(async (ops, given: NewTrial) => {
    try {
      return { plan: planView(await ops.trials.plan(given.target, ...trialOf(given))), fault: null };
    } catch (error) {
      // Stages that are not valid yet are normal while a person types.
      const refusal = refusalOf(error);
      if (refusal?.status !== 400 && refusal?.status !== 409) throw error;
      return { plan: null, fault: refusal.message };
    }
  }),
  'trials.start': lasting(async (ops, given: NewTrial, by) => {
    const [settings, options] = trialOf(given);
    const trial = await ops.trials.start(given.target, settings, { ...options, ...by });
    return { result: { id: trial.state.id }, ended: trial.result };
  }),
  'trials.promote': write((ops, { target, id }: SeenTrial, by) => ops.trials.promote(target, { id: `${id}`, ...by })),
  'trials.abort': write((ops, { target, id }: SeenTrial, by) => ops.trials.abort(target, { id: `${id}`, ...by })),
  'flags.create': write(async (ops, { project, name, percent, users, description }: NewFlag, by) => {
    const { rollout } = await import('@conclave/recipes');
    const { flags, revision } = await ops.flags.list({ project, skipsReports: true });
    // The list also has the killed name of a deleted flag.
    if (flags.some((flag) => flag.name === name && (flag.definition ?? flag.invalidText) !== null))
      throw new Refusal(409, 'exists', `the project ${project} has a flag ${name} already: choose another name, or edit that flag`);
    return await ops.flags.set(project, name, { description, ...rollout({ percent, users }) }, { ifRevision: revision, ...by });
  }),
  'flags.set': write((ops, { project, name, definition, ifRevision, ifKilled }: SeenFlag & { definition: FlagDefinition }, by) => {
    // The operations would take a plain value, and drop the rules without a question.
    if (typeof definition !== 'object') throw badRequest(`the flag ${name} must be an object with state and variants`);
    return ops.flags.set(project, name, definition, { ifRevision, ifKilled, ...by });
  }),
  'flags.setDescription': write((ops, { project, name, description, ifRevision }: Flag & Seen & { description: string }, by) =>
    ops.flags.setDescription(project, name, description, { ifRevision, ...by }),
  ),
  'flags.previewRules': read(async (ops, { project, name, rules }: FlagRules, { signal }) => {
    try {
      return { audience: (await ops.flags.setRules(project, name, rules, { preview: true, signal })).audience, fault: null };
    } catch (error) {
      // Rules that are not valid yet are normal while a person types.
      if (!isConclaveError(error, 'invalid-argument') && !isConclaveError(error, 'invalid-value')) throw error;
      return { audience: null, fault: `${Object(error.details).reason ?? error.message}` };
    }
  }),
  // Only those who can make the change need its effect.
  'flags.turnedOn': write((ops, { project, change }: { project: string; change: IntendedFlagChange }) =>
    ops.flags.turnedOn(project, { ...change }),
  ),
  'flags.setRules': write((ops, { project, name, rules, ifRevision, ifKilled }: FlagRules & SeenFlag, by) =>
    ops.flags.setRules(project, name, rules, { ifRevision, ifKilled, ...by }),
  ),
  // The list of flags hides secrets, so the page cannot send the definition itself.
  'flags.enable': write(async (ops, { project, name, ifRevision }: Flag & Seen, by) => {
    const { flags, problems } = await ops.flags.list({ project, name });
    const [flag] = flags;
    const denial = problems.find(({ code }) => code === 'permission-denied');
    if (flag === undefined && denial !== undefined) throw new Refusal(403, denial.code, denial.message);
    if (!flag?.definition) throw new Refusal(409, 'conflict', `${name} was deleted or has become invalid`);
    return await ops.flags.set(project, name, { ...flag.definition, state: 'ENABLED' }, { ifRevision, ...by });
  }),
  // A kill loses nobody's change, and must not fail in an emergency.
  'flags.kill': write((ops, { project, name }: Flag, by) => ops.flags.kill(project, name, by)),
  'flags.revive': write((ops, { project, name, ifRevision }: Flag & Seen, by) => ops.flags.revive(project, name, { ifRevision, ...by })),
  'flags.remove': write((ops, { project, name, ifRevision, ifKilled }: SeenFlag, by) =>
    ops.flags.remove(project, name, { ifRevision, ifKilled, ...by }),
  ),
  'changes.undo': write((ops, { revision }: { revision: string }, by) => stored(ops.changes.undo(revision, by))),
  'keys.deleted': read((ops, name: KeyName, { signal }) => ops.keys.deleted(keyOf(name), { signal })),
  'keys.reveal': write((ops, name: KeyName) => ops.keys.history(keyOf(name), { reveal: true, sinceCreation: true })),
  'keys.put': write((ops, given: KeyName & Seen & { value: string }) =>
    ops.keys.put(keyOf(given), given.value, { ifRevision: given.ifRevision }).catch((error: unknown) => {
      if (given.ifRevision !== '0' || !isConclaveError(error, 'conflict')) throw error;
      throw new Refusal(409, 'exists', 'this key exists already: choose another name, or edit it');
    }),
  ),
  'keys.delete': write((ops, given: KeyName & Seen) => ops.keys.delete(keyOf(given), { ifRevision: given.ifRevision })),
  'keys.restore': write((ops, given: KeyName & Seen & { revision: string }) =>
    ops.keys.restore(keyOf(given), given.revision, { ifRevision: given.ifRevision }),
  ),
  'keys.undelete': write((ops, given: KeyName & Seen) => ops.keys.undelete(keyOf(given), { ifRevision: given.ifRevision })),
};

/** Resolves also for a change of settings that waits. As a failure, it would invite a retry. */
function stored(change: Promise<Changed>): Promise<StoredChange> {
  return change.catch((error: unknown) => {
    if (!isConclaveError(error, 'not-accepted')) throw error;
    return { revision: `${error.details?.['revision']}`, waiting: { code: error.code, message: error.message } };
  });
}

/** Names each option, so that a request cannot pass another, such as `force` or `check`. */
function trialOf({ path, text, secret, ifRevision, stages, soakMs }: NewTrial): [Record<string, string>, TrialOptions] {
  if (typeof path !== 'string' || typeof text !== 'string') throw badRequest('a trial needs the path of a setting, and its value as text');
  return [{ [path]: text }, { isText: true, secret, ifRevision, stages, soakMs }];
}

export function keyOf(name: KeyName): Key {
  if (typeof name?.keyBase64 === 'string') return Buffer.from(name.keyBase64, 'base64');
  if (typeof name?.key !== 'string') throw badRequest('the request names no key');
  return name.key;
}
