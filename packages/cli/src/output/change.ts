import type { Change, Changed, ChangeList } from '@conclave/recipes/operations';
import { details, line, table, type View } from './layout.ts';
import { age, brief, moment, processName, type Text, tinted } from './text.ts';

/** Number of edits that the line of a change describes. */
const editsMax = 5;

/** Returns the answer to a change. The operations give the revision 0 if there was nothing to write. */
export function outcome({ revision }: Changed, done: string, unchanged: string): View {
  return revision === '0' ? `${unchanged}, so nothing was changed.` : `${done} (revision ${revision}).`;
}

/** Returns whether an entry records a trial that has ended without a change. */
export function isTrialEnd({ kind, action }: Change): boolean {
  return kind === 'setting' && action.startsWith('trial-');
}

export function changeTable({ changes, hasMore }: ChangeList): View {
  const rows = changes.map((change) => [
    change.revision,
    age(change.at),
    change.isRecorded ? authorOf(change) : tinted('dim', 'not recorded'),
    change.undoes === null ? change.action : `undo ${change.undoes}`,
    `${change.kind} ${change.subject}`,
    summaryOf(change),
    // The reason of a trial ends with the process and its failure.
    change.reason && brief(change.reason, isTrialEnd(change) ? 400 : undefined),
  ]);
  return [
    table(['REVISION', 'WHEN', 'BY', 'ACTION', 'SUBJECT', 'CHANGE', 'REASON'], rows, 'No changes.'),
    hasMore && tinted('dim', `Older changes follow with --before ${changes.at(-1)?.revision}.`),
  ];
}

/** Returns the author, and the user as which they had logged in if that differs. */
function authorOf({ by, user }: Change): string | null {
  if (user === undefined || user === by) return by;
  return by === null ? `user ${user}` : `${by} (user ${user})`;
}

/** Describes a change within a sentence, such as `change 57 by ada, 3 s ago: limit: 10 → 20`. */
export function changeLine(change: Change): Text {
  const { revision, undoes, by, at } = change;
  const undo = undoes === null ? '' : ` (undo of ${undoes})`;
  return [`change ${revision}${undo}`, by ? ` by ${by}` : '', at === null ? '' : [', ', age(at)], ': ', summaryOf(change)];
}

export function changeDetails(change: Change): View {
  const shown = (text: string | null): Text => text ?? tinted('dim', '(none)');
  return [
    details([
      ['Revision', change.revision],
      ['Action', change.undoes === null ? change.action : `undo of ${change.undoes}`],
      ['Subject', `${change.kind} ${change.subject}`],
      ['When', moment(change.at)],
      ['By', change.isRecorded ? authorOf(change) : 'another client, which records nothing'],
      ['Reason', change.reason],
      ['Process', processName(change.process)],
    ]),
    change.edits.map(({ name, old, value, hidden, isDeleted }) => [
      '',
      tinted('strong', name),
      hidden === null
        ? details([!isTrialEnd(change) && ['  Before', shown(old)], [isTrialEnd(change) ? '  Tried' : '  After', shown(value)]])
        : `  ${isDeleted ? 'It was deleted. ' : ''}The values are hidden (${hidden}).`,
    ]),
  ];
}

/** Returns one indented line for each key that an undo restores. */
export function undoLines({ edits }: Change): View {
  return edits.map(({ name, undoSummary }) => undoSummary !== undefined && line(`  ${name}: ${undoSummary}`));
}

function summaryOf({ edits }: Change): Text {
  if (edits[0]?.summary === undefined) return null;
  const named = edits.slice(0, editsMax).map(({ name, summary }) => (summary === undefined ? name : `${name}: ${summary}`));
  return named.join('; ') + (edits.length > editsMax ? `, and ${edits.length - editsMax} more` : '');
}
