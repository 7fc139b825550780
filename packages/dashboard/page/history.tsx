import type { Change, ChangeEdit, ChangeList } from '@conclave/recipes/operations';
import { useState } from 'preact/hooks';
import { call, type View } from './connection.ts';
import { Action, Dialog } from './dialog.tsx';
import { Diff } from './diff.tsx';
import { count, cut, processName, sentence } from './format.ts';
import { Badge, Detail, Muted, Time } from './parts.tsx';
import { linkTo } from './place.ts';
import { type ChangeView, useChangeViews } from './screen.ts';
import { Table } from './table.tsx';
import { outcomeOf } from './trial.tsx';
import { useTurnedOn } from './turned-on.tsx';

const editsMax = 10;

/** List of changes by people, each with its difference and a way to undo it. */
export function History({ list: { changes, isPartial } }: { list: View<'changes'> }) {
  return (
    <>
      {(changes.length > 0 || !isPartial) && <Rows changes={changes} />}
      {isPartial && <footer class="muted later">Looking for changes by other clients…</footer>}
    </>
  );
}

function Rows({ changes }: Pick<ChangeList, 'changes'>) {
  const undone = new Set(changes.map(({ undoes }) => undoes));
  return (
    <Table
      label="Changes"
      rows={changes}
      idOf={({ revision, subject }) => `${revision} ${subject}`}
      empty="No changes."
      columns={[
        {
          title: 'Change',
          kind: 'name',
          cell: (change) => (
            <>
              <Verb change={change} /> <Subject change={change} /> {undone.has(change.revision) && <Badge>undone</Badge>}
              <Detail>{change.subject === namesOf(change) ? change.kind : `${change.kind} in ${change.subject}`}</Detail>
            </>
          ),
        },
        {
          title: 'Difference',
          kind: 'wide',
          cell: (change) => (outcomeOf(change) ? <Attempt change={change} /> : <Summary change={change} />),
        },
        {
          title: 'Who',
          cell: (change) => {
            const { isRecorded, by, user, reason, process } = change;
            return isRecorded ? (
              <span title={processName(process)}>
                {by ?? process?.application ?? 'unknown'}
                {user !== undefined && user !== by && <Detail>logged in as {user}</Detail>}
                {reason && !outcomeOf(change) && <Detail>{reason}</Detail>}
              </span>
            ) : (
              <Muted>another client</Muted>
            );
          },
        },
        { title: 'When', cell: ({ at, revision }) => (at === null ? <Muted>revision {revision}</Muted> : <Time at={at} />) },
        {
          title: 'Actions',
          kind: 'actions',
          cell: (change) =>
            change.canUndo && (
              <Action label="Undo" about={`${change.action} of ${namesOf(change)}`} dialog={() => <Undo change={change} />} />
            ),
        },
      ]}
    />
  );
}

function Verb({ change }: { change: Change }) {
  const outcome = outcomeOf(change);
  return (
    <Badge tone={change.action === 'kill' || outcome === 'failed' ? 'critical' : 'plain'}>
      {outcome ? `trial ${outcome}` : change.action}
    </Badge>
  );
}

/** Shows the values of a trial that has changed nothing, and why it has ended. */
function Attempt({ change: { edits, reason } }: { change: Change }) {
  return (
    <>
      {edits.slice(0, editsMax).map((edit) => (
        <div key={edit.key}>
          <Muted>tried</Muted> {edits.length > 1 && `${edit.name} `}
          {edit.hidden !== null ? (
            <Muted>a value ({hiddenText(edit)})</Muted>
          ) : edit.value === null ? (
            <Muted>to remove it</Muted>
          ) : (
            <code>{cut(edit.value, 120)}</code>
          )}
        </div>
      ))}
      {edits.length > editsMax && <Muted>and {count(edits.length - editsMax, 'more setting')}</Muted>}
      {reason && <Detail>{sentence(reason)}</Detail>}
    </>
  );
}

