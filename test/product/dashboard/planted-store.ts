/** Store with a secret in every recipe, and the lines of the command that meet these secrets. */
import { campaign, flags, lock, once, register, schedule } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, readLock, semaphore, shards } from '@conclave/recipes/kit';
import type { Operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onTestFinished } from 'vitest';
import type { Command } from '../../../packages/cli/src/command.ts';
import { conclave } from '../../../packages/cli/src/command-tree.ts';

export const planted = 'hunter2';
export const plantedUrl = `amqp://app:${planted}@broker`;

const reason = `moved from ${plantedUrl}`;
const fail = () => Promise.reject(new Error(`login failed with password=${planted}`));
const background = (work: Promise<unknown>): void => void work.catch(() => {});

function untilAborted({ signal }: { readonly signal: AbortSignal }, onStart?: () => void): Promise<unknown> {
  onStart?.();
  return new Promise((end) => signal.addEventListener('abort', end));
}

function pathsBelow({ verbs = [] }: Command, path: readonly string[]): (readonly [string, Command])[] {
  return verbs.flatMap((verb) => [
    ...(verb.run === undefined ? [] : [[[...path, verb.name].join(' '), verb] as const]),
    ...pathsBelow(verb, [...path, verb.name]),
  ]);
}

/** All commands that run, by their words. */
export const commandPaths: ReadonlyMap<string, Command> = new Map(pathsBelow(conclave, []));

interface Planted {
  /** Revision of a secret change. */
  readonly revision: string;
  /** Id of a lease with a secret key. */
  readonly lease: string;
  /** Token of a semaphore's holder. */
  readonly token: string;
}

/** Uses each recipe under a plain name, with secrets in its data and in the labels of its processes, and under a name with a secret. */
export async function plantEverywhere(url: string, ops: Operations): Promise<Planted> {
  const open = async (): Promise<Client> => {
    const client = await connect(url, { log: false, identity: { application: 'shop', host: plantedUrl } });
    onTestFinished(() => client.close());
    return client;
  };
  const client = await open();
  const rival = await open();
  for (const nameOf of [(name: string) => name, (name: string) => `${plantedUrl}/${name}`]) {
    for (const one of [client, rival]) {
      const turns = [
        lock(one, nameOf('stock')),
        campaign(one, nameOf('primary'), { value: plantedUrl }),
        semaphore(one, nameOf('exports'), { limit: 1 }),
      ];
      if (one === client) await Promise.all(turns);
      else turns.forEach(background);
    }
    await new Promise<void>((isHeld) => background(readLock(client, nameOf('catalog'), (held) => untilAborted(held, isHeld))));
    await barrier(client, nameOf('import'), { parties: 2, participant: plantedUrl });
    await (await latch(client, nameOf('loaded'), { count: 3 })).join(plantedUrl);
    await (await counter(client, nameOf('sold'))).add(1);
    await (await ids(client, nameOf('orders'))).next();
    await (await rateLimit(client, nameOf('mail'), { limit: 10, perMs: 3_600_000 })).take();
    await shards(client, nameOf('tenants'), [plantedUrl], (held) => untilAborted(held));
    await once(client, nameOf('migration'), { keepSeconds: 600 }, async () => plantedUrl);
    await once(client, nameOf('repair'), { keepSeconds: 600 }, fail).catch(() => {});
    await schedule(client, nameOf('report'), '0 0 1 1 *', fail);
    await ops.jobs.run(nameOf('report'), { reason });
    await eventually('the run has failed', async () => JSON.stringify(await ops.jobs.list({ name: nameOf('report') })).includes('failed'));
    const mails = await queue(client, nameOf('mails'));
    for (const id of ['dead', 'other']) await mails.add({ password: planted }, { id });
    await mails.consume({ retries: 0 }, fail);
    await eventually('the items are dead', async () => (await mails.counts()).dead === 2);
    for (const id of ['later', 'latest', plantedUrl]) await mails.add(plantedUrl, { id, delayMs: 3_600_000 });
    await ops.queues.pause(nameOf('mails'), { reason });
    await register(client, 'broker', { id: nameOf('one'), address: plantedUrl, metadata: { apiKey: planted }, drainMs: 0 });
  }
  await ops.services.drain('broker', 'one', { reason });
  await ops.semaphores.setLimit('exports', 1, { reason });
  await ops.jobs.pause('report', { reason });
  await ops.config.set({ service: 'cart' }, 'login', plantedUrl, { reason });
  await ops.trials.start({ service: 'cart' }, { apiKey: `${planted}-tried` }, { stages: [1], soakMs: 3_600_000, reason }).then((trial) => {
    background(trial.result);
  });

  const variants = { on: planted, off: `${planted}-off` };
  const targeting = {
    fractional: [
      ['on', 10],
      ['off', 90],
    ],
  };
  await ops.flags.set('shop', 'api-key', { state: 'ENABLED', variants, defaultVariant: 'off', targeting, description: reason });
  await ops.flags.import('shop', { flags: { database: plantedUrl, long: `pg://app:${planted.repeat(20)}@db`, 'api-token': planted } });
  const { revision } = await ops.flags.set('shop', 'api-token', `${planted}-next`, { reason });
  await ops.flags.kill('shop', 'database', { reason });
  await flags(client, 'shop', { defaults: { 'api-key': planted, database: plantedUrl }, report: true });
  await client.put('conclave/flags/1/shop/flag/broken', `{"password":"${planted}"`);
  await client.put(`conclave/counter/1/broken/value`, plantedUrl);

  await client.roles.add('shop');
  await client.roles.grantPermission('shop', { type: 'read', target: plantedUrl });
  await client.users.add('ada', { password: planted });
  await client.users.grantRole('ada', 'shop');
  await client.put('gone', plantedUrl);
  await client.delete('gone');
  await client.put('dsn', plantedUrl);
  const lease = await client.lease.grant({ ttlSeconds: 600 });
  await client.put('db/password', planted, { lease });
  const { semaphores } = await ops.semaphores.list({ name: 'exports' });
  return { revision, lease: lease.id.toString(16), token: `${semaphores[0]?.holders[0]?.token}` };
}

