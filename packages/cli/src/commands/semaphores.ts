import type { Contender, SemaphoreCaller, SemaphoreInfo, SemaphoreList } from '@conclave/recipes/operations';
import { type Command, confirmOptions, dryRunOption, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { outcome } from '../output/change.ts';
import { line, table, type View } from '../output/layout.ts';
import { asConfirmed, effectOf } from '../output/removal.ts';
import { age, processName, type Text, tinted } from '../output/text.ts';
import { parseRevision } from '../values.ts';

const named = { arguments: { '<name>': 'Name of the semaphore' }, complete: completeName };

const set: Command<{ name: string; limit: number }> = {
  name: 'set',
  summary: 'Replace the limit of all callers, until it is reset',
  details: ['A higher limit admits waiters at once. A lower one takes no permit back, and 0 gives no new ones.'],
  examples: [['Let only two exports run at a time', "conclave semaphores set exports 2 --reason 'the database is slow'"]],
  ...named,
  arguments: {
    ...named.arguments,
    '<limit>': { help: 'Maximum number of holders, from 0 to 1000', parse: parseHolders },
  },
  options: { ...reasonOption, ...dryRunOption },
  async run({ name, limit }, cli) {
    const ops = await cli.operations();
    const { semaphores, problems } = await ops.semaphores.list({ name, ...cli.request });
    if (semaphores.length === 0 && problems.length === 0)
      cli.terminal.warn(`no process uses the semaphore "${name}" at the moment: check the name`);
    if (cli.isDryRun([`This sets the limit of "${name}" to ${limit}.`, presentLimits(semaphores[0])], { name, limit })) return;
    const changed = await ops.semaphores.setLimit(name, limit, cli.change);
    cli.show(changed, outcome(changed, `Set the limit of "${name}" to ${limit}`, `"${name}" has this limit already`));
  },
};

const reset: Command<{ name: string }> = {
  name: 'reset',
  summary: 'Let the limit in the code of the callers apply again',
  examples: [['Go back to the limit in the code', 'conclave semaphores reset exports']],
  ...named,
  options: { ...reasonOption, ...dryRunOption },
  async run({ name }, cli) {
    if (cli.options.dryRun === true) {
      const { semaphores } = await (await cli.operations()).semaphores.list({ name, ...cli.request });
      return void cli.isDryRun([`This resets the limit of "${name}".`, presentLimits(semaphores[0])], { name });
    }
    const changed = await (await cli.operations()).semaphores.resetLimit(name, cli.change);
    cli.show(changed, outcome(changed, `Reset the limit of "${name}"`, `No limit is set for "${name}"`));
  },
};

const release: Command<{ name: string; token: string }> = {
  name: 'release',
  summary: 'Take a permit from its holder, so that the next waiter gets it',
  details: ['The holder is told that it has lost the permit, but its work may go on. This cannot be undone.'],
  examples: [['Free a permit whose holder hangs', 'conclave semaphores release exports 812']],
  ...named,
  arguments: { ...named.arguments, '<token>': { help: 'Token of the holder, as the list shows it', parse: parseRevision } },
  options: { ...reasonOption, ...confirmOptions },
  async run({ name, token }, cli) {
    const holder = (await readOne(name, cli)).semaphores[0]?.holders.find((one) => one.token === token);
    if (holder === undefined) throw new Failure('conflict', `no holder of "${name}" has the token ${token}, so nothing was changed`);
    const ops = await cli.operations();
    const who = ({ process }: Pick<Contender, 'process'>): Text => processName(process);
    const preview = await ops.semaphores.release(name, { token, preview: true, ...cli.request });
    const plan = [line(`This takes a permit of "${name}" from `, who(holder), ', whose work may go on.'), effectOf(preview, 'holder', who)];
    if (!(await cli.confirm('Release it?', plan, { holder, preview }))) return;
    const changed = await ops.semaphores.release(name, { token, ...asConfirmed(preview, cli), ...cli.change });
    cli.show(changed, [line(`Released a permit of "${name}" from `, who(holder), '.'), effectOf(changed, 'holder', who)]);
  },
};

export const semaphores: Command<{ name?: string }> = {
  name: 'semaphores',
  summary: 'Show the limit, the holders and the waiters of each semaphore',
  examples: [
    ['Which semaphores are full?', 'conclave semaphores'],
    ['Who holds the permits of this one?', 'conclave semaphores exports'],
  ],
  arguments: { '[name]': 'Show the holders and waiters of this semaphore' },
  options: { ...watchOption },
  changeKind: 'semaphore',
  verbs: [set, reset, release],
  complete: completeName,
  async run({ name }, cli) {
    const ops = await cli.operations();
    await cli.list({
      read: () => (name === undefined ? ops.semaphores.list(cli.request) : readOne(name, cli)),
      watch: () => ops.semaphores.watch({ name }),
      view: (list) => (name === undefined ? overview(list.semaphores) : callers(name, list.semaphores[0])),
    });
  },
};

function parseHolders(text: string): number {
  if (!/^\d{1,9}$/.test(text)) throw new Error(`"${text}" is not a whole number from 0 to 1000`);
  return Number(text);
}

async function readOne(name: string, cli: Context): Promise<SemaphoreList> {
  const list = await (await cli.operations()).semaphores.list({ name, ...cli.request });
  if (list.semaphores.length > 0) return list;
  if (list.problems[0] !== undefined) throw new Failure('denied', list.problems[0].message);
  throw notFound('semaphore', name, await completeName([], cli), 'A semaphore exists only while it is in use or has a set limit.');
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).semaphores.list(cli.request)).semaphores.map(({ name }) => name);
}

function limitOf({ limit, setLimit, askedLimits }: SemaphoreInfo): Text {
  if (setLimit !== null)
    return tinted('warn', `${setLimit} (set${askedLimits.length > 0 ? `; the code says ${askedLimits.join(', ')}` : ''})`);
  return askedLimits.length > 1 ? tinted('warn', `${limit} (callers disagree: ${askedLimits.join(', ')})`) : limit;
}

function overview(all: readonly SemaphoreInfo[]): View {
  const rows = all.map((one) => [one.name, limitOf(one), one.holders.length, one.waiters.length, age(one.waiters[0]?.askedAt)]);
  return table(['SEMAPHORE', 'LIMIT', 'HELD', 'WAITING', 'FIRST WAITER ASKED'], rows, 'No semaphore is in use.');
}

function callers(name: string, one: SemaphoreInfo | undefined): View {
  if (one === undefined) return `The semaphore "${name}" is not in use.`;
  const row = (place: Text, { process, askedAt, token, limit }: SemaphoreCaller): Text[] => [
    place,
    processName(process),
    age(askedAt),
    limit,
    token,
  ];
  const rows = [
    ...one.holders.map((holder) => row(tinted('good', 'holder'), holder)),
    ...one.waiters.map((waiter, at) => row(`waiter ${at + 1}`, waiter)),
  ];
  return [
    line('Limit: ', limitOf(one)),
    '',
    table(['PLACE', 'PROCESS', 'ASKED', 'ITS LIMIT', 'TOKEN'], rows, 'Nobody holds a permit or waits for one.'),
  ];
}

function presentLimits(semaphore: SemaphoreInfo | undefined): View {
  if (semaphore === undefined) return undefined;
  const { setLimit, askedLimits } = semaphore;
  return [setLimit !== null && `It is set to ${setLimit} now.`, askedLimits.length > 0 && `Its callers ask for ${askedLimits.join(', ')}.`];
}
