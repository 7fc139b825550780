import type { CounterChangeOptions, CounterInfo } from '@conclave/recipes/operations';
import { type Command, confirmOptions, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure, notFound } from '../failure.ts';
import { outcome } from '../output/change.ts';
import { table } from '../output/layout.ts';
import { parseCount } from '../values.ts';

const changeOptions = { ...reasonOption, ...confirmOptions };

const set: Command<{ name: string; value: number }> = {
  name: 'set',
  summary: 'Give a counter a value',
  details: ['Put -- before a negative value. This cannot be undone, but "conclave changes" shows the old value.'],
  examples: [['Start again', "conclave counters set tickets/sold 0 --reason 'new season'"]],
  arguments: { '<name>': 'Name of the counter', '<value>': { help: 'Whole number', parse: parseWhole } },
  options: changeOptions,
  async run({ name, value }, cli) {
    const old = await find('counters', name, cli);
    if (old === undefined && (await find('ids', name, cli)) !== undefined)
      throw new Failure('conflict', `"${name}" is a source of ids, not a counter`, '"conclave counters raise" changes those.');
    const plan =
      old === undefined
        ? `This creates the counter "${name}" with ${value}.`
        : `This changes the counter "${name}" from ${old.value} to ${value}.`;
    if (!(await cli.confirm('Set it?', plan, { name, old: old?.value ?? null, value }))) return;
    const changed = await (await cli.operations()).counters.set(name, value, changeOf(old, cli));
    cli.show(changed, outcome(changed, `Set "${name}" to ${value}`, `"${name}" is ${value} already`));
  },
};

const remove: Command<{ name: string }> = {
  name: 'remove',
  summary: 'Delete a counter, which then starts at 0 again',
  examples: [['Delete a counter that is no longer used', 'conclave counters remove tickets/sold']],
  arguments: { '<name>': 'Name of the counter' },
  options: changeOptions,
  async run({ name }, cli) {
    const ops = await cli.operations();
    const counter = await find('counters', name, cli);
    if (counter === undefined) {
      const all = await ops.counters.list(cli.request);
      assertPermitted(all);
      const known = all.counters.map((one) => one.name);
      throw notFound('counter', name, known, 'Ids cannot be removed, because they would repeat.');
    }
    if (!(await cli.confirm('Remove it?', `This deletes the counter "${name}", which is ${counter.value}.`, { counter }))) return;
    const changed = await ops.counters.remove(name, changeOf(counter, cli));
    cli.show(changed, outcome(changed, `Removed "${name}"`, `"${name}" is gone already`));
  },
};

const raise: Command<{ name: string; above: number }> = {
  name: 'raise',
  summary: 'Make all later batches of ids lie above a number',
  details: ['Running processes first use up the ids that they have reserved. Ids can never be lowered again.'],
  examples: [['Skip the ids that were used before a restore', 'conclave counters raise orders 5000000']],
  arguments: { '<name>': 'Name of the ids', '<above>': { help: 'Highest id to skip', parse: parseCount } },
  options: changeOptions,
  async run({ name, above }, cli) {
    const old = await find('ids', name, cli);
    const plan = [
      old === undefined ? `No id of "${name}" is reserved yet.` : `The ids "${name}" are reserved up to ${old.value}.`,
      `Later batches will lie above ${above}. This cannot be undone.`,
    ];
    if (!(await cli.confirm('Raise them?', plan, { name, old: old?.value ?? null, above }))) return;
    const changed = await (await cli.operations()).counters.raise(name, above, cli.change);
    cli.show(changed, outcome(changed, `Raised "${name}" to ${above}`, `"${name}" is at ${above} already`));
  },
};

export const counters: Command<{ prefix?: string }> = {
  name: 'counters',
  summary: 'Show counters, and how far ids are reserved',
  examples: [
    ['List all', 'conclave counters'],
    ['Follow some', 'conclave counters --prefix tickets/ --watch'],
  ],
  options: { '--prefix <prefix>': 'List only names that begin with this', ...watchOption },
  changeKind: 'counter',
  verbs: [set, remove, raise],
  async run({ prefix }, cli) {
    const ops = await cli.operations();
    const rows = (kind: string, all: readonly CounterInfo[]) => all.map(({ name, value }) => [name, kind, value]);
    await cli.list({
      read: () => ops.counters.list({ prefix, ...cli.request }),
      watch: () => ops.counters.watch({ prefix }),
      view: (list) => [
        table(['NAME', 'KIND', 'VALUE'], [...rows('counter', list.counters), ...rows('ids', list.ids)], 'There are no counters or ids.'),
        list.hasMore && 'There are more: narrow the list with --prefix.',
      ],
    });
  },
};

/** Ties a change to the value in its question. With `--yes` there is none, so a busy counter can be changed too. */
function changeOf(shown: CounterInfo | undefined, cli: Context): CounterChangeOptions {
  return { ifValue: cli.options.yes === true ? undefined : (shown?.value ?? 0), ...cli.change };
}

async function find(kind: 'counters' | 'ids', name: string, cli: Context): Promise<CounterInfo | undefined> {
  const list = await (await cli.operations()).counters.list({ prefix: name, ...cli.request });
  return list[kind].find((one) => one.name === name);
}

function parseWhole(text: string): number {
  if (!/^-?\d+$/.test(text) || !Number.isSafeInteger(Number(text))) throw new Error(`"${text}" is not a whole number of at most 53 bits`);
  return Number(text);
}