/** Returns the arguments with which each command runs, in the order in which changes are made. A line may end with ` < ` and its input. */
export function linesOf({ revision, lease, token }: Planted): Record<string, readonly string[]> {
  const definition = JSON.stringify({ state: 'ENABLED', variants: { on: `${planted}-new` }, defaultVariant: 'on' });
  return {
    doctor: [''],
    apps: ['', 'shop'],
    status: [''],
    changes: ['', revision],
    'changes undo': [revision],
    'changes redact': [revision],
    locks: ['', 'stock', 'catalog'],
    'locks release': ['stock'],
    lock: ['stock --no-wait -- true'],
    semaphores: ['', 'exports'],
    'semaphores set': ['exports 2'],
    'semaphores reset': ['exports'],
    'semaphores release': [`exports ${token}`],
    leaders: ['', 'primary'],
    'leaders depose': ['primary'],
    lead: ['primary --no-wait -- true'],
    shards: ['', 'tenants', 'tenants --items'],
    jobs: ['', 'report'],
    'jobs resume': ['report'],
    'jobs run': ['report --wait'],
    'jobs pause': ['report'],
    'jobs remove': ['report'],
    'jobs once': [''],
    'jobs forget': ['migration'],
    once: ['migration --keep 10m -- true'],
    queues: ['', 'mails'],
    'queues items': ['mails', 'mails --state dead', 'mails --state delayed'],
    'queues run': ['mails later'],
    'queues remove': ['mails latest'],
    'queues retry': ['mails --id dead'],
    'queues discard': ['mails'],
    'queues pause': ['mails'],
    'queues resume': ['mails'],
    'queues purge': ['mails'],
    services: ['', 'broker', 'broker one'],
    'services weight': ['broker one 5'],
    'services drain': ['broker one'],
    'services restore': ['broker one'],
    config: ['', 'cart'],
    'config show': ['cart'],
    'config why': ['cart apiKey', 'cart login'],
    'config get': ['cart apiKey'],
    'config progress': ['cart'],
    'config history': ['cart'],
    'config export': ['cart'],
    'config promote': ['cart'],
    'config abort': ['cart'],
    'config set': [`cart apiKey ${planted}-new --wait`, `cart login ${plantedUrl}/new`, `cart apiKey ${planted}-bad --wait`],
    'config undo': ['cart'],
    'config import': [`cart - --overwrite < {"limit":5}`],
    'config unset': ['cart login'],
    flags: ['', 'shop'],
    'flags list': ['shop'],
    'flags show': ['shop api-key', 'shop api-token', 'shop database', 'shop long', 'shop broken'],
    'flags eval': ['shop --for ada'],
    'flags history': ['shop'],
    'flags rollout': ['shop api-key 20', 'shop api-key --stages 50%,100% --soak 0s'],
    'flags describe': [`shop api-key ${plantedUrl}`],
    'flags kill': ['shop api-token', 'shop long'],
    'flags revive': ['shop database'],
    'flags create': [`shop secret --file - < ${definition}`],
    'flags set': [`shop api-token ${planted}-set`, `shop database ${plantedUrl}/set`, `shop api-key --file - < ${definition}`],
    'flags undo': ['shop'],
    'flags import': [`shop - --overwrite < {"flags":{"api-token":"${planted}-file","password":"${planted}"}}`],
    'flags remove': ['shop long', 'shop broken'],
    counters: [''],
    'counters set': ['sold 5', 'broken 1'],
    'counters raise': ['orders 100000'],
    'counters remove': ['sold'],
    'rate-limits': [''],
    'rate-limits remove': ['mail'],
    barriers: ['', 'import', 'loaded'],
    'barriers count-down': ['loaded ada'],
    'barriers remove': ['import', 'loaded'],
    'forget service': ['broker'],
    'forget job': ['report'],
    'forget shards': ['tenants'],
    'forget election': ['primary'],
    get: ['dsn', 'db/password', '--prefix conclave/'],
    tree: ['', 'db/', '--search conclave --values', '--deleted'],
    history: ['dsn'],
    put: [`dsn ${plantedUrl}/new`],
    undelete: ['gone'],
    del: ['dsn', '--prefix conclave/counter/'],
    import: [`- < {"key":"db/password","value":"${planted}-imported"}`],
    leases: ['', lease],
    'leases revoke': [lease],
  };
}

