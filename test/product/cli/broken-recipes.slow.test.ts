// Breaks each recipe in each way that the manual lists, in virtual time, and runs the command of the doctor's finding.
import { EventEmitter, once } from 'node:events';
import { PassThrough } from 'node:stream';
import { campaign, config, flags, lead, lock, register, schedule } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, readLock, semaphore, shards, writeLock } from '@conclave/recipes/kit';
import { type Notice, type Operations, operations } from '@conclave/recipes/operations';
import { type Client, isConclaveError, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
import { Context } from '../../../packages/cli/src/context.ts';
import { Terminal } from '../../../packages/cli/src/output/terminal.ts';
import { parse } from '../../../packages/cli/src/parse.ts';

interface Scene {
  readonly c: TestCluster;
  /** Process that uses the recipe, and is broken. */
  readonly worker: Client;
  /** Healthy process, which is also that of the operator. */
  readonly peer: Client;
  readonly ops: Operations;
  /** Makes the worker's handlers, and its health check, never return. */
  readonly hangs: boolean;
}

type Way = 'dead' | 'hung' | 'cut off' | 'refused' | 'full';

/**
 * Expected result: a finding or notice whose command `cures` it or `shows` a text, or no finding, with the reason.
 * `fault` replaces the usual fault of the way.
 */
type Case = { readonly fault?: (scene: Scene) => Promise<unknown> } & (
  | { readonly code: string; readonly cures: true }
  | { readonly code: string; readonly shows: RegExp }
  | { readonly unseen: string }
);

type Recipe = { readonly [Key in Way]: Case } & {
  use(scene: Scene): Promise<unknown>;
  /** Further cases, each with the way that sets its scene. */
  readonly others?: readonly (readonly [Way, Case])[];
};

const ttlSeconds = 30;
const never = new Promise<never>(() => {});
const background = (work: Promise<unknown>): void => void work.catch(() => {});

/** Usual fault of each way. A worker that hangs keeps its lease, and its handlers never return. */
const faults: Readonly<Record<Way, (scene: Scene) => Promise<unknown>>> = {
  dead: async ({ c, worker }) => c.crash(worker),
  hung: async () => {},
  'cut off': async ({ c, worker }) => c.isolate(worker),
  refused: ({ peer }) => peer.users.revokeRole('worker', 'all'),
  async full({ peer }) {
    try {
      for (;;) await peer.put('ballast', 'x'.repeat(100_000));
    } catch (error) {
      if (!isConclaveError(error, 'no-space')) throw error;
    }
  },
};

const storeFull: Case = { code: 'alarm-nospace', cures: true };
const passesOn: Case = { unseen: 'its lease ends, and the next waiter takes over' };
const leavesNothing: Case = { unseen: 'a process holds nothing in the store, and its own calls fail' };
const keepsValues: Case = { unseen: 'a reader holds nothing that others wait for, and warns in its own log' };
const hasNoHandler: Case = { unseen: 'there is no handler that could hang' };
const isGone = (expected: Case) => ({ dead: expected, 'cut off': expected });

/** Lets the peer ask for something, and give it back at once. */
function ask(turn: Promise<AsyncDisposable>): void {
  background(turn.then((held) => held[Symbol.asyncDispose]()));
}

/** Stores data below the name, before anyone asks for it. */
function blocked(use: (client: Client) => Promise<unknown>): (scene: Scene) => Promise<void> {
  return async ({ peer }) => {
    await peer.put('stock/total', '3');
    background(use(peer));
  };
}

/** Queues as Go's mutex does, which waits for data. Our own locks would reject. */
async function waitAsGo(client: Client): Promise<void> {
  const lease = await client.lease.grant({ ttlSeconds: 60 });
  await client.put(`stock/${lease.id.toString(16)}`, '', { lease });
}

const serve = async ({ signal }: { readonly signal: AbortSignal }) => signal.aborted || (await once(signal, 'abort'));
const schema = z.object({ limit: z.number().default(1) });
const flag = { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' } as const;

const recipes: Readonly<Record<string, Recipe>> = {
  lock: {
    async use({ worker, peer }) {
      await lock(worker, 'report', { ttlSeconds });
      ask(lock(peer, 'report', { ttlSeconds }));
    },
    ...isGone(passesOn),
    hung: { code: 'lock-slow', cures: true },
    refused: { fault: blocked(waitAsGo), code: 'lock-blocked', cures: true },
    full: storeFull,
  },
  'read-write lock': {
    async use({ worker, peer }) {
      await new Promise((isHeld) =>
        background(
          readLock(worker, 'catalog', { ttlSeconds }, () =>
            Promise.resolve()
              .then(isHeld)
              .then(() => never),
          ),
        ),
      );
      background(writeLock(peer, 'catalog', { ttlSeconds }, async () => {}));
    },
    ...isGone(passesOn),
    hung: { code: 'lock-slow', cures: true },
    refused: { fault: blocked(waitAsGo), code: 'lock-blocked', cures: true },
    full: storeFull,
  },
  election: {
    async use({ worker, peer }) {
      await campaign(worker, 'boss', { value: 'worker', ttlSeconds });
      background(campaign(peer, 'boss', { value: 'peer', ttlSeconds }));
    },
    ...isGone(passesOn),
    hung: { unseen: 'a healthy leader also keeps its candidates waiting for good' },
    refused: {
      fault: blocked((client) => lead(client, 'stock', { value: 'peer' }, async (held) => void (await serve(held)))),
      code: 'election-blocked',
      cures: true,
    },
    full: storeFull,
  },
  semaphore: {
    async use({ worker, peer }) {
      await semaphore(worker, 'exports', { limit: 1, ttlSeconds });
      ask(semaphore(peer, 'exports', { limit: 1, ttlSeconds }));
    },
    ...isGone(passesOn),
    hung: { code: 'semaphore-slow', cures: true },
    refused: { fault: ({ ops }) => ops.semaphores.setLimit('exports', 0), code: 'semaphore-closed', cures: true },
    full: storeFull,
  },
  barrier: {
    async use({ worker, peer }) {
      await barrier(worker, 'import', { parties: 2, participant: 'us', ttlSeconds });
      const step = await barrier(peer, 'import', { parties: 2, participant: 'eu', ttlSeconds });
      // The second wait is for a replacement.
      background(step.wait().catch(() => step.wait()));
    },
    ...isGone({ code: 'barrier-slow', shows: /import +barrier +1 of 2 +1 missing/ }),
    hung: { code: 'barrier-slow', shows: /us +working +shop.*worker/ },
    refused: { code: 'barrier-slow', shows: /1 missing/ },
    full: storeFull,
  },
  latch: {
    use: async ({ worker }) => (await latch(worker, 'loaded', { count: 1, ttlSeconds })).join('us'),
    ...isGone({ code: 'latch-participant-lost', cures: true }),
    hung: { unseen: 'its waiters write nothing, and work may take any time' },
    refused: { code: 'latch-participant-lost', cures: true },
    full: storeFull,
  },
  counter: {
    use: async ({ worker }) => (await counter(worker, 'sold')).add(1),
    ...isGone(leavesNothing),
    hung: hasNoHandler,
    refused: { fault: ({ peer }) => peer.put('conclave/counter/1/sold/value', 'many'), code: 'invalid-key', shows: /many/ },
    full: {
      fault: async ({ worker }) => (await counter(worker, 'sold')).add(Number.MAX_SAFE_INTEGER - 1),
      code: 'counter-full',
      cures: true,
    },
  },
  ids: {
    use: async ({ worker }) => (await ids(worker, 'orders')).next(),
    ...isGone(leavesNothing),
    hung: hasNoHandler,
    refused: { fault: ({ peer }) => peer.put('conclave/ids/1/orders/reserved', 'many'), code: 'invalid-key', shows: /many/ },
    full: { fault: ({ ops }) => ops.counters.raise('orders', Number.MAX_SAFE_INTEGER), code: 'ids-used-up', shows: /orders +ids/ },
  },
  'rate limit': {
    use: async ({ worker }) => (await rateLimit(worker, 'mail', { limit: 10, perMs: 1_000 })).take(),
    ...isGone(leavesNothing),
    hung: hasNoHandler,
    refused: leavesNothing,
    full: {
      async fault({ worker, peer }) {
        const both = await Promise.all([worker, peer].map((one) => rateLimit(one, 'fax', { limit: 10, perMs: 3_600_000, batch: 10 })));
        for (const one of both) one.tryTake(10);
      },
      code: 'rate-limit-overdrawn',
      shows: /fax .* exhausted/,
    },
  },
  shards: {
    use: ({ worker, hangs }) => shards(worker, 'tenants', 4, { ttlSeconds }, hangs ? () => never : serve),
    ...isGone({ code: 'shards-without-owner', shows: /died/i }),
    hung: { fault: ({ peer }) => shards(peer, 'tenants', 4, { ttlSeconds }, serve), code: 'shards-stuck', shows: /worker.* moving/ },
    refused: { fault: ({ peer }) => shards(peer, 'tenants', 6, { ttlSeconds }, serve), code: 'shards-disagree', shows: /\(4\).*\(6\)/s },
    full: storeFull,
  },
  queue: {
    async use({ worker, hangs }) {
      const mails = await queue<string>(worker, 'mails', { maxItems: 2 });
      await mails.consume({ ttlSeconds, retries: 0 }, async ({ value }) => {
        if (value === 'bad') throw new Error('no such mailbox');
        if (hangs) await never;
      });
    },
    dead: { fault: (scene) => faults.dead(scene).then(() => addMails(scene, ['a', 'b'])), code: 'queue-unattended', shows: /mails/ },
    'cut off': { fault: (scene) => faults['cut off'](scene).then(() => addMails(scene, ['a'])), code: 'queue-unattended', shows: /mails/ },
    hung: { fault: (scene) => addMails(scene, ['a', 'b']), code: 'queue-slow', shows: /worker/ },
    refused: { fault: (scene) => addMails(scene, ['bad']), code: 'dead-letters', shows: /no such mailbox/ },
    full: {
      async fault({ peer }) {
        const mails = await queue<string>(peer, 'mails', { maxItems: 2 });
        for (const value of ['a', 'b', 'c']) await mails.add(value, { delayMs: 3_600_000 }).catch(() => {});
      },
      code: 'queue-full',
      shows: /mails/,
    },
    others: [
      ['hung', { fault: (scene) => addMails(scene, ['a']), code: 'consumer-hung', shows: /worker.* 1 of 1 .* hung/ }],
      ['refused', { fault: ({ ops }) => ops.queues.pause('mails'), code: 'queue-paused', cures: true }],
    ],
  },
  schedule: {
    use: ({ worker, hangs }) => schedule(worker, 'sync', '* * * * *', { ttlSeconds }, async () => hangs && (await never)),
    ...isGone({ code: 'job-without-process', shows: /sync/ }),
    hung: { code: 'job-overdue', shows: /running/ },
    refused: { code: 'job-overdue', shows: /overdue/ },
    full: storeFull,
  },
  service: {
    use: ({ worker, hangs }) => {
      let checks = 0;
      const health = { check: async () => void (hangs && checks++ > 0 && (await never)), intervalMs: 10_000 };
      return register(worker, 'cart', { id: 'one', address: '10.0.0.7:80', ttlSeconds, drainMs: 0, health });
    },
    ...isGone({ code: 'service-died', shows: /died/i }),
    hung: { code: 'service-down', shows: /health check/ },
    refused: { code: 'service-died', shows: /died/i },
    full: storeFull,
  },
  settings: {
    use: ({ worker }) => config(worker, 'cart', { schema, report: true }),
    ...isGone(keepsValues),
    hung: hasNoHandler,
    refused: { fault: ({ ops }) => ops.config.set('cart', 'limit', 'many', { force: true }), code: 'setting-refused', cures: true },
    full: storeFull,
  },
  flags: {
    async use({ worker, ops }) {
      await ops.flags.set('shop', 'new', flag);
      await flags(worker, 'shop');
    },
    ...isGone(keepsValues),
    hung: hasNoHandler,
    refused: { fault: ({ peer }) => peer.put('conclave/flags/1/shop/flag/new', '{'), code: 'flag-invalid', cures: true },
    full: storeFull,
  },
};

async function addMails({ peer }: Scene, values: readonly string[]): Promise<void> {
  const mails = await queue<string>(peer, 'mails');
  for (const value of values) await mails.add(value);
}

/** Context of a command whose store is a test cluster. */
class VirtualContext extends Context {
  scene!: Scene;

  override async connect(): Promise<Client> {
    return this.scene.peer;
  }

  // This would load modules, for which virtual time does not wait.
  override async operations(): Promise<Operations> {
    return this.scene.ops;
  }
}

/** Runs a line whose names need no quotes, answers its questions with yes, and returns its output. */
async function runLine(line: string, scene: Scene): Promise<string> {
  const stdout = new PassThrough();
  const host = Object.assign(new EventEmitter(), { stdin: new PassThrough(), stdout, stderr: stdout, env: {}, exit() {} });
  const terminal = new Terminal(host, () => {});
  let output = '';
  stdout.on('data', (chunk) => (output += chunk));
  for (const command of line.split(' && ')) {
    const [program, ...words] = command.split(' ');
    const request = parse(words, terminal);
    if (program !== 'conclave' || typeof request === 'number') throw new Error(`${command} is no command`);
    const cli = Object.assign(new VirtualContext({ ...request.common, yes: true }, terminal, new AbortController().signal), { scene });
    await cli.hider();
    await scene.c.run(async () => request.command.run?.(request.input as never, cli), { deadlineMs: Number.POSITIVE_INFINITY });
    await terminal.flush();
    const isGone = /^conclave (services|shards) /.test(command) && output.includes('have died');
    expect(cli.exitCode).toBe(isGone ? 3 : 0);
  }
  return output;
}

async function sceneOf(c: TestCluster, way: Way): Promise<Scene> {
  const processOn = (host: string) => {
    const login = way === 'refused' && { credentials: { username: host === 'peer' ? 'root' : host, password: 'secret' } };
    return c.client({ log: false, identity: { application: 'shop', host, pid: 7 }, ...login });
  };
  if (way === 'refused') await c.run(async () => await enableUsers(await c.client()));
  const peer = await processOn('peer');
  return { c, worker: await processOn('worker'), peer, ops: operations(peer), hangs: way === 'hung' };
}

async function enableUsers(client: Client): Promise<void> {
  await client.roles.add('all');
  await client.roles.grantPermission('all', { type: 'readwrite', target: prefix('') });
  for (const [name, role] of Object.entries({ root: 'root', worker: 'all' })) {
    await client.users.add(name, { password: 'secret' });
    await client.users.grantRole(name, role);
  }
  await client.auth.enable();
}

/** Times after the fault at which the doctor is asked: after the leases have ended, and after a wait has become long. */
const pausesMs = [45_000, 75_000, 240_000];
/** Further time after which a pause has become long. */
const longPauseMs = 600_000;

describe.for(Object.entries(recipes))('%s', ([, recipe]) => {
  const usual = (Object.keys(faults) as Way[]).map((way) => [way, recipe[way]] as const);
  const rows = [...usual, ...(recipe.others ?? [])].map(([way, expected]) => {
    return [`${way}: ${'unseen' in expected ? `no finding, because ${expected.unseen}` : expected.code}`, way, expected] as const;
  });

  test.for(rows)('%s', async ([, way, expected]) => {
    await using c = await cluster({ heartbeatMs: 2_000, electionMs: 10_000, quotaBackendBytes: 1_000_000, bcryptCost: 4 });
    const scene = await sceneOf(c, way);
    const check = async (): Promise<readonly Notice[]> => {
      const { findings, notices = [] } = await c.run(scene.ops.doctor.check());
      return [...findings, ...notices];
    };
    await c.run(recipe.use(scene));
    await c.advance(1_000);
    expect(await check()).toEqual([]);

    await c.run((expected.fault ?? faults[way])(scene));
    const code = 'code' in expected ? expected.code : undefined;
    let findings: readonly Notice[] = [];
    for (const pauseMs of code === 'queue-paused' ? [...pausesMs, longPauseMs] : pausesMs) {
      await c.advance(pauseMs);
      findings = await check();
      if (findings.some((one) => one.code === code)) break;
    }
    if ('unseen' in expected) return expect(findings).toEqual([]);
    expect(findings.map((one) => one.code)).toContain(code);

    const output = await runLine(findings.find((one) => one.code === code)?.command ?? '', scene);
    if ('shows' in expected) return expect(output).toMatch(expected.shows);
    await c.advance(10_000);
    expect((await check()).map((one) => one.code)).not.toContain(code);
  });
});
