// Holds all adapters to one life cycle. The example applications run outside the checkout, with Conclave from the packed file.
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { discover, lock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, freePort, sampleOf, within } from '@conclave/testkit';
import { afterAll, beforeAll, describe, test } from 'vitest';
import { Program, run } from '../../release/package/program.ts';

const home = mkdtempSync(join(tmpdir(), 'conclave-frameworks-'));
const nest = (version: string): string[] => ['common', 'core', 'platform-express'].map((name) => `@nestjs/${name}@${version}`);
const shared = ['reflect-metadata@0.2.2', 'zod@4.6.7', '@types/node@26.6.13'];
/** The last two major versions of each framework. A project of NestJS 11 is CommonJS. */
const projects = {
  newest: {
    type: 'module',
    packages: [
      ...nest('12.8.0'),
      '@nestjs/platform-fastify@12.6.3',
      'fastify@5.12.10',
      'express@5.3.0',
      '@types/express@5.0.6',
      'hono@5.0.8',
      '@hono/node-server@2.2.0',
      'node-cron@4.6.2',
    ],
  },
  previous: {
    type: 'commonjs',
    packages: [
      ...nest('11.0.1'),
      '@nestjs/testing@11.0.1',
      'jest@30.5.2',
      'ts-jest@29.4.15',
      'typescript@5.9.3',
      'fastify@4.29.1',
      'express@4.22.3',
      '@types/express@4.17.23',
      'hono@4.13.28',
      '@hono/node-server@1.19.20',
      'node-cron@4.4.1',
    ],
  },
};

interface Example {
  readonly title: string;
  readonly project: keyof typeof projects;
  readonly file: string;
  readonly tickMs?: number;
}

const examples: readonly Example[] = [
  { title: 'NestJS 12', project: 'newest', file: 'dist/nestjs.js' },
  { title: 'NestJS 12 on Fastify', project: 'newest', file: 'dist/nestjs-on-fastify.js' },
  { title: 'NestJS 11', project: 'previous', file: 'dist/nestjs.js' },
  { title: 'Fastify 5', project: 'newest', file: 'dist/fastify.mjs' },
  { title: 'Fastify 4', project: 'previous', file: 'dist/fastify.mjs' },
  { title: 'Express 5 with node-cron 4.6', project: 'newest', file: 'dist/express.mjs', tickMs: 2_000 },
  { title: 'Express 4 with node-cron 4.4', project: 'previous', file: 'dist/express.mjs', tickMs: 2_000 },
  { title: 'Hono 5', project: 'newest', file: 'dist/hono.mjs' },
  { title: 'Hono 4', project: 'previous', file: 'dist/hono.mjs' },
  { title: 'node:http', project: 'newest', file: 'dist/http.mjs' },
];

async function install(name: keyof typeof projects, packed: string): Promise<void> {
  const { type, packages } = projects[name];
  const cwd = join(home, name);
  cpSync('examples/frameworks', cwd, { recursive: true });
  writeFileSync(join(cwd, 'package.json'), JSON.stringify({ name: 'orders', version: '1.0.0', type }));
  await run('npm', ['install', packed, ...shared, ...packages, '--no-audit', '--no-fund', '--prefer-offline', '--loglevel=error'], {
    cwd,
  });
  await run(process.execPath, [resolve('node_modules/@typescript/native/bin/tsc')], { cwd });
}

beforeAll(async () => {
  const packed = join(home, (await run('npm', ['pack', '--silent', '--ignore-scripts', '--pack-destination', home])).trim());
  await Promise.all([install('newest', packed), install('previous', packed)]);
  const compiled = readFileSync(join(home, 'newest', 'dist', 'nestjs.js'), 'utf8').replace(
    'create(AppModule,',
    'create(AppModule, new FastifyAdapter(),',
  );
  writeFileSync(
    join(home, 'newest', 'dist', 'nestjs-on-fastify.js'),
    `import { FastifyAdapter } from '@nestjs/platform-fastify';\n${compiled}`,
  );
}, 900_000);

afterAll(() => rmSync(home, { recursive: true, force: true }));

/** Instances of an example, with a store that starts on request. */
class Deployment implements AsyncDisposable {
  readonly programs: Program[] = [];
  readonly #example: Example;
  readonly #url: string;
  readonly #dir = mkdtempSync(join(home, 'deployment-'));
  #store: { readonly server: AsyncDisposable; readonly client: Client } | undefined;

  constructor(example: Example, port: number) {
    this.#example = example;
    this.#url = `127.0.0.1:${port}`;
  }

