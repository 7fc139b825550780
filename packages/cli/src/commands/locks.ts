import type { Contender, HolderRemoved, LockInfo, LockList } from '@conclave/recipes/operations';
import { type Command, confirmOptions, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { line, table, type View } from '../output/layout.ts';
import { asConfirmed, effectOf } from '../output/removal.ts';
import { age, brief, count, processName, shellWord, type Text, timeLeft, tinted } from '../output/text.ts';
import { parseRevision } from '../values.ts';

const release: Command<{ name: string; token?: string }> = {
  name: 'release',
  summary: 'Take a lock from its holder, so that the next waiter gets it',
  details: [
    'The holder is told that it has lost the lock, but its work may go on. A holder in Go is not told. This cannot be undone.',
    'An owner is not told either, and all names of its lock are freed at once.',
  ],
  examples: [['Free a lock whose holder hangs', "conclave locks release accounts/42 --reason 'the holder hangs'"]],
  arguments: { '<name>': 'Name of the lock' },
  options: {
    '--token <token>': { help: 'Release only the holder with this token', parse: parseRevision },
    ...reasonOption,
    ...confirmOptions,
  },
  complete: completeName,
  async run({ name, token }, cli) {
    const ops = await cli.operations();
    const [lock] = (await readLock(name, cli)).locks as [LockInfo];
    const { coReaders = [] } = lock;
    const holder = coReaders.find((reader) => reader.token === token) ?? lock.holder;
    if (holder === null) throw new Failure('conflict', `the lock "${name}" has no holder: ${obstacleOf(lock)}`);
    if (token !== undefined && token !== holder.token)
      throw new Failure('conflict', `the holder of "${name}" has the token ${holder.token}, not ${token}, so nothing was changed`);
    const preview = await ops.locks.release(name, { token: holder.token, preview: true, ...cli.request });
    const effect = (removed: HolderRemoved): View => [
      effectOf(removed, 'holder', who),
      removed.owner === undefined &&
        removed.otherLocks.map((kept) =>
          cli.withConnection(`To free it now: conclave locks release ${shellWord(kept)} --token ${holder.token}`),
        ),
    ];
    const plan = [
      line(`This takes the lock "${name}" from `, who(holder), ', whose work may go on.'),
      coReaders.length > 0 && `It stays with ${count(coReaders.length, 'other reader')}; --token chooses among them.`,
      effect(preview),
    ];
    if (!(await cli.confirm('Release it?', plan, { lock, preview }))) return;
    const changed = await ops.locks.release(name, { token: holder.token, ...asConfirmed(preview, cli), ...cli.change });
    cli.show(changed, [line(`Released "${name}" from `, who(holder), '.'), effect(changed)]);
  },
};

export const locks: Command<{ name?: string; prefix?: string[] }> = {
  name: 'locks',
  summary: 'Show who holds each lock, since when, and who waits',
  details: [
    'The time shown is when the process asked for the lock. Go clients and etcdctl show as unknown.',
    'The lock of an owner shows its owner and the time left. Among more than 500, pass a name to see its time.',
  ],
  examples: [
    ['Which locks are held, and is there a deadlock?', 'conclave locks'],
    ['Who holds this lock, since when, and who waits?', 'conclave locks accounts/42'],
    ['Follow some locks', 'conclave locks --prefix accounts/ --watch'],
  ],
  arguments: { '[name]': 'Show the queue of this lock' },
  options: { '--prefix <prefix>': { help: 'List only names that begin with this', isRepeatable: true }, ...watchOption },
  changeKind: 'lock',
  verbs: [release],
  complete: completeName,
  async run({ name, prefix }, cli) {
    if (name !== undefined && prefix !== undefined) throw new Failure('usage', 'pass a name or --prefix, not both');
    const ops = await cli.operations();
    await cli.list({
      read: () => (name === undefined ? ops.locks.list({ prefix, ...cli.request }) : readLock(name, cli)),
      watch: () => ops.locks.watch({ name, prefix }),
      view: (list) => [name === undefined ? overview(list.locks) : queue(name, list.locks[0]), deadlocks(list)],
    });
  },
};

/** Returns the list with exactly this lock. */
async function readLock(name: string, cli: Context): Promise<LockList> {
  const ops = await cli.operations();
  const list = await ops.locks.list({ name, ...cli.request });
  if (list.locks.length > 0) return list;
  if (list.problems[0] !== undefined) throw new Failure('denied', list.problems[0].message);
  if ((await ops.leaders.list({ name, ...cli.request })).elections.length > 0)
    throw new Failure('not-found', `"${name}" is an election`, '"conclave leaders" lists those.');
  throw notFound('lock', name, await completeName([], cli), 'A lock exists only while it is held or waited for.');
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).locks.list(cli.request)).locks.map(({ name }) => name);
}

function overview(all: readonly LockInfo[]): View {
  const rows = all.map(({ name, holder, coReaders = [], waiters, blockedBy, waitsFor }) => [
    name,
    holder === null
      ? waitsFor === undefined
        ? tinted('bad', `blocked by the key ${blockedBy}`)
        : `nobody, waits for ${waitsFor}`
      : [who(holder), timeLeft(holder.expiresAt), holder.isReader ? ` (${count(1 + coReaders.length, 'reader')})` : ''],
    age(holder?.askedAt),
    waiters.length,
    holder?.token ?? null,
  ]);
  return table(['LOCK', 'HOLDER', 'ASKED', 'WAITING', 'TOKEN'], rows, 'No lock is held.');
}

function queue(name: string, lock: LockInfo | undefined): View {
  if (lock === undefined) return `The lock "${name}" is free.`;
  const row = (place: Text, one: Contender): Text[] => [place, [who(one), timeLeft(one.expiresAt)], age(one.askedAt), one.token, one.lease];
  const waiting = lock.waiters.map((waiter, at) => row(`waiter ${at + 1}${waiter.isReader ? ' (reader)' : ''}`, waiter));
  const holders = lock.holder ? [lock.holder, ...(lock.coReaders ?? [])] : [];
  return [
    lock.blockedBy !== null && tinted(lock.waitsFor === undefined ? 'bad' : 'plain', `Nobody holds this lock: ${obstacleOf(lock)}.`),
    table(
      ['PLACE', 'PROCESS', 'ASKED', 'TOKEN', 'LEASE'],
      [...holders.map((one) => row(tinted('good', one.isReader ? 'reader' : 'holder'), one)), ...waiting],
    ),
  ];
}

function obstacleOf({ blockedBy, waitsFor }: LockInfo): string {
  return waitsFor === undefined ? `the key "${blockedBy}" blocks it` : `its first waiter also needs "${waitsFor}"`;
}

function who({ owner, process }: Contender): Text {
  return owner === undefined ? processName(process) : [`the owner ${brief(owner)}`, process === null ? '' : [' in ', processName(process)]];
}

function deadlocks(list: LockList): View {
  return list.deadlocks.map((steps) => [
    '',
    tinted('bad', 'Possible deadlock:'),
    steps.map(({ lock, waiter, holder }) => line('  ', who(waiter), ` waits for "${lock}", held by `, who(holder))),
  ]);
}
