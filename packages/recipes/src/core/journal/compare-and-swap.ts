import { ConclaveError, isConclaveError, type RequestOptions } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { wrapWithOutcome } from '../errors.ts';
import type { KeyStore, Snapshot, Targets, Writes } from '../key-store.ts';
import { entriesFrom, journalRoot, journalWrites, type Recording, surplusOf } from './journal.ts';

/** Maximum attempts of a write that conflicts with writes of other processes. */
const attemptsMax = 20;
/** Number of written keys up to which each is guarded against its deletion. A transaction has at most 128 conditions. */
const existingMax = 32;

export interface Swap {
  /** For messages, such as `the flags`. */
  readonly subject: string;
  /** Keys to read. They include all keys that the journal records. */
  readonly targets: Targets;
  /** Keys that must not be written between the read and the write. Default: `targets`. */
  readonly guarded?: Targets | undefined;
  /** Further keys among `targets` that must not be deleted between the read and the write. Up to 64. Default: none. */
  readonly kept?: readonly string[] | undefined;
  /** Entry in the journal; undefined for a change that is not made by a person, or not in etcd. */
  readonly record?: Recording | undefined;
  /** Set to write nothing if the store refuses the entry. Default: the change is made without it. */
  readonly needsEntry?: boolean | undefined;
  /** Computes the keys to write. Called again after a conflict. */
  plan(now: Snapshot): Writes | Promise<Writes>;
  /** Called with the number of conflicts so far, and awaited before the next attempt. Default: no pause. */
  onConflict?(conflicts: number): Promise<void>;
}

/**
 * Reads keys, and writes the planned ones with their entry in the journal, unless another process has written in between. If the
 * store refuses the entry, writes without it and warns. Resolves with the revision, or with 0 if the plan writes nothing.
 * A write with an entry is sent again if it seems lost: see "The journal" in DESIGN.md.
 *
 * @throws the error of `plan`; ConclaveError `conflict`, …
 */
export async function compareAndSwap(store: KeyStore, swap: Swap, given?: RequestOptions): Promise<bigint> {
  const { subject, targets, guarded = targets, kept = [], record } = swap;
  const options = { deadlineMs: given?.deadlineMs, signal: given?.signal };
  /** Reason why the change cannot be recorded. */
  let refusal: unknown;
  /** Entry of an attempt that was copied. Later attempts use its key, so that at most one of them all is applied. */
  let copiedKey: string | undefined;
  /** Set if a copy that has met a conflict could pass its guard once the conflicting key is deleted. */
  let mayPassLater = false;
  const noteRefusal = (error: unknown, onlyDeletes = false): undefined => {
    const codes = ['permission-denied', 'request-too-large', 'too-many-operations'] as const;
    if (!codes.some((code) => isConclaveError(error, code)) && !(onlyDeletes && isConclaveError(error, 'no-space'))) throw error;
    if (swap.needsEntry === true && record !== undefined) throw notRecordable(record, error as ConclaveError);
    refusal = error;
    return undefined;
  };
  try {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const reading = refusal === undefined && record !== undefined ? surplusOf(record, options).catch(noteRefusal) : undefined;
      const [now, surplus] = await Promise.all([store.read(targets, options).catch(askForBoth), reading]);
      // The entry of the copied attempt was not found, but may have been deleted as too old. So the outcome is unknown.
      if (copiedKey !== undefined && copiedKey < (surplus?.[0] ?? '')) throw unconfirmed(subject);
      const writes = await swap.plan(now);
      if (writes.size === 0 && mayPassLater) throw unconfirmed(subject);
      if (writes.size === 0) return 0n;
      const entry =
        record && journalWrites({ ...record, entryKey: copiedKey }, now, writes, surplus?.filter((key) => key !== copiedKey) ?? []);
      const existing = [...kept, ...(writes.size > existingMax ? [] : writes.keys())].flatMap((key) => now.keys.get(key) ?? []);
      const guard = { targets: guarded, since: now.revision, existing };
      let revision: bigint | undefined;
      const deletions = record && deletionsIn(writes, record);
      if (record !== undefined && entry !== undefined && refusal === undefined) {
        // A key that is created and deleted again leaves nothing that would stop a late copy of this request, except the journal.
        // Only the first attempt compares other entries than its own, so that changes of different keys cannot starve each other.
        const isCreation = [...writes].some(([name, value]) => value !== undefined && !now.keys.has(name));
        const witnesses = isCreation && attempt === 0 ? [entriesFrom(record, now.revision)] : [];
        const [receipt] = entry.keys();
        const onCopy = (): void => {
          copiedKey = receipt;
          mayPassLater ||= isCreation && attempt > 0;
        };
        const recorded = store.write(
          new Map([...writes, ...entry]),
          { ...guard, targets: [...guarded, ...witnesses], receipt, onCopy },
          options,
        );
        revision = await recorded.catch((error: unknown) => noteRefusal(error, deletions !== undefined));
      }
      const isFull = isConclaveError(refusal, 'no-space');
      if (entry === undefined || refusal !== undefined) revision = await store.write((isFull && deletions) || writes, guard, options);
      // etcd applies the write with which it reaches its quota, so the conflict may be with this change itself.
      if (revision === undefined && isConclaveError(refusal, 'no-space') && refusal.outcome === 'unknown') throw refusal;
      // Without the entry, nothing tells whether the conflict is with a copy.
      if (revision === undefined && refusal !== undefined && copiedKey !== undefined) throw unconfirmed(subject);
      if (revision === undefined) {
        if (swap.onConflict !== undefined) await swap.onConflict(attempt + 1);
        continue;
      }
      if (record !== undefined && refusal !== undefined && entry?.size !== 0) warnOfRefusal(record, subject, refusal);
      return revision;
    }
  } catch (error) {
    throw withCaller(copiedKey === undefined ? error : wrapWithOutcome(error, 'unknown'));
  }
  if (copiedKey !== undefined) throw unconfirmed(subject);
  const message = `other processes kept changing ${subject}: nothing was written`;
  throw new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}

