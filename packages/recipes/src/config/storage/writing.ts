import { ConclaveError, isConclaveError, type Namespace, type RequestOptions } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { compareAndSwap } from '../../core/journal/compare-and-swap.ts';
import type { KeyStore, Snapshot, Targets, Writes } from '../../core/key-store.ts';
import { type ChangeDescription, withAuthorship } from './authorship.ts';
import { assertUnchanged, type Seen } from './conflicts.ts';
import { byKey, isAuthorKey, type LayerAddress, type Layers, pathIn, prefixBelow, subjectOf, textOf } from './layout.ts';
import { lostSecrets } from './lost-secrets.ts';
import { type Declaration, marksFor, Secrets, secretKeyOf, secretRoot } from './secrets.ts';
import { type TrialRecord, trialKeyOf } from './trial-record.ts';

/** Computes the settings to write from the current content of the store. */
export type Plan = (now: Layers & Snapshot) => Writes | Promise<Writes>;

/** Change of the settings of one layer. */
export interface SettingsEdit extends ChangeDescription {
  readonly store: KeyStore;
  /** Client for the journal; undefined with the option `fixed`. */
  readonly client: Namespace | undefined;
  readonly runtime: Namespace['runtime'];
  readonly place: LayerAddress;
  /** Keys that the plan depends on, including those of the layer. */
  readonly targets: Targets;
  /** Service that makes the change, with its secret paths; undefined for the operations. */
  readonly own?: { readonly place: LayerAddress; readonly paths: readonly (readonly string[])[] };
  /** Paths that the change marks as secret. */
  readonly secret?: readonly (readonly string[])[] | undefined;
  /** Trial whose key the change deletes. */
  readonly endsTrial?: TrialRecord | undefined;
  /** Default: the change has no condition. */
  readonly seen?: Seen | undefined;
  /** Set to write although a check fails. */
  readonly force?: boolean | undefined;
  readonly plan: Plan;
}

/**
 * Writes settings together with their authors, their notes and the entry in the journal. Resolves with the revision.
 *
 * @throws ConclaveError `invalid-value` if the action `set` would delete a secret below its path, …
 */
export async function writeSettings(edit: SettingsEdit, options?: RequestOptions): Promise<bigint> {
  const { store, client, place, action, undoes, by, reason, targets, own, secret = [], endsTrial } = edit;
  const change = { action, undoes, by, reason };
  const marked: Declaration[] = secret.map((path) => ({ names: place.names.slice(0, 2), path }));
  const ended = endsTrial === undefined ? [] : [trialKeyOf(place.names)];
  const declared = own?.paths.map((path) => ({ names: own.place.names, path })) ?? [];
  // The note marks a path for all who read its layer. Other instances and environments of a service need a key in `secret/`.
  let marks = marked.filter(({ names }) => names.length === 2).map(({ names, path }) => [secretKeyOf(names, path), ''] as const);
  // This read runs at the same time as that of the settings. If it fails, the plan rejects.
  const reading = client === undefined ? Promise.resolve(undefined) : marksFor(client, place.names, options);
  reading.catch(() => undefined);
  let isSecret = (_key: string, _value: string): boolean => true;
  const plan = async (snapshot: Snapshot): Promise<Writes> => {
    const stored = byKey(snapshot.keys.values());
    if (edit.seen !== undefined)
      await assertUnchanged(edit.seen, { place, now: stored }, (revision) => store.read(targets, { ...options, revision }));
    const writes = await edit.plan({ ...snapshot, stored });
    const reported = await reading;
    const keys = [...snapshot.keys.values(), ...(reported ?? [])];
    const lost = action === 'set' && edit.force !== true ? lostSecrets({ place, stored, writes }, new Secrets(keys, declared)) : [];
    if (lost.length > 0) throw lossOf(lost, [...writes.keys()].at(-1) ?? '', own === undefined);
    const secrets = new Secrets(keys, [...marked, ...declared]);
    // Without the reported paths, a service knows only the secrets of its own layers.
    if (reported !== undefined || (own !== undefined && place.names.length >= 2)) isSecret = (key, value) => secrets.inKey(key, value);
    const secretPaths = [...new Set(secrets.declaredFor(place.names).map(({ path }) => textOf(path)))];
    const at = new Date(edit.runtime.wall());
    return new Map([...withAuthorship(writes, change, { at, secretPaths }), ...marks, ...ended.map((key) => [key, undefined] as const)]);
  };
  const scope = `config/${subjectOf(place)}`;
  const isEdit = (key: string): boolean => !isAuthorKey(key) && !key.startsWith(secretRoot);
  const trial = endsTrial?.id;
  const record = client && { client, scope, ...change, trial, isEdit, isSecret: (key: string, text: string) => isSecret(key, text) };
  const kept = [...ended, ...(endsTrial?.base ?? [])].slice(0, 64);
  const swap = { subject: 'settings', targets, kept, record, plan, needsEntry: action === 'import' };
  try {
    return await compareAndSwap(store, swap, options);
  } catch (err) {
    if (marks.length === 0 || !isConclaveError(err, 'permission-denied')) throw err;
    marks = [];
    const revision = await compareAndSwap(store, swap, options);
    edit.runtime.log.warn(
      { code: 'CONCLAVE_SECRET_NOT_SHARED', err },
      `a path is marked as secret only for ${subjectOf(place)}: grant the user write permission for ${prefixBelow('secret', place.names.slice(0, 2))}`,
    );
    return revision;
  }
}

function lossOf(lost: ReturnType<typeof lostSecrets>, key: string, hasForce: boolean): ConclaveError {
  const refusal = `nothing was written: ${lost.map(({ path, reason }) => `${path}: ${reason}`).join('; ')}`;
  const details = { key, refusal, issues: lost.map(({ path, reason }) => ({ path: pathIn(path), message: reason })) };
  const message = hasForce ? `${refusal} (set writes it nevertheless with the option force)` : refusal;
  return new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied', details });
}

/** Plans to write or delete a setting, and to delete those within it. */
export function replacing(key: string, text: string | undefined): (now: Layers) => Writes {
  return ({ stored }) => {
    const within = [...stored.keys()].filter((other) => other.startsWith(`${key}.`) && !isAuthorKey(other));
    return new Map([...within.map((other) => [other, undefined] as const), [key, text]]);
  };
}

export function toJson(value: unknown, path: string): string {
  let text: string | undefined;
  try {
    text = JSON.stringify(value);
  } catch (error) {
    throw invalidArgument(`the value for ${path} cannot be converted to JSON: ${(error as Error).message}`);
  }
  if (text === undefined) throw invalidArgument(`the value for ${path} cannot be converted to JSON: it is a ${typeof value}`);
  return text;
}
