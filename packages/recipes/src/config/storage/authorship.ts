import { timeIn } from '../../core/identity.ts';
import type { Recording } from '../../core/journal/journal.ts';
import type { Writes } from '../../core/key-store.ts';
import type { ConfigOrigin } from '../values/setting.ts';
import { authorKeyOf, authorOf, locate, noteKeyOf, type Stored } from './layout.ts';

/** Number of changed settings up to which each gets a note. The journal has the time and the reason of larger changes. */
const notesMax = 100;

/** Describes a change once, for the journal and for the keys beside each setting. */
export type ChangeDescription = Pick<Recording, 'action' | 'undoes' | 'by' | 'reason'>;

interface NoteContext {
  readonly at: Date;
  /** Paths that are known to be secret in the layer. */
  readonly secretPaths: readonly string[];
}

/**
 * Returns the writes together with the author key and the note of each setting. A service follows these keys with its settings, so
 * it needs no permission for the journal. Those of a deleted setting remain, and describe the deletion.
 */
export function withAuthorship(writes: Writes, change: ChangeDescription, { at, secretPaths }: NoteContext): Writes {
  const reason = reasonOf(change);
  const all = new Map(writes);
  for (const key of writes.keys()) {
    all.set(authorKeyOf(key), change.by ?? '');
    // The note tells the operations about the secrets of a service that does not report.
    const own = `${locate(key)?.rest}.`;
    const secret = secretPaths.filter((path) => own.startsWith(`${path}.`) || path.startsWith(own));
    if (secret.length > 0) all.set(noteKeyOf(key), JSON.stringify({ at, reason, secret }));
    else if (writes.size <= notesMax) all.set(noteKeyOf(key), JSON.stringify({ at, reason }));
  }
  return all;
}

/** Returns the author, time and reason of a change. Reads only the keys that were written in the same transaction. */
export function authorshipOf(
  stored: Stored,
  { key = '', revision }: Pick<ConfigOrigin, 'key' | 'revision'>,
): Pick<ConfigOrigin, 'by' | 'at' | 'reason'> {
  const by = authorOf(stored, { key, revision });
  const note = stored.get(noteKeyOf(key));
  if (note === undefined || note.revision !== revision) return { by };
  try {
    const { at, reason } = JSON.parse(note.value);
    return { by, at: timeIn(at) ?? undefined, reason: typeof reason === 'string' ? reason : undefined };
  } catch {
    // A damaged note does not affect its setting.
    return { by };
  }
}

function reasonOf({ undoes, reason }: ChangeDescription): string | undefined {
  if (undoes === undefined) return reason;
  return reason ? `undo of change ${undoes}: ${reason}` : `undo of change ${undoes}`;
}
