import type { QueueItemInfo, QueueItemPage, QueueItemState, WorkQueueDetails, WorkQueueInfo } from '@conclave/recipes/operations';
import { type Command, confirmOptions, dryRunOption, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { outcome } from '../output/change.ts';
import { line, table, type View } from '../output/layout.ts';
import { age, brief, count, processName, type Text, tinted } from '../output/text.ts';
import { parseCount } from '../values.ts';

interface Letters {
  readonly name: string;
  readonly id?: string[];
}

interface Item {
  readonly name: string;
  readonly id: string;
}

const nameArgument = { '<name>': 'Name of the queue' };
const itemArguments = { ...nameArgument, '<id>': 'Id of the item' };
const idOption = { '--id <id>': { help: 'Take only the dead letter with this id', isRepeatable: true } };

const items: Command<{ name: string; state: QueueItemState; limit: number; after?: string }> = {
  name: 'items',
  summary: 'List the waiting items of a queue, or those in another state',
  examples: [
    ['What comes next?', 'conclave queues items mails'],
    ['Who works on what, and for how long?', 'conclave queues items mails --state running'],
  ],
  arguments: nameArgument,
  options: {
    '--state <state>': { help: 'State of the items', choices: ['waiting', 'delayed', 'running', 'dead'], default: 'waiting' },
    '--limit <count>': { help: 'Number of items, up to 100', parse: parseCount, default: '25' },
    '--after <position>': 'Continue a list at the position that it ends with',
    ...watchOption,
  },
  complete: completeName,
  async run({ name, state, limit, after }, cli) {
    const ops = await cli.operations();
    const filter = { state, limit, after, reveal: cli.options.reveal };
    const read = async (): Promise<QueueItemPage> => {
      const page = await ops.queues.items(name, { ...filter, ...cli.request });
      // Tells a misspelt name from an empty list.
      if (page.items.length === 0) await readQueue(name, cli);
      return page;
    };
    await cli.list({ read, watch: () => ops.queues.watchItems(name, filter), view: itemsOf });
  },
};

const pause: Command<{ name: string }> = {
  name: 'pause',
  summary: 'Keep the consumers of a queue from taking items',
  details: ['Running items finish, and producers can still add items.'],
  examples: [['Hold the mails back', "conclave queues pause mails --reason 'the mail server is moving'"]],
  arguments: nameArgument,
  options: { ...reasonOption, ...dryRunOption },
  complete: completeName,
  async run({ name }, cli) {
    const { queue } = await readQueue(name, cli);
    if (cli.isDryRun(`This pauses the queue "${name}".`, { queue })) return;
    const changed = await (await cli.operations()).queues.pause(name, cli.change);
    cli.show(changed, outcome(changed, `Paused "${name}"`, `"${name}" is paused already`));
  },
};

const resume: Command<{ name: string }> = {
  name: 'resume',
  summary: 'End the pause of a queue',
  examples: [['Send the mails again', 'conclave queues resume mails']],
  arguments: nameArgument,
  options: { ...reasonOption, ...dryRunOption },
  complete: completeName,
  async run({ name }, cli) {
    const { queue } = await readQueue(name, cli);
    if (cli.isDryRun(`This resumes the queue "${name}".`, { queue })) return;
    const changed = await (await cli.operations()).queues.resume(name, cli.change);
    cli.show(changed, outcome(changed, `Resumed "${name}"`, `"${name}" is not paused`));
  },
};

const run: Command<Item> = {
  name: 'run',
  summary: 'Move a waiting or delayed item to the front of its queue',
  details: ['Only items that already wait with the priority 9 stay ahead of it. It still needs a free consumer.'],
  examples: [['Send a reminder now', 'conclave queues run mails reminder-42']],
  arguments: itemArguments,
  options: { ...reasonOption, ...dryRunOption },
  complete: completeName,
  async run({ name, id }, cli) {
    const { queue } = await readQueue(name, cli);
    if (cli.isDryRun(`This moves "${id}" to the front of the queue "${name}".`, { queue, id })) return;
    const changed = await (await cli.operations()).queues.runItem(name, id, cli.change).catch(failIfGone);
    const obstacle = queue.pause ? 'The queue is paused' : queue.consumers.length === 0 && 'The queue has no consumer';
    cli.show(changed, [
      outcome(changed, `Moved "${id}" to the front of "${name}"`, `"${id}" already waits with the highest priority`),
      obstacle && tinted('warn', `${obstacle}, so the item does not start yet.`),
    ]);
  },
};

const remove: Command<Item> = {
  name: 'remove',
  summary: 'Delete one waiting, delayed or dead item of a queue',
  details: ['A running item is refused. This cannot be undone.'],
  examples: [['Drop a mail that must not go out', "conclave queues remove mails reminder-42 --reason 'the order was cancelled'"]],
  arguments: itemArguments,
  options: { ...reasonOption, ...confirmOptions },
  complete: completeName,
  async run({ name, id }, cli) {
    const { queue } = await readQueue(name, cli);
    if (!(await cli.confirm('Remove it?', `This deletes "${id}" of the queue "${name}" for good.`, { queue, id }))) return;
    const changed = await (await cli.operations()).queues.removeItem(name, id, cli.change).catch(failIfGone);
    cli.show(changed, `Removed "${id}" from "${name}" (revision ${changed.revision}).`);
  },
};

const retry: Command<Letters> = {
  name: 'retry',
  summary: 'Give the dead letters of a queue all their attempts again',
  examples: [['Send the mails that failed', "conclave queues retry mails --reason 'the mail server is back'"]],
  arguments: nameArgument,
  options: { ...idOption, ...reasonOption, ...dryRunOption },
  complete: completeName,
  async run({ name, id: ids }, cli) {
    const { queue } = await readQueue(name, cli);
    if (cli.isDryRun(`This retries ${lettersOf(queue, ids)}.`, { queue, ids })) return;
    const changed = await retryLetters(name, ids, cli);
    assertFound(changed.count, { name, ids });
    cli.show(changed, `Queued ${count(changed.count, 'dead letter')} of "${name}" again.`);
  },
};

const discard: Command<Letters> = {
  name: 'discard',
  summary: 'Delete the dead letters of a queue',
  details: ['This cannot be undone.'],
  examples: [['Give up one mail', 'conclave queues discard mails --id reminder-42']],
  arguments: nameArgument,
  options: { ...idOption, ...reasonOption, ...confirmOptions },
  complete: completeName,
  async run({ name, id: ids }, cli) {
    const { queue, revision } = await readQueue(name, cli);
    if (!(await cli.confirm('Discard?', `This deletes ${lettersOf(queue, ids)} for good.`, { queue, ids }))) return;
    const changed = await (await cli.operations()).queues.discard(name, { ids, seenAt: revision, ...cli.change });
    assertFound(changed.count, { name, ids });
    cli.show(changed, `Discarded ${count(changed.count, 'dead letter')} of "${name}".`);
  },
};

const purge: Command<{ name: string }> = {
  name: 'purge',
  summary: 'Delete the waiting and delayed items of a queue',
  details: ['Running items and dead letters stay. This cannot be undone.'],
  examples: [['Drop mails that were queued by mistake', "conclave queues purge mails --reason 'wrong template'"]],
  arguments: nameArgument,
  options: { ...reasonOption, ...confirmOptions },
  complete: completeName,
  async run({ name }, cli) {
    const { queue, revision } = await readQueue(name, cli);
    const plan = `This deletes ${queue.waiting} waiting and ${count(queue.delayed, 'delayed item')} of "${name}" for good.`;
    if (!(await cli.confirm('Purge it?', plan, { queue }))) return;
    const changed = await (await cli.operations()).queues.purge(name, { seenAt: revision, ...cli.change });
    cli.show(changed, `Deleted ${count(changed.count, 'item')} of "${name}".`);
  },
};

export const queues: Command<{ name?: string }> = {
  name: 'queues',
  summary: 'Show the items, consumers and dead letters of the queues',
  examples: [
    ['Is work piling up?', 'conclave queues'],
    ['Who consumes this queue, and why did its items fail?', 'conclave queues mails'],
  ],
  arguments: { '[name]': 'Show the consumers and the first dead letters of this queue' },
  options: watchOption,
  changeKind: 'queue',
  verbs: [items, pause, resume, run, remove, retry, discard, purge],
  complete: completeName,
  async run({ name }, cli) {
    const ops = await cli.operations();
    if (name === undefined)
      await cli.list({ read: () => ops.queues.list(cli.request), watch: () => ops.queues.watch(), view: (all) => overview(all.queues) });
    else await cli.list<WorkQueueDetails>({ read: () => readQueue(name, cli), watch: () => ops.queues.watchOne(name), view: detailsOf });
  },
};

async function readQueue(name: string, cli: Context): Promise<WorkQueueDetails & { readonly queue: WorkQueueInfo }> {
  const details = await (await cli.operations()).queues.get(name, cli.request);
  if (details.queue === null) throw notFound('queue', name, await completeName([], cli));
  return { ...details, queue: details.queue };
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).queues.list(cli.request)).queues.map(({ name }) => name);
}

