import type { LeaseList, LeaseSummary } from '@conclave/recipes/operations';
import { showPolled } from '../cluster/waiting.ts';
import { type Command, confirmOptions, watchOption } from '../command.ts';
import { connectionOf } from '../connection.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { details, table, type View } from '../output/layout.ts';
import { brief, count, duration, type Text, tinted } from '../output/text.ts';
import { parseCount } from '../values.ts';

const idArgument = { help: 'Id of the lease, in hex', parse: parseId };
const plannedKeysMax = 20;

const revoke: Command<{ id: string }> = {
  name: 'revoke',
  summary: 'End a lease, and delete its keys',
  details: ['Its owner loses every lock, leadership and registration on it. To take only one lock, use "conclave locks release".'],
  examples: [['End the lease of a process that hangs', 'conclave leases revoke 694d7a1c2f3e8b05']],
  arguments: { '<id>': idArgument },
  options: confirmOptions,
  async run({ id }, cli) {
    const lease = await readLease(id, cli);
    const { namespace } = connectionOf(cli.options, cli.terminal.host.env).options;
    const plan = [
      `This ends the lease ${id}, and deletes ${count(lease.keyCount, 'key')}${namespace === undefined ? '' : ' in this namespace, and any that it has in others'}.`,
      lease.keys.slice(0, plannedKeysMax).map((key) => `  ${key}`),
      lease.keyCount > plannedKeysMax && `  and ${lease.keyCount - plannedKeysMax} more`,
    ];
    if (!(await cli.confirm('Revoke it?', plan, { lease }))) return;
    await (await cli.connect()).lease.revoke(numberOf(id), cli.request);
    cli.show({ lease }, `Revoked ${id}.`);
  },
};

export const leases: Command<{ id?: string; limit: number }> = {
  name: 'leases',
  summary: 'List the leases with their remaining time and their keys',
  details: ['Listing needs read permission for the keys of all leases.'],
  examples: [
    ['Which leases are there?', 'conclave leases'],
    ['Which keys end with this one?', 'conclave leases 694d7a1c2f3e8b05'],
  ],
  arguments: { '[id]': { ...idArgument, help: 'Show this lease with all its keys' } },
  options: { '--limit <count>': { help: 'Number of leases to read', default: '200', parse: parseCount }, ...watchOption },
  verbs: [revoke],
  async run({ id, limit }, cli) {
    if (id !== undefined) return await showPolled(cli, { read: () => readLease(id, cli), view: leaseView });
    const { cluster } = await cli.operations();
    const read = async (): Promise<LeaseList> => {
      const list = await cluster.leases({ limit, ...cli.request });
      if (list.problems[0] !== undefined) throw new Failure('denied', list.problems[0].message);
      return list;
    };
    await showPolled(cli, { read, view: (list) => listView(list, limit) });
  },
};

/** Returns a lease with all its keys. */
async function readLease(id: string, cli: Context): Promise<LeaseSummary> {
  const info = await (await cli.connect()).lease.timeToLive(numberOf(id), { keys: true, ...cli.request });
  if (info === undefined) throw new Failure('not-found', `there is no lease ${id}: it may have ended`);
  const { ttlSeconds, grantedTtlSeconds, keys } = info;
  return { id, ttlSeconds, grantedTtlSeconds, keys: keys.toSorted(), keyCount: keys.length };
}

function listView({ leases: shown, count: total }: LeaseList, limit: number): View {
  const rows = shown.map((lease) => [
    lease.id,
    timeLeft(lease),
    duration(lease.grantedTtlSeconds * 1_000),
    lease.keyCount,
    lease.keys[0] === undefined ? null : brief(lease.keys[0]),
  ]);
  return [
    table(['LEASE', 'LEFT', 'TTL', 'KEYS', 'FIRST KEY'], rows, 'There is no lease.'),
    total > limit && tinted('dim', `${limit} of ${count(total, 'lease')} are shown. --limit shows more.`),
  ];
}

function leaseView(lease: LeaseSummary): View {
  return details([
    ['Lease', lease.id],
    ['Left', [timeLeft(lease), ` of ${duration(lease.grantedTtlSeconds * 1_000)}`]],
    lease.keyCount === 0 && ['Keys', 'none'],
    ...lease.keys.map((key, at) => [at === 0 ? 'Keys' : '', key] as const),
  ]);
}

/** A piped `--watch` does not print the countdown. */
function timeLeft({ ttlSeconds }: LeaseSummary): Text {
  return { text: ttlSeconds < 1 ? '0s' : duration(ttlSeconds * 1_000), tone: 'plain', identity: 'left' };
}

function parseId(text: string): string {
  const [, sign, digits] = /^(-?)(?:0x)?0*([\da-f]{1,16})$/i.exec(text) ?? [];
  if (digits === undefined || BigInt(`0x${digits}`) >= 2n ** 63n)
    throw new Error(`"${text}" is not an id in hex, such as 694d7a1c2f3e8b05`);
  return `${sign}${digits.toLowerCase()}`;
}

function numberOf(id: string): bigint {
  return id.startsWith('-') ? -BigInt(`0x${id.slice(1)}`) : BigInt(`0x${id}`);
}
