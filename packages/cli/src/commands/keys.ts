import { isUtf8 } from 'node:buffer';
import type { KeyName } from '@conclave/recipes/operations';
import type { ClientStatus, Feed, KeyValue, WatchEvent } from '@conclave/sdk';
import { type Command, confirmOptions, dryRunOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, failureOf } from '../failure.ts';
import { line, table } from '../output/layout.ts';
import { count, duration, printable, size, tinted } from '../output/text.ts';
import { parseDuration, parseLimit, parseRevision } from '../values.ts';
import {
  bytesOf,
  completeKey,
  escapedOption,
  keyOf,
  missingKey,
  nameOf,
  type StoredValue,
  textOf,
  valueCell,
  valuePreview,
} from './key-input.ts';

interface Input {
  readonly key: string;
  readonly prefix?: boolean;
  readonly escaped?: boolean;
  readonly reveal?: boolean;
}

/** Key as `--json` prints it. */
interface Entry extends KeyName, StoredValue {
  readonly revision: string;
  readonly createRevision: string;
  readonly version: number;
  readonly lease: string | null;
}

interface Secrets {
  readonly keys: ReadonlySet<string>;
  /** Whether values are hidden only because the user may not read which settings are secret. */
  readonly isGuess: boolean;
}

const guessNote = 'settings are hidden, because the user may not read which of them are secret: pass --reveal to see them';
const prefixOption = { '--prefix': 'Take every key that begins with the argument' };
const revealOption = { '--reveal': 'Show secret values' };
/** Number of keys that a deletion names before it asks. */
const namedMax = 10;
/** Number of events whose secrets are looked up in one go. */
const batchMax = 500;
const retryMs = 250;
/** Number of leases up to which a list shows the time that is left, which takes a call for each. */
const timedLeasesMax = 20;