function unconfirmed(subject: string): ConclaveError {
  const message = `a write got no response while other processes changed ${subject}: check the present state before you repeat the change`;
  return new ConclaveError({ code: 'conflict', message, outcome: 'unknown' });
}

/** Adds the fix to the refusal of a change that must have its entry. */
function notRecordable({ scope }: Recording, cause: ConclaveError): ConclaveError {
  const { code, grpcCode } = cause;
  if (code === 'no-space') return cause;
  const message =
    code === 'permission-denied'
      ? `nothing was written: the user needs read and write permission for the changed keys, and for ${journalRoot}${scope}/, which has their undo`
      : `nothing was written, because the store has no room for the change and its undo in one transaction (${cause.message}): make it in parts`;
  return new ConclaveError({ code, message, outcome: 'not-applied', grpcCode, cause });
}

/** Returns the deletions of a change that otherwise writes only notes, which a full store accepts. Undefined for any other change. */
function deletionsIn(writes: Writes, { isEdit }: Recording): Writes | undefined {
  const all = [...writes];
  const deletions = all.filter(([, value]) => value === undefined);
  const hasPuts = all.some(([name, value]) => value !== undefined && isEdit?.(name) !== false);
  return hasPuts || deletions.length === 0 ? undefined : new Map(deletions);
}

/** Adds to a denied read that the change needs write permission too, so that the user can ask for both at once. */
function askForBoth(cause: unknown): never {
  if (!isConclaveError(cause, 'permission-denied')) throw cause;
  const message = `${cause.message}. The change also needs write permission for the keys that it changes, so grant readwrite`;
  throw new ConclaveError({ code: cause.code, message, outcome: 'not-applied', grpcCode: cause.grpcCode, cause });
}

export function warnOfRefusal({ client, scope }: Recording, subject: string, err: unknown): void {
  const cure = isConclaveError(err, 'permission-denied')
    ? `grant the user read and write permission for the prefix ${journalRoot}${scope}/`
    : isConclaveError(err, 'no-space')
      ? 'the store is full, so free space, and disarm the alarm'
      : 'the transaction had no room for it, so make smaller changes';
  client.runtime.log.warn(
    { code: 'CONCLAVE_CHANGE_NOT_RECORDED', err },
    `a change of ${subject} was made without an entry in the journal: ${cure}`,
  );
}
