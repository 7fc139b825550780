// Tests of the module for NestJS and of the plugin for Fastify. examples.proof.ts has their life cycle in real processes.
import dns from 'node:dns';
import type { AddressInfo } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';
import conclavePlugin from '@conclave/frameworks/fastify';
import {
  Conclave,
  ConclaveHealthIndicator,
  ConclaveModule,
  type ConclaveOptions,
  currentLock,
  InjectClient,
  InjectService,
  InjectSettings,
  Locked,
  Scheduled,
  tokens,
  WhileLeading,
} from '@conclave/frameworks/nestjs';
import { type Config, config, type Discovery, flags, type Leadership, leader, lock, register } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix, put } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { captureWarnings, eventually, freePort, ScratchDir } from '@conclave/testkit';
import { Controller, Get, type INestApplication, Injectable, type ModuleMetadata, Scope, UseGuards } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import Fastify, { type FastifyServerOptions } from 'fastify';
import { defer } from 'rxjs';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { z } from 'zod';

let store: ConclaveServer;
let client: Client;
let base: ConclaveOptions;

beforeEach(async () => {
  store = await startServer();
  client = await connect({ endpoints: 'memory', transport: store.transport });
  base = { name: 'cart', url: 'memory', connect: { transport: store.transport }, drainMs: 0 };
  const listeners = process.listenerCount('SIGTERM');
  // Runs after the applications have closed.
  onTestFinished(async () => {
    await client.close();
    await store.close();
    expect(process.listenerCount('SIGTERM')).toBe(listeners);
  });
});

const instances = async (): Promise<number> => (await client.list(prefix('conclave/services/1/cart/instances/'))).kvs.length;

