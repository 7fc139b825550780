// Tests of passwords and tokens with real servers. Tokens expire after one or two seconds, while calls, watches and leases continue.
import { generateKeyPairSync } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Auth, type Init, type MethodDescriptor, Permission_Type, RangeRequest } from '@conclave/protocol';
import { type ConnectOptions, connect, type Lease, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import {
  type EtcdLine,
  etcdBinary,
  eventually,
  launchEtcd,
  launchServer,
  RawClient,
  type RunningProcess,
  ScratchDir,
  TcpProxy,
  targetTitle,
} from '@conclave/testkit';
import { systemRuntime, type Transport } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';

/** Time after which every unused token has expired. */
const tokensExpiredMs = 2_500;

/** TTL of all leases. They are renewed every three seconds, when the token has expired, and survive a stall of six. */
const ttlSeconds = 9;

interface Target {
  readonly name: string;
  /** Undefined for our server. */
  readonly line: EtcdLine | undefined;
  readonly tokens: 'simple' | 'jwt';
  readonly skip: string | undefined;
}

const targets: readonly Target[] = [
  ...(['simple', 'jwt'] as const).map((tokens) => ({
    name: `conclave-server with ${tokens} tokens`,
    line: undefined,
    tokens,
    skip: undefined,
  })),
  ...(['3.5', '3.4'] as const).flatMap((line) => {
    const skip = etcdBinary(line, 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined;
    return (['simple', 'jwt'] as const).map((tokens) => ({ name: `etcd ${line} with ${tokens} tokens`, line, tokens, skip }));
  }),
];

// Generated before the tests: it blocks the event loop, which renews their leases.
const { privateKey, publicKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });

const root = { username: 'root', password: 'of all evil' };
const user = { username: 'app', password: 'secret' };

/** Changes users and permissions as root. Requests a new token for each call. */
class Administrator implements Disposable {
  readonly #raw: RawClient;

  constructor(address: string) {
    this.#raw = new RawClient(grpcTransport({ runtime: systemRuntime() })(address));
  }

  async do<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<void> {
    const attempt = async () => {
      const login = await this.#raw.unary(Auth.methods.authenticate, { name: root.username, password: root.password });
      const token = login.response?.token;
      return this.#raw.unary(method, request, token === undefined ? {} : { metadata: { token } });
    };
    let result = await attempt();
    // On a busy machine, the token may have expired before it arrives.
    for (let n = 0; n < 20 && result.message === 'etcdserver: invalid auth token'; n++) result = await attempt();
    if (result.code !== 0) throw new Error(`${method.path}: ${result.message}`);
  }

  /** Adds `user`, who may read and write keys with the prefix `app/`, and `root`. Then enables authentication. */
  async setUp(): Promise<void> {
    await this.do(Auth.methods.userAdd, { name: root.username, password: root.password });
    await this.do(Auth.methods.roleAdd, { name: 'root' });
    await this.do(Auth.methods.userGrantRole, { user: root.username, role: 'root' });
    await this.do(Auth.methods.userAdd, { name: user.username, password: user.password });
    await this.do(Auth.methods.roleAdd, { name: 'app' });
    const perm = { permType: Permission_Type.READWRITE, key: Buffer.from('app/'), rangeEnd: Buffer.from('app0') };
    await this.do(Auth.methods.roleGrantPermission, { name: 'app', perm });
    await this.do(Auth.methods.userGrantRole, { user: user.username, role: 'app' });
    await this.enable();
  }

  enable(): Promise<void> {
    return this.do(Auth.methods.authEnable, {});
  }

  disable(): Promise<void> {
    return this.do(Auth.methods.authDisable, {});
  }

  [Symbol.dispose](): void {
    this.#raw.connection.close();
  }
}

/** Returns a transport that counts the requests by method. It drops the probes of watches, which would keep a simple token from expiring. */
function countingTransport(): { readonly transport: Transport; count(method: string): number } {
  const inner = grpcTransport({ runtime: systemRuntime() });
  const paths: string[] = [];
  return {
    count: (method) => paths.filter((path) => path.endsWith(`/${method}`)).length,
    transport: (address) => {
      const connection = inner(address);
      const { unary, stream } = connection;
      return Object.assign(connection, {
        unary: (...call: Parameters<typeof unary>) => {
          const [path, request, { deadline }] = call;
          if (path.endsWith('/Range') && RangeRequest.decode(request).keysOnly && deadline !== undefined) return { cancel() {} };
          paths.push(path);
          return unary.apply(connection, call);
        },
        stream: (...call: Parameters<typeof stream>) => {
          paths.push(call[0]);
          return stream.apply(connection, call);
        },
      });
    },
  };
}

const pause = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** Resolves once the server has accepted another renewal of a lease. Rejects if the lease is lost. */
async function nextRenewal(lease: Lease): Promise<void> {
  const expiry = (): number => performance.now() + lease.remaining();
  const before = expiry();
  await eventually('the lease is renewed or lost', () => lease.state !== 'held' || expiry() > before + 1_000);
  expect(lease.state).toBe('held');
}

// The first start of a server loads modules, which also blocks the event loop.
beforeAll(async () => (await startServer({ listen: '127.0.0.1:0' })).close());

// The tests mostly wait for tokens to expire, so they run at the same time.
describe.concurrent.each(targets)('authentication', (target) => {
  const { line, tokens, skip } = target;
  describe.skipIf(skip !== undefined)(`on ${targetTitle(target)}`, () => {
    let files: ScratchDir;
    let server: RunningProcess;
    let authToken = 'simple';
    // etcd checks once a second whether simple tokens have expired, and rounds the expiry time of a JWT down to a second.
    const authTokenTtlSeconds = tokens === 'simple' && line !== undefined ? 1 : 2;

    /** Starts a process with fast password checks, and tokens that live one to two seconds. */
    function launch(): Promise<RunningProcess> {
      const flags = ['--bcrypt-cost', '4', '--auth-token', authToken, '--auth-token-ttl', `${authTokenTtlSeconds}`];
      return line === undefined ? launchServer({ flags }) : launchEtcd({ version: line, flags });
    }

    /** Starts a server for a test that changes users or roles, which would end the JWTs of other tests. */
    async function startOwn(): Promise<AsyncDisposable & { readonly address: string }> {
      if (line !== undefined) return launch();
      const own = await startServer({ listen: '127.0.0.1:0', bcryptCost: 4, authToken, authTokenTtlSeconds });
      return { address: own.endpoints[0]!, [Symbol.asyncDispose]: () => own.close() };
    }

    const connectAs = (credentials: ConnectOptions['credentials'], options: Partial<ConnectOptions> = {}) =>
      connect({ endpoints: server.address, credentials, deadlineMs: 60_000, keepaliveTimeoutMs: 60_000, ...options });

    beforeAll(async () => {
      files = new ScratchDir('tokens');
      if (tokens === 'jwt') {
        const privateFile = join(files.path, 'jwt.key');
        const publicFile = join(files.path, 'jwt.pub');
        writeFileSync(privateFile, privateKey.export({ type: 'pkcs1', format: 'pem' }));
        writeFileSync(publicFile, publicKey.export({ type: 'spki', format: 'pem' }));
        authToken = `jwt,pub-key=${publicFile},priv-key=${privateFile},sign-method=RS256,ttl=${authTokenTtlSeconds}s`;
      }
      server = await launch();
      using administrator = new Administrator(server.address);
      await administrator.setUp();
    });
    afterAll(async () => {
      await server?.[Symbol.asyncDispose]();
      files[Symbol.dispose]();
    });

    describe('a client with a password', () => {
      test('has the permissions of its user', async () => {
        await using client = await connectAs(user);
        await client.put('app/k', 'v');
        expect((await client.get('app/k'))?.value).toBe('v');
        await expect(client.put('other', 'v')).rejects.toMatchObject({ code: 'permission-denied', outcome: 'not-applied' });
        const watching = (async () => {
          for await (const _ of client.watch('other')) expect.unreachable('an event');
        })();
        await expect(watching).rejects.toMatchObject({ code: 'permission-denied' });
      });

      test('can request watch progress, although only root may read the version of the server', async () => {
        await using client = await connectAs(user);
        const watch = client.watch('app/progress');
        const watching = watch.subscribe();
        const { revision } = await client.put('app/progress', 'v');
        const progress = watch.requestProgress();
        if (line === '3.4') await expect(progress).rejects.toMatchObject({ code: 'unimplemented' });
        else expect(await progress).toBeGreaterThanOrEqual(revision);
        watching.unsubscribe();
      });

      test('fails to connect at once if the password is wrong', async () => {
        const counted = countingTransport();
        const connecting = connectAs({ ...user, password: 'wrong' }, { transport: counted.transport });
        await expect(connecting).rejects.toMatchObject({ code: 'authentication-failed' });
        expect(counted.count('Authenticate')).toBe(1);
      });

      test('fails on the first call if it connects lazily and the password is wrong', async () => {
        await using client = await connectAs({ ...user, password: 'wrong' }, { lazy: true });
        await expect(client.put('app/k', 'v')).rejects.toMatchObject({ code: 'authentication-failed', outcome: 'not-applied' });
      });

      test('takes snapshots, scans keys and follows views after its token has expired', async () => {
        await using client = await connectAs(root);
        for (let n = 0; n < 20; n++) await client.put(`app/scanned/${n}`, 'v');
        await using view = await client.view(prefix('app/scanned/'));
        const stored = await view.get('app/scanned/20', { atLeast: (await client.put('app/scanned/20', 'v')).revision });
        expect(stored?.value).toBe('v');
        await pause(tokensExpiredMs);
        let bytes = 0;
        for await (const part of client.maintenance.at(server.address).snapshot()) bytes += part.length;
        expect(bytes).toBeGreaterThan(1_000);
        await pause(tokensExpiredMs);
        let count = 0;
        for await (const _ of client.scan(prefix('app/scanned/'), { pageSize: 5 })) count += 1;
        expect(count).toBe(21);
        const { revision } = await client.put('app/scanned/21', 'v');
        await view.reach({ atLeast: revision });
        expect(view.size).toBe(22);
      });

      test('does not request a new token for each of many calls that fail because the old one has expired', async () => {
        const counted = countingTransport();
        await using client = await connectAs(user, { transport: counted.transport });
        await pause(tokensExpiredMs);
        await Promise.all(Array.from({ length: 50 }, (_, n) => client.put(`app/many/${n}`, 'v')));
        // The client logs in to connect, and once for all calls. On a busy machine, that token may expire before all are sent again.
        expect(counted.count('Authenticate')).toBeGreaterThanOrEqual(2);
        expect(counted.count('Authenticate')).toBeLessThan(10);
        expect((await client.list(prefix('app/many/'))).kvs.map(({ version }) => version)).toEqual(Array.from({ length: 50 }, () => 1n));
      });
    });

    test('calls fail without credentials', async () => {
      await using client = await connectAs(undefined);
      await expect(client.put('app/k', 'v')).rejects.toMatchObject({ code: 'user-empty', outcome: 'not-applied' });
    });

    describe('a client with a token of the application', () => {
      async function issueToken(): Promise<string> {
        const raw = new RawClient(grpcTransport({ runtime: systemRuntime() })(server.address));
        const { response } = await raw.unary(Auth.methods.authenticate, { name: user.username, password: user.password });
        raw.connection.close();
        return response?.token ?? '';
      }

      test('has the permissions of the token, and asks the application for another when it expires', async () => {
        const counted = countingTransport();
        let requests = 0;
        const token = (): Promise<string> => {
          requests++;
          return issueToken();
        };
        await using client = await connectAs({ token }, { transport: counted.transport });
        await client.put('app/k', 'v');
        await expect(client.put('other', 'v')).rejects.toMatchObject({ code: 'permission-denied' });
        const seen: string[] = [];
        client.watch('app/watched', { startRevision: 1n }).subscribe(({ value }) => seen.push(value));
        await pause(tokensExpiredMs);
        await client.put('app/watched', 'later');
        await eventually('the event', () => seen.at(-1) === 'later');
        expect(requests).toBeGreaterThan(1);
        expect(counted.count('Authenticate')).toBe(0);
      });

      test('fails after the token has expired, if the token is constant', async () => {
        // On a busy machine, a token may expire before its first use.
        await using client = await eventually('a new token is accepted', async () => {
          const fresh = await connectAs({ token: await issueToken() }, { lazy: true });
          return fresh.put('app/k', 'v').then(
            () => fresh,
            () => fresh.close().then(() => undefined),
          );
        });
        await pause(tokensExpiredMs);
        await expect(client.put('app/k', 'v')).rejects.toMatchObject({ code: 'authentication-failed', outcome: 'not-applied' });
      });

      test('fails if the token is invalid', async () => {
        const write = async (): Promise<void> => {
          await using client = await connectAs({ token: 'nonsense' });
          await client.put('app/k', 'v');
        };
        await expect(write()).rejects.toMatchObject({ code: 'authentication-failed', outcome: 'not-applied' });
      });
    });

    test('watches miss no event and leases are kept while tokens expire, users change and connections break', async () => {
      await using own = await startOwn();
      using administrator = new Administrator(own.address);
      await administrator.setUp();
      await using proxy = await TcpProxy.to(own.address);
      const counted = countingTransport();
      await using client = await connectAs(user, { endpoints: proxy.address, transport: counted.transport });
      await using writer = await connectAs(root, { endpoints: own.address });
      const lease = await client.lease.grant({ ttlSeconds });
      await client.put('app/leased', 'v', { lease });
      // This client only renews its lease.
      const countedIdle = countingTransport();
      await using idle = await connectAs(user, { endpoints: own.address, transport: countedIdle.transport });
      const idleLease = await idle.lease.grant({ ttlSeconds });

      const { revision } = await writer.put('app/e/first', '');
      const watches: { readonly from: bigint; readonly seen: bigint[]; failure?: unknown; end(): void }[] = [];
      /** Creates a watch. After the first, each is created on a stream that was opened with an older token. */
      const watch = (from: bigint): void => {
        const record: (typeof watches)[number] = { from, seen: [], end: () => subscription.unsubscribe() };
        watches.push(record);
        const subscription = client.watch(prefix('app/e/'), { startRevision: from }).subscribe({
          next: (event) => record.seen.push(event.revision),
          error: (error: unknown) => {
            record.failure = error;
          },
        });
      };
      watch(revision + 1n);

      const written: bigint[] = [];
      let isOver = false;
      const writing = (async () => {
        for (let n = 0; !isOver; n++) {
          written.push((await writer.put(`app/e/${n % 7}`, `${n}`)).revision);
          await pause(20);
        }
      })();
      for (let round = 0; round < 3; round++) {
        // A renewal in the middle of a shorter pause would keep a simple token valid.
        await pause(2 * tokensExpiredMs);
        watch(written.at(-1) ?? revision + 1n);
        await pause(200);
        await administrator.do(Auth.methods.userAdd, { name: `user ${round}`, password: 'p' });
        watch(written.at(-1) ?? revision + 1n);
        await pause(200);
        await client.put(`app/mine/${round}`, 'v');
        if (round === 1) proxy.cut();
        await client.get(`app/mine/${round}`);
      }
      isOver = true;
      await writing;
      const last = written.at(-1) ?? 0n;
      await eventually('all watches receive the last event', () => watches.every(({ seen }) => seen.at(-1) === last)).finally(() => {
        expect(watches.map(({ failure }) => failure)).toEqual(watches.map(() => undefined));
      });
      for (const { from, seen } of watches) expect(seen).toEqual(written.filter((at) => at >= from));
      for (const { end } of watches) end();

      for (const { id, state } of [lease, idleLease]) {
        expect(state).toBe('held');
        expect((await writer.lease.timeToLive(id))?.ttlSeconds).toBeGreaterThan(0);
      }
      expect((await client.get('app/leased'))?.lease).toBe(lease.id);
      expect(counted.count('Authenticate')).toBeGreaterThanOrEqual(3);
      // etcd 3.4 does not check the token of lease renewals.
      if (line !== '3.4') await eventually('two more streams of renewals', () => countedIdle.count('LeaseKeepAlive') >= 3);
    });

    test('calls, watches and leases continue when authentication is enabled or disabled', async () => {
      await using open = await startOwn();
      using administrator = new Administrator(open.address);
      await using client = await connectAs(user, { endpoints: open.address });
      const lease = await client.lease.grant({ ttlSeconds });
      const seen: string[] = [];
      const subscription = client.watch(prefix('app/'), { startRevision: 1n }).subscribe((event) => seen.push(event.value));
      await client.put('app/k', 'open', { lease });
      await administrator.setUp();
      await client.put('app/k', 'guarded');
      await nextRenewal(lease);
      await administrator.disable();
      await client.put('app/k', 'open again');
      await nextRenewal(lease);
      await administrator.enable();
      await client.put('app/k', 'guarded again');
      await eventually('all events', () => seen.at(-1) === 'guarded again').finally(() => subscription.unsubscribe());
      expect(seen).toEqual(['open', 'guarded', 'open again', 'guarded again']);
      expect(lease.state).toBe('held');
    });

    // etcd 3.4 does not check the token of lease renewals.
    test.skipIf(line === '3.4')(
      'a lease is lost if its user may no longer write one of the attached keys, and other leases are kept',
      async () => {
        await using own = await startOwn();
        using administrator = new Administrator(own.address);
        await administrator.setUp();
        const old = { key: Buffer.from('old/'), rangeEnd: Buffer.from('old0') };
        await administrator.do(Auth.methods.roleGrantPermission, { name: 'app', perm: { permType: Permission_Type.READWRITE, ...old } });
        await using client = await connectAs(user, { endpoints: own.address });
        const leases = await Promise.all(Array.from({ length: 6 }, () => client.lease.grant({ ttlSeconds })));
        for (const [at, lease] of leases.entries()) await client.put(`${at % 2 === 0 ? 'old' : 'app'}/${at}`, 'v', { lease });
        await administrator.do(Auth.methods.roleRevokePermission, { role: 'app', ...old });
        const states = (): string => leases.map(({ state }) => state).join(' ');
        await eventually('half of the leases are lost', () => states().split('lost').length === 4);
        await Promise.all(leases.filter(({ state }) => state === 'held').map(nextRenewal));
        expect(states()).toBe('lost held lost held lost held');
        expect(leases[0]?.signal.reason).toMatchObject({ code: 'lease-lost', cause: { code: 'permission-denied' } });
      },
    );

    test('a compacted watch is relisted with a new token, and fails when its user may no longer read', async () => {
      await using own = await startOwn();
      await using proxy = await TcpProxy.to(own.address);
      using administrator = new Administrator(own.address);
      await administrator.setUp();
      await using writer = await connectAs(root, { endpoints: own.address });
      await using client = await connectAs(user, { endpoints: proxy.address });
      await writer.put('app/gone', 'v');
      const seen: string[] = [];
      let failure: unknown;
      client.watch(prefix('app/'), { onCompacted: 'relist', notifyCreated: true }).subscribe({
        next: (emitted) => seen.push('kv' in emitted ? `${emitted.type} ${emitted.key} ${emitted.isSynthesised}` : emitted.type),
        error: (error: unknown) => {
          failure = error;
        },
      });
      await eventually('the watch is created', () => seen.length === 1);
      await proxy.refuse();
      await writer.delete('app/gone');
      await writer.compact((await writer.put('app/new', 'v')).revision);
      await pause(tokensExpiredMs);
      await proxy.accept();
      await eventually('the watch is relisted', () => seen.length === 4);
      expect(seen).toEqual(['created', 'resync', 'put app/new true', 'delete app/gone true']);

      await proxy.refuse();
      await administrator.do(Auth.methods.roleRevokePermission, { role: 'app', key: Buffer.from('app/'), rangeEnd: Buffer.from('app0') });
      await writer.compact((await writer.put('app/new', 'w')).revision);
      await proxy.accept();
      await eventually('the watch fails', () => failure !== undefined);
      expect(failure).toMatchObject({ code: 'permission-denied' });
      expect(seen).toHaveLength(4);
    });

    test('calls and watches fail after the password has changed and the token has expired', async () => {
      await using own = await startOwn();
      using administrator = new Administrator(own.address);
      await administrator.setUp();
      const counted = countingTransport();
      await using client = await connectAs(user, { endpoints: own.address, transport: counted.transport });
      await client.put('app/k', 'v');
      await administrator.do(Auth.methods.userChangePassword, { name: user.username, password: 'changed' });
      await pause(tokensExpiredMs);
      await expect(client.put('app/k', 'v')).rejects.toMatchObject({ code: 'authentication-failed', outcome: 'not-applied' });
      const watching = (async () => {
        for await (const _ of client.watch('app/k', { startRevision: 1n })) expect.unreachable('an event');
      })();
      await expect(watching).rejects.toMatchObject({ code: 'authentication-failed' });
      const requested = counted.count('Authenticate');
      await pause(500);
      expect(counted.count('Authenticate')).toBe(requested);
      await administrator.do(Auth.methods.userChangePassword, { name: user.username, password: user.password });
      await client.put('app/k', 'v');
    });
  });
});
