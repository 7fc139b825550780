import type { BarrierInfo, BarrierList } from '@conclave/recipes/operations';
import { type Command, confirmOptions, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure, notFound } from '../failure.ts';
import { outcome } from '../output/change.ts';
import { table, type View } from '../output/layout.ts';
import { count, processName, type Text, tinted } from '../output/text.ts';

const countDown: Command<{ name: string; participant: string }> = {
  name: 'count-down',
  summary: 'Count a latch down in place of a participant',
  details: ['Those who wait may then go on, although its work was not done. This cannot be undone.'],
  examples: [['Go on without a participant', "conclave barriers count-down import-7/done eu --reason 'imported by hand'"]],
  arguments: { '<name>': 'Name of the latch', '<participant>': 'Name of the participant' },
  options: { ...reasonOption, ...confirmOptions },
  async run({ name, participant }, cli) {
    const latch = (await readOne(name, cli)).barriers.find(({ kind }) => kind === 'latch');
    if (latch === undefined) throw new Failure('not-found', `"${name}" is a barrier, and only a latch can be counted down`);
    const working = latch.participants.filter(({ state }) => state !== 'done').map((one) => one.participant);
    if (working.length > 0 && !latch.participants.some((one) => one.participant === participant))
      cli.terminal.warn(`"${participant}" has not joined this latch: check the name. Not done yet: ${working.join(', ')}`);
    const plan = [overview([latch]), `This counts "${participant}" as done. It cannot be undone.`];
    if (!(await cli.confirm('Count it down?', plan, { latch, participant }))) return;
    const changed = await (await cli.operations()).barriers.countDown(name, participant, { seenAt: latch.revision, ...cli.change });
    cli.show(changed, outcome(changed, `Counted "${participant}" as done`, `"${participant}" is done already`));
  },
};

const remove: Command<{ name: string; kind?: string }> = {
  name: 'remove',
  summary: 'Delete a latch, or a barrier whose participants have died',
  details: ['Those who wait for the latch get an error. This cannot be undone.'],
  examples: [['Clean up after a run', 'conclave barriers remove import-7/done']],
  arguments: { '<name>': 'Name of the latch or barrier' },
  options: { '--kind <kind>': 'barrier or latch, if both have this name', ...reasonOption, ...confirmOptions },
  async run({ name, kind }, cli) {
    if (kind !== undefined && kind !== 'barrier' && kind !== 'latch') throw new Failure('usage', '--kind must be barrier or latch');
    const barriers = (await readOne(name, cli)).barriers.filter((one) => kind === undefined || one.kind === kind);
    if (barriers.length === 0) throw new Failure('not-found', `there is no ${kind} "${name}"`);
    if (barriers.length > 1) throw new Failure('usage', `"${name}" is both a barrier and a latch: choose one with --kind`);
    if (
      !(await cli.confirm('Remove it?', [overview(barriers), `This deletes "${name}". Those who wait for it get an error.`], { barriers }))
    )
      return;
    const changed = await (await cli.operations()).barriers.remove(name, {
      kind: barriers[0]?.kind,
      seenAt: barriers[0]?.revision,
      ...cli.change,
    });
    cli.show(changed, outcome(changed, `Removed "${name}"`, `"${name}" is gone already`));
  },
};

export const barriers: Command<{ name?: string; prefix?: string }> = {
  name: 'barriers',
  summary: 'Show barriers and latches, and who is missing',
  examples: [
    ['What is everyone waiting for?', 'conclave barriers'],
    ['Who has not arrived?', 'conclave barriers import-7'],
  ],
  arguments: { '[name]': 'Show the participants of this barrier or latch' },
  options: { '--prefix <prefix>': 'List only names that begin with this', ...watchOption },
  changeKind: 'barrier',
  verbs: [countDown, remove],
  async run({ name, prefix }, cli) {
    if (name !== undefined && prefix !== undefined) throw new Failure('usage', 'pass a name or --prefix, not both');
    const ops = await cli.operations();
    await cli.list({
      read: () => (name === undefined ? ops.barriers.list({ prefix, ...cli.request }) : readOne(name, cli)),
      watch: () => ops.barriers.watch({ prefix: name ?? prefix }),
      select: (list) =>
        name === undefined ? list : { ...list, barriers: list.barriers.filter((one) => one.name === name), hasMore: false },
      view: (list) => {
        if (name === undefined) return [overview(list.barriers), list.hasMore && 'There are more: narrow the list with --prefix.'];
        return [overview(list.barriers), list.barriers.map(participants)];
      },
    });
  },
};

/** Returns the list with the barrier and the latch of this name, of which one exists. */
async function readOne(name: string, cli: Context): Promise<BarrierList> {
  const ops = await cli.operations();
  const list = await ops.barriers.list({ prefix: name, ...cli.request });
  const named = list.barriers.filter((one) => one.name === name);
  if (named.length > 0) return { ...list, barriers: named, hasMore: false };
  assertPermitted(list);
  throw notFound(
    'barrier or latch',
    name,
    (await ops.barriers.list(cli.request)).barriers.map((one) => one.name),
  );
}

function overview(all: readonly BarrierInfo[]): View {
  const rows = all.map((one) => [one.name, one.kind, one.needed === null ? null : `${one.arrived} of ${one.needed}`, stateOf(one)]);
  return table(['NAME', 'KIND', 'ARRIVED', 'STATE'], rows, 'There are no barriers or latches.');
}

function stateOf({ kind, needed, arrived, lost, rounds }: BarrierInfo): Text {
  if (needed === null) return 'abandoned';
  if (kind === 'latch' && rounds > 0) return tinted('good', 'open');
  const missing = `${Math.max(0, needed - arrived)} missing`;
  if (lost > 0) return tinted('bad', `${missing}, ${lost} lost`);
  return kind === 'latch' ? missing : `${missing}, after ${count(rounds, 'round')}`;
}

function participants(one: BarrierInfo): View {
  const rows = one.participants.map(({ participant, state, process }) => [
    participant,
    state === 'lost' ? tinted('bad', state) : state,
    processName(process),
  ]);
  return ['', table(['PARTICIPANT', 'STATE', 'PROCESS'], rows, 'Nobody has joined.')];
}