export const get: Command<Input & { raw?: boolean; revision?: string; limit: number }> = {
  name: 'get',
  summary: 'Print the value of a key, or list the keys with a prefix',
  details: [
    'Control characters are escaped, a line end is added, and a value that looks secret needs --reveal. Scripts should pass --raw, which gives the exact bytes of any value.',
    `A list shows the time that is left on its keys' leases, if there are at most ${timedLeasesMax}.`,
  ],
  examples: [
    ['Print a value', 'conclave get shop/products/mug'],
    ['Save a value exactly as it is', 'conclave get app/logo --raw > logo.png'],
    ['List keys with their values', 'conclave get shop/products/ --prefix'],
  ],
  arguments: { '<key>': 'Key, or with --prefix the beginning of keys' },
  options: {
    ...prefixOption,
    '--raw': 'Write the exact bytes, also of a secret',
    ...revealOption,
    '--revision <revision>': { help: 'Read at an earlier revision', parse: parseRevision },
    '--limit <count>': { help: 'Maximum number of keys with --prefix, up to 10000', parse: parseLimit, default: '200' },
    ...escapedOption,
  },
  complete: completeKey,
  async run(input, cli) {
    const { raw, limit } = input;
    if (raw === true && (input.prefix === true || cli.options.json === true))
      throw new Failure('usage', '--raw prints one value, without --prefix and --json');
    const key = input.prefix === true ? bytesOf(input.key, input) : keyOf(input.key, input);
    const [client, { prefix }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
    const at = input.revision === undefined ? undefined : BigInt(input.revision);
    const {
      kvs,
      more,
      count: total,
      revision,
    } = await client.list(input.prefix === true ? prefix(key) : key, { revision: at, limit, ...cli.request });
    const secrets = await secretsOf(input.reveal === true || raw === true ? [] : kvs, cli);
    const entries = kvs.map((kv) => entryOf(kv, secrets));
    if (input.prefix === true) {
      const left = await timesLeftOf(kvs, cli);
      const rows = entries.map((entry, index) => [
        textOf(kvs[index]?.keyBytes ?? key),
        valueCell(entry),
        size(entry.sizeBytes),
        entry.revision,
        entry.lease,
        ...(left.size === 0 ? [] : [left.get(kvs[index]?.lease ?? 0n) ?? null]),
      ]);
      cli.show(
        { keys: entries, count: total, hasMore: more, revision: at ?? revision },
        table(['KEY', 'VALUE', 'SIZE', 'REVISION', 'LEASE', ...(left.size === 0 ? [] : ['LEFT'])], rows, 'No key has this prefix.'),
      );
      if (secrets.isGuess) cli.terminal.warn(guessNote);
      if (more)
        cli.terminal.warn(
          cli.withConnection(`this shows ${kvs.length} of ${count(total, 'key')}: raise --limit, or use "conclave export" for all`),
        );
    } else if (kvs[0] === undefined) throw await missingKey(key, cli);
    else if (cli.options.json === true) cli.terminal.printJson(entries[0]);
    else if (entries[0]?.hidden)
      throw new Failure('unconfirmed', secrets.isGuess ? guessNote : `the value of "${textOf(key)}" looks secret: pass --reveal to see it`);
    else {
      await printValue(kvs[0].valueBytes, raw === true, cli);
      // A script gets only the value.
      const [left] = cli.terminal.host.stdout.isTTY === true ? (await timesLeftOf(kvs, cli)).values() : [];
      if (left !== undefined) cli.terminal.say(tinted('dim', `Time left on its lease: ${left}`));
    }
  },
};

export const put: Command<Input & { value?: string; file?: string; ttl?: number; ifRevision?: string }> = {
  name: 'put',
  summary: 'Write a key',
  details: [
    'Without a value, the exact bytes of the standard input are taken, or a hidden prompt asks. A key keeps its lease. The write is neither checked nor recorded: change settings and flags with their own commands.',
  ],
  examples: [
    ['Write a key', 'conclave put app/greeting hello'],
    ['Store a file', 'conclave put app/logo --file logo.png'],
    ['Write a key that ends by itself', 'conclave put app/maintenance on --ttl 10m'],
    ['Write such a key only if it is absent', 'conclave put app/cooldown on --ttl 10m --if-revision 0'],
  ],
  arguments: { '<key>': 'Key', '[value]': 'Value. Put -- before one that begins with a dash' },
  options: {
    '--file <file>': 'Take the bytes of a file',
    '--ttl <duration>': {
      help: 'Delete the key after this time, in whole seconds. Without it, the key keeps its time',
      parse: parseDuration,
    },
    '--if-revision <revision>': {
      help: 'Write only if this is the revision of the key, or with 0 if it is new',
      parse: (text) => (text === '0' ? text : parseRevision(text)),
    },
    ...escapedOption,
    ...dryRunOption,
  },
  complete: completeKey,
  async run(input, cli) {
    const { ttl, ifRevision } = input;
    const key = keyOf(input.key, input);
    const given = await cli.readValue(input.value, input.file);
    const value = typeof given === 'string' ? bytesOf(given, input) : given;
    if (ttl === 0) throw new Failure('usage', '--ttl must be at least 1s');
    const [client, sdk] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
    if (cli.options.dryRun === true) {
      // A value from the hidden prompt must not appear on the screen.
      const isTyped = input.value === undefined && typeof given === 'string';
      const plan = [`This writes ${size(value.length)} to "${textOf(key)}".`, !isTyped && (await valuePreview(key, value, cli))];
      return void cli.isDryRun(plan, { ...nameOf(key), sizeBytes: value.length });
    }
    // A user who may only write cannot look for a lease.
    const old = await client
      .get(key, cli.request)
      .catch((error: unknown) => (sdk.isConclaveError(error, 'permission-denied') ? undefined : Promise.reject(error)));
    const ttlSeconds = ttl === undefined ? undefined : Math.ceil(ttl / 1_000);
    const lease = ttlSeconds === undefined ? undefined : await client.lease.grant({ ttlSeconds, keepAlive: false, ...cli.request });
    let revision: bigint;
    try {
      const result = await client
        .txn()
        .if(...(ifRevision === undefined ? [] : [sdk.key(key).modRevision.equals(BigInt(ifRevision))]))
        .then(sdk.put(key, value, lease === undefined ? { ignoreLease: Boolean(old?.lease) } : { lease: lease.id }))
        .commit(cli.request);
      if (!result.succeeded) throw new Failure('conflict', `"${textOf(key)}" ${whyRefused(old, ifRevision)}, so nothing was written`);
      revision = result.revision;
    } catch (error) {
      // After an unknown outcome, the revocation could delete the key.
      if (!sdk.isConclaveError(error) || error.outcome === 'not-applied') await lease?.[Symbol.asyncDispose]();
      throw error;
    }
    const [left] = lease === undefined && old !== undefined ? (await timesLeftOf([old], cli)).values() : [];
    const kept = left === undefined ? '' : ` It keeps its lease. Time left: ${left}.`;
    const note = lease === undefined ? kept : ` It ends in ${lease.ttlSeconds}s.`;
    cli.show({ revision }, `${old === undefined ? 'Wrote' : 'Replaced'} "${textOf(key)}" (revision ${revision}).${note}`);
  },
};

export const del: Command<Partial<Input> & { all?: boolean }> = {
  name: 'del',
  summary: 'Delete a key, or all keys with a prefix',
  details: ['"conclave undelete" brings keys back until the history is compacted.'],
  examples: [
    ['Delete a key', 'conclave del app/greeting'],
    ['See what a prefix would delete', 'conclave del shop/coupons/ --prefix --dry-run'],
  ],
  arguments: { '[key]': 'Key, or with --prefix the beginning of keys' },
  options: { ...prefixOption, '--all': 'Delete every key of the store or the namespace', ...escapedOption, ...confirmOptions },
  complete: completeKey,
  async run(input, cli) {
    if ((input.all === true) === (input.key !== undefined)) throw new Failure('usage', 'pass either a key or --all');
    const key = input.key === undefined ? Buffer.alloc(0) : keyOf(input.key, input);
    const isRange = input.all === true || input.prefix === true;
    const [client, sdk] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
    const target = isRange ? sdk.prefix(key) : key;
    const seen = await client.list(target, { keysOnly: true, limit: namedMax, ...cli.request });
    if (seen.count === 0) throw isRange ? new Failure('not-found', `no key begins with "${textOf(key)}"`) : await missingKey(key, cli);
    const plan = [
      `This deletes ${count(seen.count, 'key')}:`,
      seen.kvs.map(({ keyBytes }) => `  ${textOf(keyBytes)}`),
      seen.more && `  and ${seen.count - seen.kvs.length} more`,
    ];
    if (!(await cli.confirm('Delete?', plan, { count: seen.count, keys: seen.kvs.map(({ keyBytes }) => nameOf(keyBytes)) }))) return;
    // A person has agreed to the keys that were shown, and not to those written since.
    const guards = cli.options.yes === true ? [] : [sdk.key(target).modRevision.lessThan(seen.revision + 1n)];
    const result = await client
      .txn()
      .if(...guards)
      .then(sdk.del(target))
      .commit(cli.request);
    if (!result.succeeded)
      throw new Failure('conflict', 'a key was written in the meantime, so nothing was deleted: look again, or pass --yes');
    const { deleted } = result[0];
    const { revision } = result;
    cli.show({ deleted, revision }, `Deleted ${count(deleted, 'key')} (revision ${revision}).`);
  },
};

export const watch: Command<Partial<Input> & { from?: string }> = {
  name: 'watch',
  summary: 'Print each change of a key or a prefix, until Ctrl-C',
  details: ['After an outage it continues where it was. With --json, each change is one line.'],
  examples: [['Follow the keys of an application', 'conclave watch shop/ --prefix']],
  arguments: { '[key]': 'Key, or with --prefix the beginning of keys. Default: all keys' },
  options: {
    ...prefixOption,
    '--from <revision>': { help: 'Begin at an earlier revision', parse: parseRevision },
    ...revealOption,
    ...escapedOption,
  },
  complete: completeKey,
  async run(input, cli) {
    const isRange = input.prefix === true || input.key === undefined;
    const key = isRange ? bytesOf(input.key ?? '', input) : keyOf(input.key, input);
    const [client, { prefix }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
    const target = isRange ? prefix(key) : key;
    // Fails within the timeout if the store does not answer, where a watch would wait.
    const { revision } = await client.list(target, { countOnly: true, ...cli.request });
    const start = input.from === undefined ? revision + 1n : BigInt(input.from);
    const feed = client.watch(target, { startRevision: start });
    cli.terminal.say(`Watching from revision ${start}.`);
    tellOutages(client.status(), cli);
    // Events that arrive while a batch is printed form the next batch.
    const waiting: WatchEvent[] = [];
    let isGuessTold = false;
    let printing: Promise<void> | undefined;
    let failure: { readonly error: unknown } | undefined;
    const print = async (): Promise<void> => {
      try {
        while (waiting.length > 0) {
          const events = waiting.splice(0);
          const secrets = await secretsAfterOutage(
            input.reveal === true ? [] : events.flatMap(({ type, kv }) => (type === 'put' ? kv : [])),
            cli,
          );
          if (secrets.isGuess && !isGuessTold) cli.terminal.warn(guessNote);
          isGuessTold ||= secrets.isGuess;
          await printEvents(events, secrets, cli);
        }
        printing = undefined;
      } catch (error) {
        failure = { error };
        feed.close();
      }
    };
    for await (const event of cli.results(feed)) {
      waiting.push(event);
      printing ??= print();
      if (waiting.length >= batchMax) await printing;
    }
    await printing;
    if (failure !== undefined && !cli.signal.aborted) throw failure.error;
  },
};

/** @param old - the key as it was read before the write */
function whyRefused(old: KeyValue | undefined, ifRevision: string | undefined): string {
  if (ifRevision === '0') return 'exists already';
  const revision = `${old?.modRevision ?? 0}`;
  return revision === ifRevision ? 'was changed in the meantime' : `has the revision ${revision}, not ${ifRevision}`;
}

async function secretsOf(kvs: readonly KeyValue[], cli: Context): Promise<Secrets> {
  if (kvs.length === 0) return { keys: new Set(), isGuess: false };
  const { keys, problems } = await (await cli.operations()).config.findSecrets(kvs, cli.request);
  return { keys: new Set(keys), isGuess: keys.length > 0 && problems.some(({ code }) => code === 'permission-denied') };
}

/** Waits for a store that does not answer, as the watch itself does. */
async function secretsAfterOutage(kvs: readonly KeyValue[], cli: Context): Promise<Secrets> {
  const { runtime } = await cli.connect();
  for (;;) {
    try {
      return await secretsOf(kvs, cli);
    } catch (error) {
      if (cli.signal.aborted || failureOf(error).kind !== 'unavailable') throw error;
      await new Promise<void>((resolve) => runtime.timer(retryMs, resolve));
    }
  }
}

function entryOf({ key, keyBytes, valueBytes, modRevision, createRevision, version, lease }: KeyValue, secrets: Secrets): Entry {
  const isText = isUtf8(valueBytes);
  const isHidden = secrets.keys.has(key);
  return {
    ...nameOf(keyBytes),
    value: isHidden ? null : Buffer.from(valueBytes).toString(isText ? 'utf8' : 'base64'),
    encoding: isText ? 'text' : 'base64',
    hidden: isHidden ? 'secret' : null,
    sizeBytes: valueBytes.length,
    revision: `${modRevision}`,
    createRevision: `${createRevision}`,
    version: Number(version),
    lease: lease === 0n ? null : BigInt.asUintN(64, lease).toString(16),
  };
}

/** Returns the time that is left on each lease of the keys. Returns none for `--json`, and if the keys have too many leases. */
async function timesLeftOf(kvs: readonly KeyValue[], cli: Context): Promise<ReadonlyMap<bigint, string>> {
  const ids = [...new Set(kvs.map(({ lease }) => lease))].filter((id) => id !== 0n);
  if (cli.options.json === true || ids.length > timedLeasesMax) return new Map();
  const { lease } = await cli.connect();
  const leftOf = (id: bigint): Promise<string> =>
    lease.timeToLive(id, cli.request).then(
      (info) => (info === undefined || info.ttlSeconds < 1 ? '0s' : duration(info.ttlSeconds * 1_000)),
      // The command has done its work, and must not fail because of this note.
      () => 'unknown',
    );
  return new Map(await Promise.all(ids.map(async (id) => [id, await leftOf(id)] as const)));
}

async function printValue(bytes: Uint8Array, isRaw: boolean, { terminal }: Context): Promise<void> {
  if (isRaw && terminal.host.stdout.isTTY !== true) return await terminal.write(bytes);
  const text = textOf(bytes);
  const safe = text.replace(/[^\n\t]+/g, printable);
  await terminal.write(safe.endsWith('\n') ? safe : `${safe}\n`);
  if (safe !== text || !isUtf8(bytes)) terminal.warn('the value is shown with escapes: --raw writes its exact bytes to a file or a pipe');
}

async function printEvents(events: readonly WatchEvent[], secrets: Secrets, cli: Context): Promise<void> {
  for (const { type, kv } of events) {
    const entry = entryOf(kv, secrets);
    const { revision } = entry;
    if (cli.options.json === true)
      cli.terminal.printJson(type === 'put' ? { type, ...entry } : { type, ...nameOf(kv.keyBytes), revision }, 'line');
    else if (type === 'put')
      cli.terminal.print(line(revision, '  ', tinted('good', 'put'), `  ${textOf(kv.keyBytes)}  `, valueCell(entry, 200)));
    else cli.terminal.print(line(revision, '  ', tinted('bad', 'del'), `  ${textOf(kv.keyBytes)}`));
  }
  // Holds the watch back while the reader is slow.
  await cli.terminal.write('');
}

function tellOutages(status: Feed<ClientStatus>, { terminal }: Context): void {
  let isDown = false;
  status.subscribe(({ state, reason }) => {
    if (state === 'failed' && !isDown) terminal.warn(`the store does not answer, so changes will come late (${reason})`);
    if (isDown && (state === 'ready' || state === 'degraded')) terminal.say('The store answers again.');
    if (state !== 'connecting') isDown = state === 'failed';
  });
}
