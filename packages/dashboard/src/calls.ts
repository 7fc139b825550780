import type { FlagDefinition, RolloutOptions } from '@conclave/recipes';
import type { ChangeOptions, EffectiveSetting, KeyName, Operations, SettingsNames } from '@conclave/recipes/operations';
import type { Key } from '@conclave/sdk';
import { badRequest, Refusal } from './refusal.ts';

/** Request of the page that has one answer. The operations validate its arguments. */
interface Call<Arguments, Result> {
  readonly need: 'read' | 'write';
  /** A change gets its author and reason, and a read the signal of its request. */
  run(ops: Operations, given: Arguments, options: ChangeOptions): Promise<Result>;
}

interface Holder {
  readonly name: string;
  readonly token: string;
}

/** Revision that the person saw when they began to edit. */
interface Seen {
  readonly ifRevision: string;
}

interface Instance extends Seen {
  readonly service: string;
  readonly id: string;
}

/** Dead letters of a queue. Without ids, all of them. */
interface Letters {
  readonly name: string;
  readonly ids?: readonly string[] | undefined;
}

interface Setting {
  readonly target: SettingsNames;
  readonly path: string;
}

interface Flag {
  readonly project: string;
  readonly name: string;
}

type Answer<Area extends keyof Operations, Method extends keyof Operations[Area]> = Operations[Area][Method] extends (
  ...given: never[]
) => Promise<infer Result>
  ? Result
  : never;

type Change<Arguments> = Call<Arguments, Answer<'changes', 'undo'>>;

export interface Calls {
  readonly 'locks.release': Change<Holder>;
  readonly 'semaphores.setLimit': Change<{ readonly name: string; readonly limit: number }>;
  readonly 'semaphores.resetLimit': Change<{ readonly name: string }>;
  readonly 'semaphores.release': Change<Holder>;
  readonly 'leaders.depose': Change<Holder>;
  readonly 'jobs.run': Change<{ readonly name: string; readonly dueAt?: string | undefined }>;
  readonly 'jobs.pause': Change<{ readonly name: string }>;
  readonly 'jobs.resume': Change<{ readonly name: string; readonly pausedAt: string | null }>;
  readonly 'barriers.countDown': Change<{ readonly name: string; readonly participant: string }>;
  readonly 'barriers.remove': Change<{ readonly name: string; readonly kind: 'barrier' | 'latch' }>;
  readonly 'counters.set': Change<{ readonly name: string; readonly value: number }>;
  readonly 'counters.raise': Change<{ readonly name: string; readonly value: number }>;
  readonly 'queues.retry': Change<Letters>;
  readonly 'queues.discard': Change<Letters>;
  readonly 'queues.purge': Change<{ readonly name: string }>;
  readonly 'services.drain': Change<Instance>;
  readonly 'services.restore': Change<Instance>;
  readonly 'services.weight': Change<Instance & { readonly weight: number | null }>;
  readonly 'settings.check': Call<
    Setting & { readonly text?: string | undefined },
    Answer<'config', 'check'> & { readonly replaced: readonly EffectiveSetting[] }
  >;
  readonly 'settings.reveal': Call<Setting, Answer<'config', 'why'>>;
  readonly 'settings.set': Change<Setting & Seen & { readonly text: string; readonly secret: boolean }>;
  readonly 'settings.unset': Change<Setting & Seen>;
  readonly 'flags.create': Change<Flag & Pick<RolloutOptions, 'percent' | 'users'>>;
  readonly 'flags.set': Change<Flag & Seen & { readonly definition: FlagDefinition }>;
  readonly 'flags.setPercent': Change<Flag & Seen & { readonly percent: number }>;
  readonly 'flags.kill': Change<Flag>;
  readonly 'flags.revive': Change<Flag & Seen>;
  readonly 'flags.remove': Change<Flag & Seen>;
  readonly 'changes.undo': Change<{ readonly revision: string }>;
  readonly 'keys.deleted': Call<KeyName, Answer<'keys', 'deleted'>>;
  readonly 'keys.reveal': Call<KeyName, Answer<'keys', 'history'>>;
  readonly 'keys.put': Change<KeyName & Seen & { readonly value: string }>;
  readonly 'keys.delete': Change<KeyName & Seen>;
  readonly 'keys.restore': Change<KeyName & Seen & { readonly revision: string }>;
  readonly 'keys.undelete': Change<KeyName>;
}

const read = <Arguments, Result>(run: Call<Arguments, Result>['run']): Call<Arguments, Result> => ({ need: 'read', run });
const write = <Arguments, Result>(run: Call<Arguments, Result>['run']): Call<Arguments, Result> => ({ need: 'write', run });

