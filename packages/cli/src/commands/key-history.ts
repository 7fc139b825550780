import type { KeyHistory, KeyTree } from '@conclave/recipes/operations';
import { type Command, confirmOptions, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, Failure } from '../failure.ts';
import { table, type View } from '../output/layout.ts';
import { count, shellWord, size, tinted } from '../output/text.ts';
import { parseLimit, parseRevision } from '../values.ts';
import { bytesOf, bytesOfName, completeKey, escapedOption, keyOf, missingKey, textOf, valueCell, valuePreview } from './key-input.ts';
import { type Pair, planWrites, writePairs } from './key-writes.ts';

interface TreeInput {
  readonly prefix?: string;
  readonly search?: string;
  readonly values?: boolean;
  readonly deleted?: boolean;
  readonly after?: string;
  readonly limit: number;
  readonly escaped?: boolean;
}

export const tree: Command<TreeInput> = {
  name: 'tree',
  summary: 'List the folders and keys below a prefix, with counts; search all keys',
  details: [
    'A folder is the part of a key up to a slash. --deleted looks at the last 100,000 revisions, and leaves out keys with a lease.',
  ],
  examples: [
    ['What is in this store?', 'conclave tree'],
    ['Open a folder', 'conclave tree shop/'],
    ['Find a key by a part of its name', 'conclave tree --search teapot'],
    ['Which keys were deleted?', 'conclave tree shop/ --deleted'],
  ],
  arguments: { '[prefix]': 'Folder, or any beginning of keys. Default: all keys' },
  options: {
    '--search <text>': 'List the keys at any depth whose name has this text, in any letter case',
    '--values': 'Also search the values that are not secret',
    '--deleted': 'List the deleted keys that can be brought back',
    '--after <key>': 'Continue a list after this key or folder',
    '--limit <count>': { help: 'Maximum number of entries, up to 10000', parse: parseLimit, default: '200' },
    ...escapedOption,
    ...watchOption,
  },
  complete: completeKey,
  async run(input, cli) {
    const { search, values, deleted, limit } = input;
    if ([search, deleted, cli.options.watch].filter((one) => one !== undefined).length > 1)
      throw new Failure('usage', 'pass only one of --search, --deleted and --watch');
    if (values === true && search === undefined) throw new Failure('usage', '--values needs --search');
    if (deleted === true && input.after !== undefined) throw new Failure('usage', '--deleted has no further pages: raise --limit');
    const { keys } = await cli.operations();
    const given = bytesOf(input.prefix ?? '', input);
    const after = input.after === undefined ? undefined : bytesOf(input.after, input);
    if (search !== undefined) {
      const onProgress = ({ searched }: { searched: number }): void => cli.terminal.progress(`Searched ${count(searched, 'key')}`);
      const found = await keys.search(search, { prefix: given, after, limit, values, onProgress, ...cli.request });
      const names = found.keys.map((name) => textOf(bytesOfName(name)));
      cli.show(found, names);
      cli.soundsComplete = names.length === 0;
      if (names.length === 0) cli.terminal.say(`None of ${count(found.searched, 'key')} has this text.`);
      if (found.hasMore) cli.terminal.say(more(names));
    } else if (deleted === true) {
      const found = await keys.deleted(given, { limit, ...cli.request });
      const rows = found.keys.map((one) => [textOf(bytesOfName(one)), one.revision, size(one.sizeBytes)]);
      cli.show(found, [
        table(['KEY', 'DELETED AT', 'SIZE'], rows, 'The history has no deleted key here.'),
        found.hasMore && tinted('dim', 'There are more: raise --limit.'),
      ]);
    } else {
      const first = await keys.tree(given, { limit, ...cli.request });
      // Opens the folder if its name was typed without the slash.
      const folder = Buffer.concat([given, Buffer.from('/')]);
      const isFolder =
        first.entries.length === 1 &&
        !first.hasMore &&
        given.length > 0 &&
        first.entries.every((one) => one.isFolder && folder.equals(bytesOfName(one)));
      const root = isFolder ? folder : given;
      await cli.list({
        read: async () => (isFolder || after !== undefined ? await keys.tree(root, { after, limit, ...cli.request }) : first),
        watch: () => keys.watchTree(root, { after, limit }),
        view: treeTable,
      });
    }
  },
};

export const history: Command<{ key: string; reveal?: boolean; limit: number; escaped?: boolean }> = {
  name: 'history',
  summary: 'List the earlier values and deletions of a key',
  details: ['The store keeps them until it is compacted, without times and authors. "conclave get --revision" prints one in full.'],
  examples: [['What did this key hold before?', 'conclave history shop/products/mug']],
  arguments: { '<key>': 'Key' },
  options: {
    '--reveal': 'Show secret values',
    '--limit <count>': { help: 'Maximum number of versions, up to 10000', parse: parseLimit, default: '20' },
    ...escapedOption,
    ...watchOption,
  },
  complete: completeKey,
  async run(input, cli) {
    const key = keyOf(input.key, input);
    const { reveal, limit } = input;
    const { keys } = await cli.operations();
    await cli.list({
      async read() {
        const found = await keys.history(key, { reveal, limit, ...cli.request });
        if (found.versions.length > 0) return found;
        assertPermitted(found);
        throw await missingKey(
          key,
          cli,
          ...(found.isCompacted ? ['If it was deleted before the last compaction, only a backup has it.'] : []),
        );
      },
      watch: () => keys.watchHistory(key, { reveal, limit }),
      view: versionTable,
    });
  },
};