describe('NestJS', () => {
  let logged: string[];

  async function create(providers: NonNullable<ModuleMetadata['providers']>, options: Partial<ConclaveOptions> = {}) {
    logged = [];
    const note = (line: string): void => void logged.push(line);
    const module = await Test.createTestingModule({ imports: [ConclaveModule.forRoot({ ...base, ...options })], providers })
      .setLogger({ log() {}, warn: note, error: note })
      .compile();
    const app = module.createNestApplication();
    onTestFinished(() => app.close().catch(() => undefined));
    return app;
  }

  test('registers only when the application listens, and leaves when it closes', async () => {
    const app = await (await create([])).init();
    expect([await instances(), app.get(Conclave).registration]).toEqual([0, undefined]);
    await app.listen(0, '127.0.0.1');
    await eventually('it is registered', async () => (await instances()) === 1);
    expect(`http://${app.get(Conclave).registration?.id}`).toBe(await app.getUrl());
    await app.close();
    expect([await instances(), logged]).toEqual([0, []]);
  });

  test('fails a trial of its settings by its health check', async () => {
    const settings = { schema: z.object({ limit: z.number().default(10) }), report: true };
    const check = (): boolean => app.get(Conclave<{ limit: number }>).settings.value.limit > 0;
    const app: INestApplication = await create([], { settings, register: { health: { check, failureThreshold: 1 } } });
    await app.listen(0, '127.0.0.1');
    const conclave = app.get(Conclave);
    await eventually('it is up and reports', () => conclave.registration?.state === 'up' && conclave.settings.state.isReported === true);
    const trial = await operations(client).trials.start('cart', { limit: 0 }, { stages: [1], soakMs: 0 });
    expect((await trial.result).message).toContain('the health check fails: it returned false');
  });

  test.for([Scope.DEFAULT, Scope.TRANSIENT, Scope.REQUEST])('@Locked waits for the lock in the scope %i', async (scope) => {
    @Injectable({ scope })
    class Accounts {
      @Locked((id: number) => `accounts/${id}`)
      async pay(id: number): Promise<string> {
        await nextTurn();
        return `${id} ${currentLock().name}`;
      }
    }
    const held = await lock(client, 'accounts/7');
    const paid = (await (await create([Accounts])).resolve(Accounts)).pay(7);
    await eventually('it waits', async () => (await client.list(prefix('accounts/7/'))).kvs.length === 2);
    await held.release();
    expect(await paid).toBe('7 accounts/7');
    expect(currentLock).toThrow('only while a method with @Locked');
    await expect(new Accounts().pay(7)).rejects.toThrow('@Locked on Accounts.pay needs an instance that Nest has created');
  });

  test('refuses a job that would never run, and one with a wrong pattern', async () => {
    @Injectable({ scope: Scope.REQUEST })
    class PerRequest {
      @Scheduled('report', '0 3 * * *')
      report(): void {}
    }
    class Wrong {
      @Scheduled('report', 'at three')
      report(): void {}
    }
    await expect((await create([PerRequest])).init()).rejects.toThrow('@Scheduled on PerRequest.report would never run');
    await expect((await create([Wrong])).init()).rejects.toThrow('at three');
    await expect((await create([Wrong], { fixed: {} })).init()).rejects.toThrow('at three');
  });

  test('@Scheduled takes an interval, and refuses options in its place', async () => {
    const times: Date[] = [];
    class Sync {
      @Scheduled('sync', { intervalMs: 90 * 60_000 })
      sync(_: unknown, dueAt: Date): void {
        times.push(dueAt);
      }
    }
    await (await create([Sync])).init();
    await operations(client).jobs.run('sync');
    await eventually('the job runs', () => times.length > 0);
    expect((await operations(client).jobs.get('sync')).job.definition?.intervalMs).toBe(90 * 60_000);
    expect(() => Scheduled('0 3 * * *', { retries: 1 } as never)).toThrow('needs a name and a pattern');
  });

  test('app.close() lets an inherited job finish before any hook, and the hooks can use the client', async () => {
    const order: string[] = [];
    const gate = await lock(client, 'gate');
    class Job {
      @InjectClient() client!: Client;
      @Scheduled('report', '0 3 1 1 *')
      async report(): Promise<void> {
        order.push('begins');
        await lock(this.client, 'gate', async () => order.push('ends'));
      }
    }
    class Reports extends Job {
      async onModuleDestroy(): Promise<void> {
        order.push('destroyed');
        await this.client.put('bye', 'yes');
      }
    }
    const app = await (await create([Reports, { provide: 'alias', useExisting: Reports }])).init();
    await operations(client).jobs.run('report');
    await eventually('the job runs', () => order.length > 0);
    const closed = app.close();
    await eventually('the shutdown begins', () => app.get(ConclaveHealthIndicator).isHealthy().conclave.status === 'down');
    await gate.release();
    await closed;
    expect([order, (await client.get('bye'))?.value]).toEqual([['begins', 'ends', 'destroyed'], 'yes']);
  });

  test('@WhileLeading stays the leader after its method has returned, and hands over after an error or at the close', async () => {
    const terms: Leadership[] = [];
    class Failing {
      @WhileLeading('mailer')
      work(): void {
        throw new Error('no mailbox');
      }
    }
    class Mailer {
      @WhileLeading('mailer', { value: 'second' })
      work(leadership: Leadership): void {
        terms.push(leadership);
      }
    }
    const failing = await (await create([Failing])).init();
    expect(await eventually('the error is logged', () => logged[0])).toMatch(/^\[CONCLAVE_LEADER_FAILED\] leading "mailer".*no mailbox/);
    const app = await (await create([Mailer])).init();
    await eventually('the other leads', () => terms.length > 0);
    await failing.close();
    expect([(await leader(client, 'mailer'))?.value, terms.map(({ isHeld }) => isHeld)]).toEqual(['second', [true]]);
    await app.close();
    expect([await leader(client, 'mailer'), terms.map(({ signal }) => signal.aborted)]).toEqual([undefined, [true]]);
  });

  test('refuses subclasses that share an inherited job, and runs an override only as it is declared', async () => {
    class Job {
      @Scheduled('sync', '0 3 * * *')
      work(): void {}
    }
    class Own extends Job {
      @Scheduled('own', '0 4 * * *')
      override work(): void {}
    }
    const shared = await create([class Orders extends Job {}, class Invoices extends Job {}]);
    await expect(shared.init()).rejects.toThrow('Orders.work and Invoices.work both declare the job "sync"');
    await (await create([class Orders extends Job {}, Own])).init();
    expect(logged).toEqual([]);
  });

  test('refuses two methods that lead one election', async () => {
    class Mailer {
      @WhileLeading('leader')
      send(): void {}
      @WhileLeading('leader')
      clean(): void {}
    }
    await expect((await create([Mailer])).init()).rejects.toThrow('Mailer.send and Mailer.clean both declare the election "leader"');
  });

  test('refuses a job on a guard, unless that is also a provider', async () => {
    class Guard {
      canActivate = (): boolean => true;
      @Scheduled('keys', '0 3 * * *')
      refresh(): void {}
    }
    @UseGuards(Guard)
    class Orders {}
    await expect((await create([Orders])).init()).rejects.toThrow('@Scheduled on Guard.refresh would never run');
    await (await create([Orders, Guard])).init();
    expect(logged).toEqual([]);
  });

  test('starts the job of a provider that two modules list', async () => {
    class Job {
      @Scheduled('sync', '0 3 * * *')
      work(): void {}
    }
    const imports = [ConclaveModule.forRoot(base), { module: class Orders {}, providers: [Job] }];
    const app = (await Test.createTestingModule({ imports, providers: [Job] }).compile()).createNestApplication();
    onTestFinished(() => app.close());
    await app.init();
    expect((await operations(client).jobs.list()).jobs).toMatchObject([{ name: 'sync' }]);
  });

  test('starts the job of a class with two tokens, and refuses two instances from factories', async () => {
    class Job {
      @Scheduled('sync', '0 3 * * *')
      work(): void {}
    }
    await (await create([Job, { provide: 'port', useClass: Job }])).init();
    expect(logged).toEqual([]);
    const useFactory = (): Job => new Job();
    const tenants = await create(['a', 'b'].map((provide) => ({ provide, useFactory })));
    await expect(tenants.init()).rejects.toThrow('Job has two instances');
  });

  test('refuses one class under two tokens in two modules, which may give it other dependencies', async () => {
    class Job {
      @Scheduled('sync', '0 3 * * *')
      work(): void {}
    }
    const regions = ['eu', 'us'].map((provide) => ({ module: class Region {}, providers: [{ provide, useClass: Job }] }));
    const module = await Test.createTestingModule({ imports: [ConclaveModule.forRoot(base), ...regions] }).compile();
    const app = module.createNestApplication();
    onTestFinished(() => app.close().catch(() => undefined));
    await expect(app.init()).rejects.toThrow(/Job has two instances.*useExisting/);
  });

  test('gives the health check of a leader its instance, and ends the leadership when it fails', async () => {
    function check(this: Mailer): boolean {
      return this.signal === undefined;
    }
    class Mailer {
      signal: AbortSignal | undefined;
      @WhileLeading('checked', { health: { check, intervalMs: 5 } })
      poll({ signal }: { signal: AbortSignal }): void {
        this.signal = signal;
      }
    }
    const app = await (await create([Mailer])).init();
    await eventually('the leadership ends', () => app.get(Mailer).signal?.aborted === true);
    expect(logged).toEqual([expect.stringContaining('gives up the leadership')]);
    expect(() => app.get(Conclave).lead('other', () => undefined, { health: '/healthz' as never })).toThrow('must be a function');
  });

  test('subscribes to the Observable of each decorated method', async () => {
    const ran = new Set<string>();
    class Calls {
      @WhileLeading('mailer')
      poll(): unknown {
        return defer(async () => ran.add('mailer'));
      }
      @Scheduled('report', '* * * * * *')
      report(): unknown {
        return defer(async () => ran.add('report'));
      }
      @Locked('accounts')
      async pay(): Promise<unknown> {
        return defer(async () => currentLock().isHeld);
      }
    }
    const app = await (await create([Calls])).init();
    expect(await app.get(Calls).pay()).toBe(true);
    await eventually('both have run', () => ran.size === 2);
    expect(logged).toEqual([]);
  });

  test('closes its client after a hook has failed', async () => {
    // Hides the timers of Vitest, which look like the pause before another attempt.
    const spy = vi.spyOn(process, 'getActiveResourcesInfo').mockReturnValue([]);
    onTestFinished(() => spy.mockRestore());
    const app = await create([{ provide: 'db', useValue: { onModuleInit: () => Promise.reject(new Error('no database')) } }]);
    await expect(app.init()).rejects.toThrow('no database');
    await eventually('the client closes', () => app.get(Conclave).client.state.state === 'closed');
  });

  test('answers 503 without details if a lock is busy', async () => {
    @Controller()
    class Cart {
      @Get()
      @Locked('cart', { timeoutMs: 50 })
      async pay(): Promise<void> {}
    }
    await lock(client, 'cart');
    const module = await Test.createTestingModule({ imports: [ConclaveModule.forRoot(base)], controllers: [Cart] }).compile();
    const app = module.createNestApplication({ logger: false });
    onTestFinished(() => app.close());
    await app.listen(0, '127.0.0.1');
    expect(await (await fetch(await app.getUrl())).json()).toEqual({ statusCode: 503, message: 'Service Unavailable' });
  });

  test('says which option is missing for what is injected', async () => {
    class Caller {
      @InjectService('stock') stock!: Discovery;
    }
    await expect(create([Caller])).rejects.toThrow('the option discover of ConclaveModule must list');
    class Reader {
      @InjectSettings() settings!: unknown;
    }
    await expect(create([Reader])).rejects.toThrow('need the option settings of ConclaveModule');
    const root = ConclaveModule.forRootAsync({ useFactory: () => ({ name: 'cart', fixed: {} }) });
    const app = await (await Test.createTestingModule({ imports: [root] }).compile()).init();
    expect(() => app.get(tokens.settings).value).toThrow('set the option settings');
    expect(() => app.get(tokens.flags).boolean('a', true)).toThrow('set the option flags');
    await expect(async () => await lock(app.get(tokens.client), 'a')).rejects.toThrow('a test with fixed values has no client');
  });

  test('forRootAsync takes its options from other providers, and fixed values replace the store', async () => {
    const secrets = { module: class Secrets {}, providers: [{ provide: 'limit', useValue: 5 }], exports: ['limit'] };
    const useFactory = (limit: number): ConclaveOptions => ({
      name: 'cart',
      settings: { schema: z.object({ limit: z.number(), color: z.string() }), defaults: { limit } },
      discover: { stock: { select: { version: '2' } } },
    });
    const root = ConclaveModule.forRootAsync({ imports: [secrets], inject: ['limit'], useFactory, discover: ['stock'] });
    const module = await Test.createTestingModule({ imports: [root] })
      .overrideProvider(tokens.fixed)
      .useValue({ settings: { color: 'red' }, services: { stock: [{ address: 'old' }, { address: 'new', version: '2' }] } })
      .compile();
    await module.init();
    const stock = module.get<Discovery>(tokens.service('stock'));
    expect([module.get(tokens.settings).value, stock.pick().address, stock.pick().address]).toEqual([
      { limit: 5, color: 'red' },
      'new',
      'new',
    ]);
    await module.close();
  });
});