export const calls: Calls = {
  'locks.release': write((ops, { name, token }, by) => ops.locks.release(name, { token, ...by })),
  'semaphores.setLimit': write((ops, { name, limit }, by) => ops.semaphores.setLimit(name, limit, by)),
  'semaphores.resetLimit': write((ops, { name }, by) => ops.semaphores.resetLimit(name, by)),
  'semaphores.release': write((ops, { name, token }, by) => ops.semaphores.release(name, { token, ...by })),
  'leaders.depose': write((ops, { name, token }, by) => ops.leaders.depose(name, { token, ...by })),
  'jobs.run': write((ops, { name, dueAt }, by) => ops.jobs.run(name, { dueAt, ...by })),
  'jobs.pause': write((ops, { name }, by) => ops.jobs.pause(name, by)),
  'jobs.resume': write(async (ops, { name, pausedAt }, by) => {
    const { pause } = (await ops.jobs.get(name)).job;
    if (pause !== null && pause.at !== pausedAt) throw new Refusal(409, 'conflict', `${name} was paused again, so it stays paused`);
    return await ops.jobs.resume(name, by);
  }),
  'barriers.countDown': write((ops, { name, participant }, by) => ops.barriers.countDown(name, participant, by)),
  'barriers.remove': write((ops, { name, kind }, by) => ops.barriers.remove(name, { kind, ...by })),
  'counters.set': write((ops, { name, value }, by) => ops.counters.set(name, value, by)),
  'counters.raise': write((ops, { name, value }, by) => ops.counters.raise(name, value, by)),
  'queues.retry': write((ops, { name, ids }, by) => ops.queues.retry(name, { ids, ...by })),
  'queues.discard': write((ops, { name, ids }, by) => ops.queues.discard(name, { ids, ...by })),
  'queues.purge': write((ops, { name }, by) => ops.queues.purge(name, by)),
  'services.drain': write((ops, { service, id, ifRevision }, by) => ops.services.drain(service, id, { ifRevision, ...by })),
  'services.restore': write((ops, { service, id, ifRevision }, by) => ops.services.restore(service, id, { ifRevision, ...by })),
  'services.weight': write((ops, { service, id, weight, ifRevision }, by) =>
    ops.services.weight(service, id, weight, { ifRevision, ...by }),
  ),
  'settings.check': read(async (ops, { target, path, text }, { signal }) => {
    const check = await ops.config.check(target, path, text, { isText: text !== undefined, signal });
    // A write also removes the settings within its path.
    const isReplaced = (one: EffectiveSetting): boolean =>
      `${one.path}.`.startsWith(`${path}.`) && one.origins.some(({ layer }) => layer === target.layer);
    return { ...check, replaced: (await ops.config.get(target, { signal })).settings.filter(isReplaced) };
  }),
  'settings.reveal': write((ops, { target, path }) => ops.config.why(target, path, { reveal: true })),
  'settings.set': write((ops, { target, path, text, secret, ifRevision }, by) =>
    ops.config.set(target, path, text, { isText: true, secret, ifRevision, ...by }),
  ),
  'settings.unset': write((ops, { target, path, ifRevision }, by) => ops.config.unset(target, path, { ifRevision, ...by })),
  'flags.create': write(async (ops, { project, name, percent, users }, by) => {
    const { rollout } = await import('@conclave/recipes');
    return await ops.flags.set(project, name, rollout({ percent, users }), { ifRevision: 0, ...by });
  }),
  'flags.set': write((ops, { project, name, definition, ifRevision }, by) =>
    ops.flags.set(project, name, definition, { ifRevision, ...by }),
  ),
  'flags.setPercent': write((ops, { project, name, percent, ifRevision }, by) =>
    ops.flags.setPercent(project, name, percent, { ifRevision, ...by }),
  ),
  // A kill loses nobody's change, and must not fail in an emergency.
  'flags.kill': write((ops, { project, name }, by) => ops.flags.kill(project, name, by)),
  'flags.revive': write((ops, { project, name, ifRevision }, by) => ops.flags.revive(project, name, { ifRevision, ...by })),
  'flags.remove': write((ops, { project, name, ifRevision }, by) => ops.flags.remove(project, name, { ifRevision, ...by })),
  'changes.undo': write((ops, { revision }, by) => ops.changes.undo(revision, by)),
  'keys.deleted': read((ops, name, { signal }) => ops.keys.deleted(keyOf(name), { signal })),
  'keys.reveal': write((ops, name) => ops.keys.history(keyOf(name), { reveal: true, sinceCreation: true })),
  'keys.put': write((ops, given) => ops.keys.put(keyOf(given), given.value, { ifRevision: given.ifRevision })),
  'keys.delete': write((ops, given) => ops.keys.delete(keyOf(given), { ifRevision: given.ifRevision })),
  'keys.restore': write((ops, given) => ops.keys.restore(keyOf(given), given.revision, { ifRevision: given.ifRevision })),
  'keys.undelete': write((ops, name) => ops.keys.undelete(keyOf(name))),
};

export function keyOf(name: KeyName): Key {
  if (typeof name?.keyBase64 === 'string') return Buffer.from(name.keyBase64, 'base64');
  if (typeof name?.key !== 'string') throw badRequest('the request names no key');
  return name.key;
}