/** Retries a single dead letter in one transaction, and says where it is if it is none. */
async function retryLetters(name: string, ids: readonly string[] | undefined, cli: Context) {
  const ops = await cli.operations();
  const [id] = ids ?? [];
  if (!id || ids?.length !== 1) return await ops.queues.retry(name, { ids, ...cli.change });
  const changed = await ops.queues.retryItem(name, id, cli.change).catch((error: unknown) => {
    if (stateIn(error) === undefined) throw error;
    throw new Failure('not-found', `the queue "${name}" has no dead letter with such an id: ${(error as Error).message}`);
  });
  return { ...changed, count: 1 };
}

/** Returns the state of the item that a refused change has found. */
function stateIn(error: unknown): unknown {
  return Object(error).details?.state;
}

function failIfGone(error: unknown): never {
  throw stateIn(error) === 'gone'
    ? new Failure('not-found', (error as Error).message, '"conclave queues items NAME" lists the items.')
    : error;
}

function lettersOf({ name, dead }: WorkQueueInfo, ids: readonly string[] | undefined): string {
  return `${ids === undefined ? count(dead, 'dead letter') : ids.map((id) => `"${id}"`).join(', ')} of the queue "${name}"`;
}

function assertFound(changed: number, { name, ids }: { readonly name: string; readonly ids: readonly string[] | undefined }): void {
  if (changed === 0 && ids !== undefined)
    throw new Failure('not-found', `the queue "${name}" has no dead letter with such an id`, '"conclave queues NAME" lists them.');
  const given = new Set(ids).size;
  if (changed >= given) return;
  const message = `only ${changed} of the ${given} ids named a dead letter of the queue "${name}"`;
  throw new Failure('not-found', message, 'The change was made for those. "conclave queues NAME" lists the dead letters that are left.');
}