describe('Fastify', () => {
  async function create(options: object = {}, own: FastifyServerOptions = {}) {
    const app = Fastify(own);
    onTestFinished(() => app.close());
    await app.register(conclavePlugin, { ...base, ...options });
    return app;
  }

  test('schedules a job with an interval', async () => {
    const app = await create();
    await app.conclave.schedule('sync', { intervalMs: 90 * 60_000 }, () => undefined);
    await app.listen({ host: '127.0.0.1', port: 0 });
    const definition = await eventually(
      'the job is stored',
      async () => (await operations(client).jobs.list()).jobs[0]?.definition ?? undefined,
    );
    expect(definition.intervalMs).toBe(90 * 60_000);
  });

  test('a request keeps its snapshot of the flags', async () => {
    const app = await create({ flags: 'shop' });
    const shop = await flags(client, 'shop');
    app.get('/', async (request) => {
      const before = request.flags.boolean('new', false);
      await shop.set('new', { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' });
      await eventually('the flag arrives', () => app.conclave.flags.boolean('new', false));
      return [before, request.flags.boolean('new', false)];
    });
    expect((await app.inject('/')).json()).toEqual([false, false]);
    expect((await app.inject('/')).json()).toEqual([true, true]);
  });

  test('still answers while close() drains, also if the plugin is within another', async () => {
    const app = Fastify();
    let conclave: Conclave | undefined;
    await app.register(async (inner) => {
      await inner.register(conclavePlugin, { ...base, drainMs: 2_000 });
      conclave = inner.conclave;
      inner.get('/', () => 'hello');
    });
    await app.listen({ host: '127.0.0.1', port: 0 });
    await eventually('it is registered', () => conclave?.registration !== undefined && instances().then((count) => count === 1));
    const closed = new Promise<void>((resolve) => app.close(resolve));
    expect((await app.inject('/')).body).toBe('hello');
    await closed;
    expect(await instances()).toBe(0);
  });

  describe('in a trial of its settings', () => {
    const schema = z.object({ limit: z.number().default(10) });
    const start = (limit: number, soakMs = 0) => operations(client).trials.start('cart', { limit }, { stages: [1], soakMs });

    /** The regular check runs once, so a later verdict comes from the trial. */
    async function reporting(isHealthy: (limit: number) => boolean, options: object = {}) {
      const health = { check: '/healthz', intervalMs: 3_600_000, failureThreshold: 2 };
      const app = await create({ settings: { schema, report: true }, register: { health }, ...options });
      const settings = app.conclave.settings as Config<z.infer<typeof schema>>;
      app.get('/healthz', (_, reply) => reply.code(isHealthy(settings.value.limit) ? 200 : 503).send());
      for await (const { isReported } of settings.status()) if (isReported) break;
      const listen = async (): Promise<void> => {
        await app.listen({ host: '127.0.0.1', port: 0 });
        await eventually('it is up', () => app.conclave.registration?.state === 'up');
      };
      return { app, settings, listen };
    }

    test('passes before it listens and despite a flake, and fails by its health check', async () => {
      const checked: number[] = [];
      const { app, settings, listen } = await reporting((limit) => {
        const isFlake = limit === 30 && !checked.includes(30);
        checked.push(limit);
        return !isFlake && limit !== 0;
      });
      expect((await (await start(20)).result).outcome).toBe('completed');
      await listen();
      expect((await (await start(30)).result).outcome).toBe('completed');
      const { failedProcess } = await (await start(0)).result;
      expect(failedProcess?.reason).toBe('fails verify: the health check fails: it got the status 503');
      expect(checked.filter((limit) => limit === 0)).toHaveLength(2);
      expect(settings.value.limit).toBe(30);
      expect(app.conclave.registration?.state).toBe('up');
    });

    test('prefers a given verify to its health check', async () => {
      await (await reporting((limit) => limit !== 0, { settings: { schema, report: true, verify: () => true } })).listen();
      expect((await (await start(0)).result).outcome).toBe('completed');
    });

    test('hands over to another process when it drains, before its requests have ended', async () => {
      const first = await reporting(() => true);
      first.app.get('/gate', () => first.app.conclave.lock('gate', async () => 'passed'));
      await first.listen();
      const gate = await lock(client, 'gate');
      // During a soak, half of the remaining processes keep the old value.
      const spared = await config(client, 'cart', { schema, report: true });
      for await (const { isReported } of spared.status()) if (isReported) break;
      const other = await config(client, 'cart', { schema, report: true });
      for await (const { isReported } of other.status()) if (isReported) break;
      await using trial = await start(20, 3_600_000);
      await eventually('the older process has the value', () => first.settings.value.limit === 20);
      await eventually('the soak has begun', () => trial.state.phase === 'soaking');
      // A request that waits holds the shutdown up.
      const { port } = first.app.server.address() as AddressInfo;
      const request = fetch(`http://127.0.0.1:${port}/gate`);
      await eventually('the request waits', async () => (await client.list(prefix('gate/'))).kvs.length === 2);
      const closed = first.app.close();
      await eventually('the other has the value', () => other.value.limit === 20);
      expect(spared.value.limit).toBe(10);
      await gate.release();
      expect(await (await request).text()).toBe('passed');
      await closed;
      expect(trial.state.outcome).toBe('running');
    });
  });

  test('finishes a request on the second address of localhost', async () => {
    const { lookup } = dns;
    const both = ['127.0.0.1', '::1'].map((address) => ({ address, family: address === '::1' ? 6 : 4 }));
    const spy = vi
      .spyOn(dns, 'lookup')
      .mockImplementation(((host: string, options: dns.LookupOptions, done: () => void) =>
        host === 'localhost' && options.all ? Reflect.apply(done, undefined, [null, both]) : lookup(host, options, done)) as never);
    onTestFinished(() => spy.mockRestore());
    const app = await create();
    const gate = await lock(client, 'gate');
    app.get('/', () => app.conclave.lock('gate', async () => 'late'));
    await app.listen({ port: 0 });
    const main = app.server.address() as AddressInfo;
    // A machine without IPv6 has only the main server.
    const { address, port } = (app.addresses() as AddressInfo[]).find((one) => one.address !== main.address) ?? main;
    const answer = fetch(`http://${address === '::1' ? '[::1]' : address}:${port}/`);
    await eventually('the request waits', async () => (await client.list(prefix('gate/'))).kvs.length === 2);
    const closed = app.close();
    await eventually('it has left', async () => (await instances()) === 0);
    await gate.release();
    expect(await (await answer).text()).toBe('late');
    await closed;
  });

  test('answers 503 without details if a lock is busy, unless the application handles the error', async () => {
    using warnings = captureWarnings();
    const app = await create();
    await lock(client, 'cart');
    const pay = (): Promise<void> => app.conclave.lock('cart', async () => undefined, { timeoutMs: 50 });
    app.get('/', pay);
    app.get('/own', { errorHandler: (error, _, reply) => void reply.code(409).send(error.code) }, pay);
    expect((await app.inject('/')).json()).toEqual({ statusCode: 503, error: 'Service Unavailable', message: 'Service Unavailable' });
    expect(await app.inject('/own')).toMatchObject({ statusCode: 409, body: 'lock-timeout' });
    expect(await eventually('the warning', () => warnings.all[0])).toMatchObject({ code: 'CONCLAVE_REQUEST_REFUSED' });
  });

  test('opens a queue and a rate limit with fixed values, and takes a client', async () => {
    const { conclave } = await create({ fixed: {} });
    await (await conclave.queue('mails')).add('ada');
    expect((await conclave.rateLimit('mail', { limit: 1, perMs: 1_000 })).tryTake()).toBe(true);
    expect((await create({ url: undefined, connect: undefined, client })).conclave.client).toBe(client);
  });

  test('runs the body of a lock that follows its options, with fixed values as with a store', async () => {
    for (const options of [{ fixed: {} }, {}]) {
      const { conclave } = await create(options);
      expect(await conclave.lock('pay', { timeoutMs: 60_000 } as never, (() => 'ran') as never)).toBe('ran');
      await conclave.schedule('report', '0 3 * * *', { retries: 1 } as never, (() => {}) as never);
    }
  });

  test.for([null, false])('uses the store, and has no dashboard, if these options are %s', async (off) => {
    const app = await create({ fixed: off, dashboard: off });
    await lock(client, 'gate');
    await expect(app.conclave.lock('gate', async () => 'held', { timeoutMs: 0 })).rejects.toMatchObject({ code: 'lock-timeout' });
  });

  test('stops leading when its port is taken, and leads again when it listens on another', async () => {
    const taken = Number(new URL(await (await create()).listen({ host: '127.0.0.1', port: 0 })).port);
    const app = await create();
    const terms: Leadership[] = [];
    app.conclave.lead('mailer', (leadership) => terms.push(leadership));
    await app.ready();
    await eventually('it leads', () => terms.length === 1);
    await expect(app.listen({ host: '127.0.0.1', port: taken })).rejects.toMatchObject({ code: 'EADDRINUSE' });
    expect(terms[0]?.signal.aborted).toBe(true);
    await app.listen({ host: '127.0.0.1', port: 0 });
    await eventually('it leads again', () => terms[1]?.isHeld);
  });

  test('serves the dashboard only with its token', async () => {
    const token = crypto.randomUUID();
    const app = await create({ dashboard: { path: '/ops', token }, register: false });
    const origin = await app.listen({ host: '127.0.0.1', port: 0 });
    const statuses = [(await fetch(`${origin}/ops?token=${token}`)).status, (await fetch(`${origin}/ops`)).status];
    expect([statuses, await instances()]).toEqual([[200, 401], 0]);
  });

  test('is down once its client is closed', async () => {
    const { conclave } = await create({ flags: 'shop' });
    await conclave.client.close();
    expect(conclave.health()).toEqual({ status: 'down', store: 'closed', message: 'the client is closed' });
  });

  test('stays up without the store, unless that is required', async () => {
    const { conclave } = await create({ flags: 'shop' });
    expect(conclave.health()).toEqual({ status: 'up', store: 'ready' });
    await store.close();
    await eventually('it is down', () => conclave.health({ requireStore: true }).status === 'down');
    expect(conclave.health()).toMatchObject({ status: 'up', message: expect.stringContaining('last known') });
  });

  test.for<[string, Partial<ConclaveOptions>]>([
    ['settings', { settings: { schema: z.object({}), lazy: true } }],
    ['flags', { flags: { project: 'shop', lazy: true } }],
    ['instances', { discover: { stock: { lazy: true } } }],
  ])('is down until its lazy %s have come from the store or the cache', async ([, parts]) => {
    using dir = new ScratchDir('ready');
    await register(client, 'stock', { address: 'stock.test:80', drainMs: 0 });
    const away = { connect: { lazy: true, log: false as const }, url: `127.0.0.1:${await freePort()}` };
    expect((await create({ ...parts, ...away })).conclave.health().status).toBe('down');
    const first = await create({ ...parts, cacheDir: dir.path });
    await eventually('it is up', () => first.conclave.health().status === 'up');
    await first.close();
    expect((await create({ ...parts, ...away, cacheDir: dir.path })).conclave.health().status).toBe('up');
  });

  test('is down while its lazy settings refuse the store', async () => {
    const schema = z.object({ price: z.number().default(1), currency: z.string().default('EUR') });
    await client
      .txn()
      .then(put('conclave/config/1/service/default/cart/price', '"more"'), put('conclave/config/1/service/default/cart/currency', '"YEN"'))
      .commit();
    const { conclave } = await create({ settings: { schema, lazy: true }, connect: { ...base.connect, log: false } });
    await eventually('it has read the store', () => conclave.settings.state.issues.length > 0);
    expect(conclave.health().status).toBe('down');
  });

  test('warns through its logger, or through the process if it has none', async () => {
    using warnings = captureWarnings();
    const lines: string[] = [];
    const unreachable = { register: { address: '0.0.0.0:80' } };
    const logger = { level: 'warn', stream: { write: (line: string) => void lines.push(line) } };
    await (await create(unreachable, { logger })).listen({ host: '127.0.0.1', port: 0 });
    await (await create({ ...unreachable, name: 'quiet' })).listen({ host: '127.0.0.1', port: 0 });
    await eventually('both warn', () => lines.length > 0 && warnings.all.length > 0);
    expect(lines.map((line) => JSON.parse(line))).toMatchObject([{ code: 'CONCLAVE_NOT_REGISTERED' }]);
    expect(warnings.all).toMatchObject([{ code: 'CONCLAVE_NOT_REGISTERED', message: expect.stringContaining('service quiet') }]);
  });

  test.for<[object, string]>([
    [{ name: undefined }, 'needs the name of the service'],
    [{ url: undefined }, 'Is its environment variable set?'],
    [{ setings: {} }, 'did you mean "settings"'],
    [{ connect: '127.0.0.1:1' }, 'pass the address as url'],
    [{ settings: z.object({}) }, 'write settings: { schema }'],
    [{ flags: true }, 'the name of a project'],
    [{ discover: 'stock' }, 'a list of services'],
    [{ register: { weight: -1 } }, 'weight must be'],
    [{ register: { drainMs: 2 } }, 'beside the option register'],
    [{ drainMs: 30_000 }, 'below shutdownTimeoutMs'],
    [{ register: { health: 5 } }, 'health'],
    [{ dashboard: { path: '/ops' } }, 'authorize'],
    [{ dashboard: { token: 'x'.repeat(20) } }, 'dashboard.path'],
    [{ settings: { schema: z.object({ limit: z.number() }) } }, 'limit'],
  ])('refuses wrong options, and says $1', async ([options, message]) => {
    await expect(async () => await Fastify().register(conclavePlugin, { ...base, ...options })).rejects.toThrow(message);
  });
});