function Subject({ change }: { change: Change }) {
  return <a href={useViewOf(change)?.link(change) ?? linkTo('changes')}>{namesOf(change)}</a>;
}

function Summary({ change }: { change: Change }) {
  const [isOpen, setOpen] = useState(false);
  const view = useViewOf(change);
  const { edits } = change;
  const [first] = edits;
  if (first === undefined || !showsValues(change, view)) return null;
  const isShort = ({ old, value }: ChangeEdit): boolean => [old, value].every((text) => (text?.length ?? 0) <= 40);
  if (edits.length === 1 && first.hidden !== null) return <Muted>{hiddenText(first)}</Muted>;
  if (change.kind === 'lock') return <>{first.summary}</>;
  // The note of a change of many items is no value that a person has set, and only its count matters.
  if (change.kind === 'queue' && first.key.endsWith('/note') && first.value !== null) return <>{first.summary}</>;
  if (edits.length === 1 && isShort(first))
    return (
      <>
        {first.old === null ? <Muted>not set</Muted> : <code>{first.old}</code>} <Muted>→</Muted>{' '}
        {first.value === null ? <Muted>not set</Muted> : <code>{first.value}</code>}
      </>
    );
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{edits.length === 1 && view?.showsSummary ? first.summary : 'Show the difference'}</summary>
      {isOpen && <Edits edits={edits} showsSummary={edits.length > 1 && view?.showsSummary} />}
    </details>
  );
}

function Edits({ edits, showsSummary }: { edits: readonly ChangeEdit[]; showsSummary: boolean | undefined }) {
  const rest = edits.slice(editsMax).map(({ name }) => name);
  return (
    <div class="edits">
      {edits.slice(0, editsMax).map((edit) => (
        <div key={edit.key}>
          {edits.length > 1 && <code>{edit.name}</code>} {showsSummary && edit.hidden === null && <Detail>{edit.summary}</Detail>}
          {edit.hidden === null ? <Diff old={edit.old} value={edit.value} /> : <Muted>{hiddenText(edit)}</Muted>}
        </div>
      ))}
      {rest.length > 0 && (
        <Muted>
          and {count(rest.length, 'more key')}: {cut(rest.join(', '), 2_000)}
        </Muted>
      )}
    </div>
  );
}

function Undo({ change }: { change: Change }) {
  const { revision, edits, by } = change;
  const view = useViewOf(change);
  const removesValues = showsValues(change, view) && edits.every(({ old, hidden }) => old === null && hidden === null);
  const { isPending, notices } = useTurnedOn(change.subject, change.kind === 'flag' ? { undo: edits } : undefined);
  return (
    <Dialog
      title={`Undo this change of ${namesOf(change)}?`}
      verb="Undo"
      done="The change was undone."
      isBlocked={isPending}
      run={(reason) => call('changes.undo', { revision, reason })}
    >
      <p>
        This restores the state from before this change{by && ` by ${by}`}, as a new change.
        {removesValues && <strong> It was not set then, so this removes it.</strong>}
      </p>
      {notices}
      <Edits
        edits={edits.map((edit) => ({ ...edit, old: edit.value, value: edit.old, summary: edit.undoSummary ?? '' }))}
        showsSummary={view?.showsSummary}
      />
    </Dialog>
  );
}

function hiddenText({ hidden }: ChangeEdit): string {
  return hidden === 'secret' ? 'secret, not shown' : 'too large to show';
}

function namesOf({ edits, subject }: Change): string {
  // A release also records the names that the holder keeps, as empty on both sides.
  const names = [...new Set(edits.filter(({ old, value }) => old !== '' || value !== '').map(({ name }) => name))];
  return cut(names.slice(0, 2).join(', '), 200) + (names.length > 2 ? ` and ${names.length - 2} more` : '') || subject;
}

function useViewOf({ kind }: Change): ChangeView | undefined {
  return useChangeViews().find((view) => view.kind === kind);
}

function showsValues(change: Change, view: ChangeView | undefined): boolean {
  return change.edits[0]?.summary !== undefined && view?.showsValues?.(change) !== false;
}
