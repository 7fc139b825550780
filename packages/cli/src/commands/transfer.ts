import { rmSync } from 'node:fs';
import { type FileHandle, mkdtemp, open } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { type Command, confirmOptions } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, failureOf, fileProblemOf, Interruption } from '../failure.ts';
import { isStandardOutput, writeWhole } from '../files.ts';
import { count } from '../output/text.ts';
import { parseRevision } from '../values.ts';
import { firstLine, lastLine, lineOf, pairsIn } from './key-file.ts';
import { bytesOf, completeKey, escapedOption, textOf } from './key-input.ts';
import { type Pair, planWrites, writePairs } from './key-writes.ts';

const chunkCharacters = 256 * 1_024;

export const exportKeys: Command<{
  prefix?: string;
  output?: string;
  revision?: string;
  withLeased?: boolean;
  reveal?: boolean;
  escaped?: boolean;
}> = {
  name: 'export',
  summary: 'Write keys and values to a file, exactly and at one revision',
  details: [
    'The file has one JSON object on each line, and it has the secrets too. Users, roles and history are not in it: "conclave backup" has those.',
    'Keys with a lease are left out, because they belong to running programs. An import would make them stay for good, and a lock would never be free again.',
  ],
  examples: [
    ['Save the keys of an application', 'conclave export app/ --output app.jsonl'],
    ['Copy them to another namespace', 'conclave export app/ | conclave import - --namespace staging'],
  ],
  arguments: { '[prefix]': 'Beginning of the keys. Default: all keys' },
  options: {
    '-o, --output <file>': 'Write this file, whole or not at all. Default: the standard output',
    '--revision <revision>': { help: 'Read at an earlier revision', parse: parseRevision },
    '--with-leased': 'Also write the keys that have a lease, as ordinary keys',
    '--reveal': 'Print to a terminal, although secrets are not masked',
    ...escapedOption,
    ...confirmOptions,
  },
  complete: completeKey,
  async run(input, cli) {
    const { terminal } = cli;
    const file = isStandardOutput(input.output ?? '-') ? undefined : input.output;
    if (file === undefined && terminal.host.stdout.isTTY === true && input.reveal !== true)
      throw new Failure('unconfirmed', 'an export has the secrets too: pass --output, or --reveal to print it here');
    const [client, { prefix }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
    const target = prefix(bytesOf(input.prefix ?? '', input));
    const given = input.revision === undefined ? undefined : BigInt(input.revision);
    const { count: total, revision: latest } = await client.list(target, { countOnly: true, revision: given, ...cli.request });
    if (total === 0 && input.prefix) throw new Failure('not-found', `no key begins with "${input.prefix}", so nothing was written`);
    if (file === undefined ? cli.isDryRun(`This prints up to ${count(total, 'key')}.`, { count: total }) : !(await cli.mayWrite(file)))
      return;
    const result = { file, keys: 0, leasedLeftOut: 0, revision: given ?? latest };

    async function* content(): AsyncGenerator<string> {
      let chunk = firstLine(result.revision);
      for await (const { keyBytes, valueBytes, lease } of client.scan(target, { revision: result.revision, ...cli.request })) {
        if (lease !== 0n && input.withLeased !== true) result.leasedLeftOut++;
        else [chunk, result.keys] = [chunk + lineOf({ key: keyBytes, value: valueBytes }), result.keys + 1];
        if (chunk.length < chunkCharacters) continue;
        yield chunk;
        chunk = '';
        cli.signal.throwIfAborted();
        terminal.progress(`Exported ${count(result.keys, 'key')}`, (result.keys + result.leasedLeftOut) / total);
      }
      yield chunk + lastLine;
    }

    try {
      if (file !== undefined) await writeWhole(file, content());
      else for await (const chunk of content()) await terminal.write(chunk);
      // The reader may have gone during the last write.
      if (file === undefined) cli.signal.throwIfAborted();
    } catch (error) {
      const { kind, message } = cli.signal.aborted ? new Interruption() : failureOf(error, cli.address);
      throw new Failure(
        kind,
        message,
        file === undefined ? 'The output is incomplete, and an import refuses it.' : `Nothing was written to ${file}.`,
      );
    }
    const summary = `Exported ${count(result.keys, 'key')} at revision ${result.revision}`;
    if (file !== undefined) cli.show(result, `${summary} to ${file}.`);
    else terminal.say(`${summary}.`);
    if (result.leasedLeftOut > 0) terminal.say(`Left out ${count(result.leasedLeftOut, 'key')} with a lease. --with-leased includes them.`);
  },
};

export const importKeys: Command<{ file: string; keepExisting?: boolean }> = {
  name: 'import',
  summary: 'Write the keys of an export to the store',
  details: [
    'The whole file is checked first, also against the permissions and the size limit of the store. It asks before it replaces a value, and deletes nothing. A replaced key keeps its lease.',
    'Keys are written in the order of the file, up to 100 in a transaction. An interrupted import says how far it has come, and running it again writes the rest.',
  ],
  examples: [
    ['See what an import would change', 'conclave import app.jsonl --dry-run'],
    ['Import in a script', 'conclave import app.jsonl --yes'],
  ],
  arguments: { '<file>': 'File of "conclave export", or - for the standard input' },
  options: { '--keep-existing': 'Write only the keys that the store lacks', ...confirmOptions },
  async run({ file, keepExisting = false }, cli) {
    await using handle = await openInput(file, cli);
    try {
      const name = file === '-' ? 'the input' : file;
      const pairs = () => pairsIn(chunksOf(handle, cli.signal), name);
      const plan = await planWrites(pairs(), { keepsExisting: keepExisting, total: await checkedCount(pairs, name, cli) }, cli);
      const { added, examples } = plan;
      const changed = keepExisting ? 0 : plan.changed;
      const unchanged = plan.unchanged + plan.changed - changed;
      const view = [
        `This adds ${count(added, 'key')}, leaves ${unchanged} as they are, and replaces ${changed}${changed > 0 ? ':' : '.'}`,
        changed > 0 && [examples.map((key) => `  ${key}`), changed > examples.length && `  and ${changed - examples.length} more`],
      ];
      const data = { added, changed, unchanged };
      if (changed === 0 ? cli.isDryRun(view, data) : !(await cli.confirm('Import?', view, data))) return;
      const done = await writePairs(pairs(), { plan, keepsExisting: keepExisting }, cli);
      cli.show(done, `Added ${count(done.added, 'key')}, replaced ${done.changed}, and left ${done.unchanged} as they were.`);
    } catch (error) {
      throw cli.signal.aborted && !(error instanceof Failure) ? new Interruption('nothing was written') : error;
    }
  },
};

/** Opens the input so that it can be read several times. A pipe is copied to a file that has no name, and so cannot be left behind. */
async function openInput(file: string, cli: Context): Promise<FileHandle> {
  try {
    const given = file === '-' ? undefined : await open(file);
    if (given !== undefined && (await given.stat()).isFile()) return given;
    const unwritable = (error: unknown): never => {
      const cause = `cannot copy the input to the folder ${tmpdir()}: ${fileProblemOf(error)}`;
      throw new Failure('usage', cause, 'Set TMPDIR to a folder with room for the input, or pass a file.');
    };
    const folder = await mkdtemp(join(tmpdir(), 'conclave-import-')).catch(unwritable);
    const copy = await open(join(folder, 'input'), 'w+', 0o600)
      .catch(unwritable)
      .finally(() => rmSync(folder, { recursive: true, force: true }));
    const { addAbortSignal } = await import('node:stream');
    for await (const chunk of addAbortSignal(cli.signal, (given?.createReadStream() ?? cli.terminal.host.stdin) as Readable))
      await copy.appendFile(chunk).catch(unwritable);
    return copy;
  } catch (error) {
    if (error instanceof Failure) throw error;
    throw cli.signal.aborted
      ? new Interruption('nothing was written')
      : new Failure('usage', `cannot read ${file}: ${fileProblemOf(error)}`);
  }
}

async function* chunksOf(handle: FileHandle, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  for (let position = 0; ;) {
    if (signal.aborted) throw new DOMException('interrupted', 'AbortError');
    const { buffer, bytesRead } = await handle.read({ buffer: Buffer.allocUnsafe(chunkCharacters), position });
    if (bytesRead === 0) return;
    position += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}

/** Reads the whole file, and rejects a key that occurs twice. Only a file that is not sorted needs memory for that. */
async function checkedCount(pairs: () => AsyncIterable<Pair & { line: number }>, name: string, cli: Context): Promise<number> {
  let [total, isSorted, previous]: [number, boolean, Uint8Array] = [0, true, Buffer.alloc(0)];
  for await (const { key } of pairs()) {
    isSorted &&= Buffer.compare(previous, key) < 0;
    previous = key;
    if (++total % 1_000 === 0) cli.terminal.progress(`Checked ${count(total, 'key')}`);
  }
  const lines = new Map<string, number>();
  for await (const { key, line } of isSorted ? [] : pairs()) {
    const id = Buffer.from(key).toString('latin1');
    if (lines.has(id))
      throw new Failure('usage', `${name} has the key "${textOf(key)}" on line ${lines.get(id)} and on line ${line}: remove one`);
    lines.set(id, line);
  }
  return total;
}