function overview(all: readonly WorkQueueInfo[]): View {
  const rows = all.map((queue) => [
    queue.name,
    queue.waiting,
    age(queue.oldestAt),
    queue.delayed,
    queue.running,
    queue.dead > 0 ? tinted('warn', `${queue.dead}`) : 0,
    queue.isUnattended ? tinted('bad', 'none') : queue.consumers.length,
    stateOf(queue),
  ]);
  return table(['QUEUE', 'WAITING', 'OLDEST', 'DELAYED', 'RUNNING', 'DEAD', 'CONSUMERS', 'STATE'], rows, 'There is no queue.');
}

function stateOf({ pause, isUnattended, isFull, isSlow, consumers }: WorkQueueInfo): Text {
  const hasHung = consumers.some(({ isHung }) => isHung);
  const marks = Object.entries({ paused: pause, 'no consumer': isUnattended, full: isFull, hung: hasHung, slow: isSlow });
  const words = marks.flatMap(([word, isSet]) => (isSet ? [word] : [])).join(', ');
  return words === '' ? 'active' : tinted(isUnattended || isFull ? 'bad' : 'warn', words);
}

function itemsOf({ state, items: all, next }: QueueItemPage): View {
  const columns: Readonly<Record<QueueItemState, Record<string, (item: QueueItemInfo) => Text>>> = {
    waiting: {},
    delayed: { DUE: ({ dueAt }) => age(dueAt) ?? 'now' },
    running: {
      STARTED: ({ startedAt, isHung }) => [age(startedAt), isHung ? tinted('bad', ' (hung)') : ''],
      CONSUMER: ({ consumer }) => (consumer === null ? tinted('bad', 'gone') : processName(consumer.process)),
    },
    dead: { FAILED: ({ failedAt }) => age(failedAt) },
  };
  const rows = all.map((item) => [
    item.id,
    age(item.addedAt),
    ...Object.values(columns[state]).map((cell) => cell(item)),
    item.priority,
    item.attempts,
    item.error && brief(item.error, 200),
    item.value && brief(item.value),
  ]);
  return [
    table(['ITEM', 'ADDED', ...Object.keys(columns[state]), 'PRIORITY', 'ATTEMPTS', 'ERROR', 'VALUE'], rows, `No item is ${state}.`),
    next !== null && tinted('dim', `More items follow with --after ${next}`),
    state === 'waiting' && tinted('dim', 'Only waiting items are listed. --state delayed, running or dead lists the others.'),
  ];
}

function detailsOf({ queue, deadLetters }: WorkQueueDetails): View {
  if (queue === null) return 'The queue has neither items nor consumers.';
  const consumers = queue.consumers.map(({ process, running, abandoned, concurrency, id, busySince, isHung, isFull }) => [
    processName(process),
    `${running + abandoned} of ${concurrency}`,
    id,
    isHung ? tinted('bad', 'hung') : isFull ? tinted('warn', 'full') : running + abandoned > 0 ? 'working' : 'idle',
    age(busySince),
  ]);
  const letters = deadLetters.map(({ id, failedAt, attempts, error, value }) => [
    id,
    age(failedAt),
    attempts,
    error,
    value && brief(value),
  ]);
  return [
    overview([queue]),
    queue.pause
      ? [
          '',
          line(
            `Paused by ${queue.pause.by ?? 'an unknown person'}, `,
            age(queue.pause.at),
            queue.pause.reason ? `: ${queue.pause.reason}` : '',
          ),
        ]
      : false,
    '',
    table(['CONSUMER', 'RUNNING', 'LEASE', 'STATE', 'OLDEST STARTED'], consumers, 'It has no consumer.'),
    '',
    table(['DEAD LETTER', 'FAILED', 'ATTEMPTS', 'ERROR', 'VALUE'], letters, 'It has no dead letter.'),
    queue.dead > letters.length && `and ${count(queue.dead - letters.length, 'more dead letter')}`,
  ];
}