export const undelete: Command<{ key: string; prefix?: boolean; revision?: string; escaped?: boolean }> = {
  name: 'undelete',
  summary: 'Bring back deleted keys, or an earlier value, from the history',
  details: ['Keys that had a lease belonged to a running program, and are not brought back. It asks before it replaces a value.'],
  examples: [
    ['Bring a key back', 'conclave undelete shop/coupons/SUMMER'],
    ['Take back the last deletion below a prefix', 'conclave undelete shop/coupons/ --prefix'],
    ['Go back to an earlier value', 'conclave undelete shop/products/mug --revision 1042'],
  ],
  arguments: { '<key>': 'Key, or with --prefix the beginning of keys' },
  options: {
    '--prefix': 'Bring back all keys of the latest deletion below the argument',
    '--revision <revision>': {
      help: 'Take the value at this revision. With --prefix: all keys of it that are missing now',
      parse: parseRevision,
    },
    ...escapedOption,
    ...confirmOptions,
  },
  async run(input, cli) {
    const { revision } = input;
    if (input.prefix === true) return await undeleteRange(bytesOf(input.key, input), revision, cli);
    const key = keyOf(input.key, input);
    const { keys } = await cli.operations();
    const [last] = (await keys.history(key, { limit: 1, sinceCreation: true, ...cli.request })).versions;
    const name = textOf(key);
    if (last === undefined)
      throw new Failure(
        'not-found',
        `the history of the store has no deletion of "${name}"`,
        '"conclave tree --deleted" lists the keys that it has.',
      );
    if (revision === undefined && !last.isDeleted)
      throw new Failure('conflict', `"${name}" exists, so nothing was written`, '--revision restores an earlier value.');
    const from = revision ?? `${BigInt(last.revision) - 1n}`;
    // This read is only for the preview. If the revision is unavailable, the restore itself reports that.
    const earlier = await (await cli.connect()).get(key, { revision: BigInt(from), ...cli.request }).catch(() => undefined);
    const plan = [
      `This ${last.isDeleted ? 'brings back' : 'replaces'} "${name}" with its value at revision ${from}.`,
      earlier && (await valuePreview(key, earlier.valueBytes, cli)),
    ];
    if (last.isDeleted ? cli.isDryRun(plan, { from }) : !(await cli.confirm('Replace it?', plan, { from }))) return;
    const changed = await keys.restore(key, from, { ifRevision: last.isDeleted ? 0 : last.revision, ...cli.request });
    cli.show(changed, `Restored "${name}" (revision ${changed.revision}).`);
  },
};

async function undeleteRange(root: Buffer, given: string | undefined, cli: Context): Promise<void> {
  const [client, ops, { prefix }] = await Promise.all([cli.connect(), cli.operations(), import('@conclave/sdk')]);
  const deleted = given === undefined ? await ops.keys.deleted(root, { limit: 1, ...cli.request }) : undefined;
  if (deleted?.keys.length === 0) assertPermitted(deleted);
  const latest = given === undefined ? deleted?.keys[0]?.revision : `${BigInt(given) + 1n}`;
  if (latest === undefined)
    throw new Failure('not-found', `the history of the store has no deleted key that begins with "${textOf(root)}"`);
  const revision = BigInt(latest) - 1n;
  async function* pairs(): AsyncGenerator<Pair> {
    for await (const kv of client.scan(prefix(root), { revision, ...cli.request }))
      if (kv.lease === 0n) yield { key: kv.keyBytes, value: kv.valueBytes };
  }
  const plan = await planWrites(pairs(), { keepsExisting: true }, cli);
  if (cli.isDryRun(`This brings back ${count(plan.added, 'key')} from revision ${revision}.`, { added: plan.added, from: revision }))
    return;
  const done = await writePairs(pairs(), { plan, keepsExisting: true }, cli);
  cli.show({ added: done.added, from: revision }, `Brought back ${count(done.added, 'key')} from revision ${revision}.`);
}

function more(names: readonly string[]): View {
  return tinted('dim', `More follow with --after ${shellWord(names.at(-1) ?? '')}.`);
}

function treeTable({ entries, count: total, hasMore, problems }: KeyTree): View {
  const names = entries.map((entry) => textOf(bytesOfName(entry)));
  const rows = entries.map(({ isFolder, count: keys }, at) =>
    isFolder ? [tinted('strong', names[at] ?? ''), keys] : [names[at] ?? '', ''],
  );
  const isPartial = problems.some(({ code }) => code === 'permission-denied');
  const sum = isPartial ? `${count(total, 'key')} could be listed, and there may be more.` : `${count(total, 'key')} in all.`;
  return [table(['NAME', 'KEYS'], rows), tinted('dim', sum), hasMore && more(names)];
}

function versionTable({ versions, hasMore, isCompacted }: KeyHistory): View {
  const rows = versions.map((one) =>
    one.isDeleted
      ? [one.revision, tinted('bad', 'deleted'), null, null]
      : [one.revision, one.version === 1 ? 'created' : 'changed', valueCell(one), size(one.sizeBytes)],
  );
  return [
    table(['REVISION', 'EVENT', 'VALUE', 'SIZE'], rows, 'The history does not know this key.'),
    hasMore
      ? tinted('dim', 'There are older versions: raise --limit.')
      : isCompacted && tinted('dim', 'A compaction may have removed older versions.'),
  ];
}
