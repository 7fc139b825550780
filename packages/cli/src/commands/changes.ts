import type { Change, ChangeKind, ChangeList, HistoryOptions } from '@conclave/recipes/operations';
import { type Command, confirmOptions, type Parameters, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure, failureOf } from '../failure.ts';
import { changeDetails, changeTable, isTrialEnd, undoLines } from '../output/change.ts';
import { line } from '../output/layout.ts';
import { age, shellWord } from '../output/text.ts';
import { parseLimit, parseRevision, parseTime } from '../values.ts';
import { warnIfTurnedOn } from './turned-on.ts';

/** Options of every list of changes. Their values are the `HistoryOptions` of the operations. */
export const historyOptions: Parameters = {
  '--since <time>': { help: 'Earliest time, such as 10m or 2030-01-31T03:00:00Z', parse: parseTime },
  '--before <revision>': { help: 'Continue a list before this revision', parse: parseRevision },
  '--limit <count>': { help: 'Maximum number of changes, up to 10000', parse: parseLimit, default: '100' },
  ...watchOption,
};

export function historyOf({ since, before, limit }: HistoryOptions): HistoryOptions {
  return { since, before, limit };
}

const revisionArgument: Parameters = { '<revision>': { help: 'Revision of the change, from the list', parse: parseRevision } };

const undo: Command<{ revision: string }> = {
  name: 'undo',
  summary: 'Restore the values from before a change',
  details: [
    'An undo is a new change. It writes nothing if a value was changed again. Some changes, such as a forced release, cannot be undone.',
  ],
  examples: [['Undo a change of the list', "conclave changes undo 1042 --reason 'broke the checkout'"]],
  arguments: revisionArgument,
  options: { ...reasonOption, ...confirmOptions },
  async run({ revision }, cli) {
    await undoChange(await readChange(revision, cli), cli);
  },
};

const redact: Command<{ revision: string }> = {
  name: 'redact',
  summary: 'Remove the values of a change from the journal, if a secret got in',
  details: ['The history of the store has the values until it is compacted. After that, the change cannot be undone.'],
  examples: [['Hide a password that was not known as one', 'conclave changes redact 1042']],
  arguments: revisionArgument,
  options: confirmOptions,
  async run({ revision }, cli) {
    const { action, subject, edits } = await readChange(revision, cli);
    const names = edits.map(({ name }) => name);
    const plan = `This removes the values of ${names.join(', ')} from the record of change ${revision} (${action} in ${subject}).`;
    if (!(await cli.confirm('Remove them?', plan, { revision, names }))) return;
    await (await cli.operations()).changes.redact(revision, cli.request);
    cli.show({ revision }, `The journal no longer has the values of change ${revision}.`);
  },
};

/** @param recipes - commands whose `changeKind` the option `--kind` offers */
export const changes = (
  recipes: readonly Command[],
): Command<HistoryOptions & { revision?: string; kind?: ChangeKind; subject?: string }> => ({
  name: 'changes',
  summary: 'Show who has changed settings, flags, instances, jobs and locks, and undo it',
  details: ['Changes made with other clients, or with "conclave put", have no time and no author. They are listed until a compaction.'],
  examples: [
    ['What changed in the last ten minutes?', 'conclave changes --since 10m'],
    ['Show the old and new values of one change', 'conclave changes 1042'],
    ['Undo it', 'conclave changes undo 1042'],
  ],
  arguments: { '[revision]': { help: 'Show this change in full', parse: parseRevision } },
  options: {
    '--kind <kind>': {
      help: 'List only one kind',
      choices: recipes.flatMap(({ changeKind }) => changeKind ?? []),
    },
    '--subject <subject>': 'List only one subject, as the list names it',
    ...historyOptions,
  },
  verbs: [undo, redact],
  async run(input, cli) {
    if (input.revision !== undefined) return cli.show(await readChange(input.revision, cli), changeDetails);
    const ops = await cli.operations();
    const filter = { ...historyOf(input), kind: input.kind, subject: input.subject };
    await cli.list({
      read: () => ops.changes.list({ ...filter, ...cli.request }),
      watch: () => ops.changes.watch(filter),
      view: changeTable,
    });
  },
});

export async function readChange(revision: string, cli: Context): Promise<Change> {
  const list = await (await cli.operations()).changes.list({ before: BigInt(revision) + 1n, limit: 1, ...cli.request });
  if (list.changes[0]?.revision === revision) return list.changes[0];
  assertPermitted(list);
  const hint = '"conclave changes" lists them. A change by another client, such as etcdctl, is known only until it is compacted.';
  throw new Failure('not-found', `there is no change at revision ${revision}`, hint);
}

/** Returns the newest change of a list, or undefined if it is certain that there is none. */
export function latestOf(list: ChangeList): Change | undefined {
  if (list.changes.length === 0) assertPermitted(list);
  return list.changes[0];
}

/** Shows what an undo restores, asks, and makes it. */
export async function undoChange(change: Change, cli: Context): Promise<void> {
  const { revision, action, subject, at } = change;
  // Skipping the entry of a failed trial would undo the unrelated change before it.
  if (isTrialEnd(change))
    throw new Failure(
      'usage',
      `revision ${revision} is the end of a trial that has changed nothing, so there is nothing to undo`,
      `To undo an earlier change, name its revision from "conclave config history ${shellWord(subject)}".`,
    );
  await (await cli.operations()).changes.checkUndo(revision, cli.request);
  const effects = change.kind === 'flag' ? await warnIfTurnedOn(change.subject, { undo: change.edits }, cli) : [];
  const earlier = await importBefore(change, cli);
  const remainder =
    earlier &&
    cli.withConnection(
      `Only this import is undone, which after a pipeline is the prune. The import before it stays. To undo that too: conclave changes undo ${earlier.revision}`,
    );
  const plan = ({ change: shown }: { change: Change }) => [
    line(
      `This undoes change ${revision}: ${action} in ${subject}`,
      shown.by === null ? '' : ` by ${shown.by}`,
      at === null ? '' : [', ', age(at)],
      '.',
    ),
    undoLines(shown),
    effects,
    remainder,
  ];
  if (!(await cli.confirm('Undo it?', plan, { change }))) return;
  const changed = await (await cli.operations()).changes.undo(revision, cli.change);
  cli.show(changed, [`Undid change ${revision} of ${subject} (revision ${changed.revision}).`, effects, remainder]);
}

/** Returns the change before an import if it is an import with the same author and reason, as in one run of a pipeline. */
async function importBefore(change: Change, cli: Context): Promise<Change | undefined> {
  const { kind, subject, revision, by, reason } = change;
  const isImport = ({ action, undoes }: Change): boolean => action === 'import' && undoes === null;
  // Only a common reason shows that two imports belong to one run of a pipeline.
  if (!isImport(change) || !reason) return undefined;
  const { changes } = await (await cli.operations()).changes.list({ kind, subject, before: revision, limit: 1, ...cli.request });
  return changes.find((one) => isImport(one) && one.by === by && one.reason === reason);
}

/** Awaits an import whose preview has found no difference. It only adopts manual changes, so its failure is only a warning. */
export async function adoptEqualValues(importing: Promise<unknown>, cli: Context): Promise<void> {
  try {
    await importing;
  } catch (error) {
    if (cli.signal.aborted) throw error;
    const cause = await cli.forPeople(failureOf(error).message);
    cli.terminal.warn(`changes by hand that the file agrees with were not adopted, so import it again (${cause})`);
  }
}