/** Arguments of the commands that could stop the cluster, lock the test out, or export secrets on purpose. They run only dry. */
export const plannedLines: Readonly<Record<string, string>> = {
  members: '',
  'members add': 'second http://127.0.0.1:1',
  'members promote': 'default',
  'members update': 'default http://127.0.0.1:1',
  'members remove': 'default',
  'members move-leader': 'default',
  'members downgrade': '',
  alarms: '',
  'alarms disarm': '',
  compact: '2',
  defrag: '',
  backup: 'planted.db',
  access: '',
  'access list': '',
  'access add': 'shop',
  'access rotate': 'shop',
  'access remove': 'shop',
  auth: '',
  'auth enable': '',
  'auth disable': '',
  users: '',
  'users add': 'bob --without-password',
  'users password': 'ada',
  'users grant': 'ada shop',
  'users revoke': 'ada shop',
  'users remove': 'ada',
  roles: '',
  'roles add': 'other',
  'roles grant': 'shop read dsn',
  'roles revoke': 'shop dsn',
  'roles remove': 'shop',
  export: '',
  'flags export': 'shop',
};

/** Commands that show nothing of a store to people: they start a server or the dashboard, use no store, or serve the shell. */
export const withoutStoredText = [
  ...['dev', 'ui', 'serve', 'serve restore', 'serve reset'],
  ...['secret', 'certs authority', 'certs issue', 'completion'],
];