  async startStore(): Promise<Client> {
    const server = await startServer({ listen: this.#url, dataDir: join(this.#dir, 'data') });
    this.#store = { server, client: await connect(this.#url) };
    return this.#store.client;
  }

  async stopStore(): Promise<void> {
    await this.#store?.client.close();
    await this.#store?.server[Symbol.asyncDispose]();
  }

  spawn(hasCache = false): Program {
    const cache = join(this.#dir, 'cache');
    mkdirSync(cache, { recursive: true });
    const variables = [`STORE_URL=${this.#url}`, ...(hasCache ? [`CACHE_DIR=${cache}`] : [])];
    const program = new Program(['env', ...variables, process.execPath, this.#example.file], join(home, this.#example.project));
    this.programs.push(program);
    return program;
  }

  async start(hasCache = false): Promise<{ readonly program: Program; readonly address: string }> {
    const program = this.spawn(hasCache);
    const listens = /^listens on (\d+)$/m;
    await program.says(listens);
    return { program, address: `127.0.0.1:${listens.exec(program.output)?.[1]}` };
  }

  /** Returns the times for which any instance has printed that its job `begins` or `ends`, in order. */
  ticks(word: 'begins' | 'ends'): readonly number[] {
    const lines = this.programs.flatMap(({ output }) => [...output.matchAll(new RegExp(`^${word} (\\S+)$`, 'gm'))]);
    return lines.map(([, time = '']) => Date.parse(time)).sort((one, other) => one - other);
  }

  /** Returns all lines that the examples do not print themselves. */
  complaints(): readonly string[] {
    // node-cron prints this if a busy machine delays one process. The tick must still run in another.
    const isLate = /missed execution at/;
    const own = /^(listens on \d+|begins \S+|ends \S+|order \w+|the database is closed|)$/;
    return this.programs.flatMap(({ output }) => output.split('\n')).filter((line) => !own.test(line) && !isLate.test(line));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.programs.map((program) => program.end()));
    await this.stopStore();
  }
}

async function ask(address: string, path = '/', method = 'GET'): Promise<string> {
  const response = await fetch(`http://${address}${path}`, { method });
  return `${response.ok ? '' : `${response.status} `}${await response.text()}`;
}

async function addresses(client: Client): Promise<readonly string[]> {
  const { kvs } = await client.list(prefix('conclave/services/1/orders/instances/'));
  return kvs
    .map(({ value }) => JSON.parse(value) as { address: string; state?: string })
    .map(({ address, state = 'up' }) => `${address} ${state}`);
}

const waiters = async (client: Client, name: string): Promise<number> => (await client.list(prefix(`${name}/`))).kvs.length - 1;

describe.concurrent.each(sampleOf(examples, 1))('$title', (example) => {
  test('three instances restart under traffic, with no failed request, and no tick lost or run twice', async ({ expect }) => {
    await using deployment = new Deployment(example, await freePort());
    const client = await deployment.startStore();
    const first = await Promise.all([deployment.start(), deployment.start(), deployment.start()]);
    const orders = await discover(client, 'orders');
    const isListed = (address: string): boolean => orders.instances.some((one) => one.address === address && one.state === 'up');
    await eventually('all are registered', () => first.every(({ address }) => isListed(address)));

    const served = new Set<string>();
    const failures: unknown[] = [];
    let sent = 0;
    let isOver = false;
    // `call` would hide a refused connection by trying another instance.
    const caller = async (): Promise<void> => {
      while (!isOver) {
        const picked = orders.pick();
        const answer = await ask(picked.address, `/orders/${sent++}`, 'POST').catch((error: unknown) => error);
        picked.done();
        if (answer === 'saved') served.add(picked.address);
        else failures.push(answer);
        if (failures.length > 10) return;
      }
    };
    const traffic = Promise.all([caller(), caller(), caller()]);
    try {
      await eventually('all get requests, and the job runs', () => served.size === 3 && deployment.ticks('ends').length > 0);
      for (const { program } of first) {
        await program.end();
        expect(await program.exited, program.output).toBe(0);
        const { address } = await deployment.start();
        await eventually('the new instance gets requests', () => served.has(address) || failures.length > 0);
      }
      const restartedAt = Date.now();
      await eventually('a later tick', () => deployment.ticks('ends').some((time) => time > restartedAt));
    } finally {
      isOver = true;
      await traffic;
    }
    await Promise.all(deployment.programs.map((program) => program.end()));

    const ticks = deployment.ticks('begins');
    expect(failures).toEqual([]);
    expect(ticks).toEqual(ticks.map((_, at) => (ticks[0] as number) + at * (example.tickMs ?? 1_000)));
    expect(deployment.ticks('ends')).toEqual(ticks);
    expect(deployment.programs.flatMap(({ output }) => output.match(/^order \d+$/gm) ?? [])).toHaveLength(sent);
    expect(deployment.complaints()).toEqual([]);
    console.log(`${example.title}: ${sent} requests, ${ticks.length} ticks`);
  });

  test('on SIGTERM it drains, finishes a request and a job, cleans up, holds nothing and exits with 0', async ({ expect }) => {
    await using deployment = new Deployment(example, await freePort());
    const client = await deployment.startStore();
    const order = await lock(client, 'orders/7');
    const ledger = await lock(client, 'ledger');
    const states: string[] = [];
    client
      .watch(prefix('conclave/services/'))
      .subscribe(({ type, value }) => states.push(type === 'put' ? (JSON.parse(value).state ?? 'up') : 'gone'));
    const { program, address } = await deployment.start();
    await eventually('it registers its address', async () => (await addresses(client)).includes(`${address} up`));
    const answer = ask(address, '/orders/7', 'POST');
    await eventually(
      'the request and the job wait',
      async () => (await waiters(client, 'orders/7')) > 0 && (await waiters(client, 'ledger')) > 0,
    );

    const ended = program.end();
    await eventually('it stops listening', () =>
      ask(address).then(
        (text) => expect(text).toBe('hello'),
        (error) => error.cause?.code === 'ECONNREFUSED',
      ),
    );
    await eventually('it has left', () => states.at(-1) === 'gone');
    expect([...new Set(states)]).toEqual(['up', 'draining', 'gone']);
    await order.release();
    expect(await answer).toBe('saved');
    await ledger.release();
    await ended;

    expect(await program.exited, program.output).toBe(0);
    expect(program.output).toMatch(/\nends \S+\nthe database is closed\n$/);
    expect(deployment.ticks('ends')).toEqual(deployment.ticks('begins'));
    expect(deployment.complaints()).toEqual([]);
    const { kvs } = await client.list(prefix(''));
    expect(kvs.map(({ key }) => key).filter((key) => /^(orders|ledger)\/|\/queue\/|\/instances\//.test(key))).toEqual([]);
  });

  test('without a store it fails with the cause, or starts on its last good state if it has a cache', async ({ expect }) => {
    const port = await freePort();
    await using deployment = new Deployment(example, port);
    await operations(await deployment.startStore()).config.set({ service: 'orders' }, 'greeting', 'good day');
    await (await deployment.start(true)).program.end();
    await deployment.stopStore();

    const refused = deployment.spawn();
    const { program, address } = await deployment.start(true);
    if (/nestjs|fastify/.test(example.file)) await program.says(/starts without the store.*ECONNREFUSED/);
    expect(await ask(address)).toBe('good day');
    expect(await within('the start fails', refused.exited)).toBe(1);
    expect(refused.output).toMatch(new RegExp(`127\\.0\\.0\\.1:${port}.*ECONNREFUSED`));

    const client = await deployment.startStore();
    await eventually('it registers when the store is back', async () => (await addresses(client)).includes(`${address} up`));
  });
});

test('Jest tests a module of NestJS 11 without a server, configured as the CLI of Nest does', async ({ expect }) => {
  const cwd = join(home, 'previous');
  const jest = { testRegex: '.spec.ts$', transform: { '^.+\\.(t|j)s$': 'ts-jest' }, testEnvironment: 'node' };
  writeFileSync(join(cwd, 'package.json'), JSON.stringify({ name: 'orders', scripts: { test: 'jest' }, jest }));
  const compilerOptions = { module: 'nodenext', target: 'es2023', isolatedModules: true, experimentalDecorators: true };
  writeFileSync(join(cwd, 'tsconfig.json'), JSON.stringify({ compilerOptions }));
  const spec = `import { ConclaveModule, InjectFlags } from '@conclave/frameworks/nestjs';
    import type { Flags } from '@conclave/recipes';
    import { Injectable } from '@nestjs/common';
    import { Test } from '@nestjs/testing';

    @Injectable()
    class Cart {
      constructor(@InjectFlags() readonly flags: Flags) {}
    }

    test('reads a flag', async () => {
      const root = ConclaveModule.forRoot({ name: 'cart', flags: 'shop', fixed: { flags: { new: true } } });
      const module = await Test.createTestingModule({ imports: [root], providers: [Cart] }).compile();
      expect(module.get(Cart).flags.boolean('new', false)).toBe(true);
      await module.close();
    }, 60_000);`;
  writeFileSync(join(cwd, 'cart.spec.ts'), spec);
  expect(await run('npm', ['test'], { cwd })).toContain('1 passed');
});
