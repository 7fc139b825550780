import {
  AuthenticateRequest,
  AuthenticateResponse,
  LeaseGrantRequest,
  LeaseGrantResponse,
  LeaseKeepAliveRequest,
  LeaseKeepAliveResponse,
  PutResponse,
  RangeResponse,
  WatchRequest,
  WatchResponse,
} from '@conclave/protocol';
import type { ConnectOptions } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, type ScriptedStream, scriptedClient } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const credentials = { username: 'user', password: 'secret' };
const invalidToken = { code: 16, message: 'etcdserver: invalid auth token' };
const oldRevision = { code: 3, message: 'etcdserver: revision of auth store is old' };
/** The same error from etcd 3.4.0 to 3.4.18, 3.5.0 and 3.5.1. */
const oldHeader = { code: 2, message: 'auth: revision in header is old' };
const noName = { code: 3, message: 'etcdserver: user name is empty' };
const wrongPassword = { code: 3, message: 'etcdserver: authentication failed, invalid user ID or password' };
const notEnabled = { code: 9, message: 'etcdserver: authentication is not enabled' };

type Refusal = typeof invalidToken;

/** A server that accepts only its last token, until `revoke` is called. */
class AuthServer {
  readonly logins: ScriptedCall[] = [];
  readonly calls: ScriptedCall[] = [];
  token = 0;
  refusal: Refusal = invalidToken;
  loginMs = 100;
  /** Error for logins; undefined to return a token. */
  loginFailure: Refusal | undefined;
  takesNone = false;
  readonly #scripted: { runtime: ScriptedClient['runtime'] };

  constructor(runtime: ScriptedClient['runtime']) {
    this.#scripted = { runtime };
  }

  revoke(): void {
    this.token++;
  }

  takes(exchange: ScriptedCall | ScriptedStream): boolean {
    return !this.takesNone && (this.loginFailure === notEnabled || exchange.options.metadata?.['token'] === `t${this.token}`);
  }

  onCall(call: ScriptedCall): void {
    if (call.path.endsWith('/Authenticate')) {
      this.logins.push(call);
      this.#scripted.runtime.timer(this.loginMs, () => {
        if (this.loginFailure !== undefined) call.end(this.loginFailure.code, this.loginFailure);
        else call.reply(AuthenticateResponse.encode({ token: `t${++this.token}` }));
      });
      return;
    }
    this.calls.push(call);
    if (!this.takes(call)) call.end(this.refusal.code, this.refusal);
    else if (call.path.endsWith('/LeaseGrant')) call.reply(LeaseGrantResponse.encode(LeaseGrantRequest.decode(call.request)));
    else if (call.path.endsWith('/Range')) call.reply(RangeResponse.encode({ header: { revision: 7 }, count: 3 }));
    else call.reply(PutResponse.encode({ header: { revision: 7 } }));
  }
}

async function authenticated(
  options: Partial<ConnectOptions> = {},
  change: (server: AuthServer) => void = () => {},
): Promise<ScriptedClient & { readonly server: AuthServer }> {
  let server: AuthServer | undefined;
  const scripted = await scriptedClient({
    credentials,
    ...options,
    prepare: (script) => {
      const made = new AuthServer(script.runtime as ScriptedClient['runtime']);
      server = made;
      change(made);
      script.onCall = (call) => made.onCall(call);
    },
  });
  return { ...scripted, server: server as AuthServer };
}

async function rejection({ runtime }: ScriptedClient, promise: Promise<unknown>): Promise<unknown> {
  return runtime.run(promise.then(() => expect.unreachable('it resolved')).catch((error: unknown) => error));
}

describe('connecting with credentials', () => {
  test('logs in without a token, and sends the new token with each call', async () => {
    const { runtime, client, server } = await authenticated();
    expect(server.logins).toHaveLength(1);
    expect(AuthenticateRequest.decode(server.logins[0]?.request ?? new Uint8Array())).toMatchObject({ name: 'user', password: 'secret' });
    expect(server.logins[0]?.options.metadata).toBeUndefined();
    await runtime.run(client.put('k', 'v'));
    expect(server.calls.map((call) => call.options.metadata)).toEqual([{ token: 't1' }]);
    await client.close();
    expect(runtime.pendingTimers).toBe(0);
  });

  test('connecting fails at once with a wrong password', async () => {
    const promise = authenticated({}, (server) => {
      server.loginFailure = wrongPassword;
    });
    await expect(promise).rejects.toMatchObject({ code: 'authentication-failed', outcome: 'not-applied' });
  });

  test('connecting fails at its deadline when the login gets no response', async () => {
    const promise = authenticated({ deadlineMs: 400 }, (server) => {
      server.loginMs = 3_600_000;
    });
    await expect(promise).rejects.toMatchObject({ code: 'deadline-exceeded', message: expect.stringContaining('authenticated') });
  });

  test('sends no token while authentication is disabled, and one after it is enabled', async () => {
    const { runtime, client, server } = await authenticated({}, (it) => {
      it.loginFailure = notEnabled;
    });
    await runtime.run(client.put('k', 'v'));
    expect(server.calls[0]?.options.metadata).toEqual({});
    server.loginFailure = undefined;
    server.refusal = noName;
    await runtime.run(client.put('k', 'v'));
    expect(server.calls.at(-1)?.options.metadata).toEqual({ token: 't1' });
  });

  test.each([{ username: '', password: 'x' }, { token: '' }])('rejects empty credentials: %o', async (nobody) => {
    await expect(scriptedClient({ credentials: nobody })).rejects.toMatchObject({ code: 'invalid-argument' });
  });
});

describe('the option credentials.token', () => {
  test('calls the token function again when the server rejects the token', async () => {
    let asked = 0;
    const { runtime, client, server } = await authenticated({ credentials: { token: () => `t${asked++}` } });
    await runtime.run(client.put('k', 'v'));
    server.revoke();
    await runtime.run(Promise.all([client.put('k', 'v'), client.put('k', 'v')]));
    expect(server.calls.map((call) => call.options.metadata?.['token'])).toEqual(['t0', 't0', 't0', 't1', 't1']);
    expect([asked, server.logins]).toEqual([2, []]);
  });

  test('does not retry with a fixed token that was rejected', async () => {
    const scripted = await authenticated({ credentials: { token: 't0' } });
    await scripted.runtime.run(scripted.client.put('k', 'v'));
    scripted.server.revoke();
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({
      code: 'authentication-failed',
      outcome: 'not-applied',
    });
    expect(scripted.server.calls).toHaveLength(2);
  });

  const broken = new Error('no issuer');
  test.each([
    [
      'throws',
      () => {
        throw broken;
      },
      broken,
    ],
    ['rejects', () => Promise.reject(broken), broken],
    ['returns an empty string', () => '', undefined],
  ])('reports a token function that %s', async (_how, token, cause) => {
    await expect(authenticated({ credentials: { token } })).rejects.toMatchObject({
      code: 'authentication-failed',
      outcome: 'not-applied',
      cause,
    });
  });

  test('a call waits for the token function until its deadline', async () => {
    const scripted = await authenticated({ lazy: true, credentials: { token: () => new Promise<string>(() => {}) } });
    expect(await rejection(scripted, scripted.client.get('k'))).toMatchObject({ code: 'deadline-exceeded' });
  });
});

describe('calls and tokens', () => {
  test.each([
    ['an invalid token', invalidToken],
    ['a token older than the last change of users', oldRevision],
    ['the same error from an older server', oldHeader],
  ])('calls rejected for %s are retried after a single login, writes included', async (_name, refusal) => {
    const { runtime, client, server } = await authenticated();
    server.refusal = refusal;
    server.revoke();
    const before = runtime.monotonic();
    const results = await runtime.run(
      Promise.all([client.put('a', '1'), client.get('b'), client.put('c', '1'), client.lease.list().catch(() => [])]),
    );
    expect(results).toHaveLength(4);
    expect(server.logins).toHaveLength(2);
    expect(runtime.monotonic() - before).toBeLessThan(2 * server.loginMs);
  });

  test('calls wait for the first token', async () => {
    const { runtime, client, server } = await authenticated({ lazy: true });
    await runtime.run(Promise.all([client.put('a', '1'), client.put('b', '1')]));
    expect(server.logins).toHaveLength(1);
    expect(server.calls.every((call) => call.options.metadata?.['token'] === 't1')).toBe(true);
  });

  test('a call fails after five fresh tokens were rejected', async () => {
    const scripted = await authenticated();
    scripted.server.takesNone = true;
    const error = await rejection(scripted, scripted.client.put('k', 'v', { deadlineMs: Number.POSITIVE_INFINITY }));
    expect(error).toMatchObject({ code: 'invalid-auth-token', outcome: 'not-applied' });
    expect(scripted.server.logins).toHaveLength(6);
  });

  test('only the first retry with a new token is sent without a pause', async () => {
    const scripted = await authenticated();
    scripted.server.takesNone = true;
    scripted.server.loginMs = 0;
    await rejection(scripted, scripted.client.put('k', 'v'));
    const [first, second, third] = scripted.server.calls.map(({ at }) => at) as [number, number, number];
    expect(second - first).toBe(0);
    expect(third - second).toBeGreaterThanOrEqual(10);
  });

  test('a token that is rejected late does not discard the one that has replaced it', async () => {
    const { runtime, script, client, server } = await authenticated();
    script.onCall = () => {};
    const slow = client.put('slow', '1');
    await runtime.advance(10);
    const { call } = script;
    script.onCall = (next) => server.onCall(next);
    server.revoke();
    await runtime.run(client.put('quick', '1'));
    call.end(invalidToken.code, invalidToken);
    await runtime.run(slow);
    expect(server.logins).toHaveLength(2);
  });

  test('a write whose response is lost after a new login is not sent a third time', async () => {
    const scripted = await authenticated();
    const { script, server } = scripted;
    server.revoke();
    script.onCall = (call) => (call.path.endsWith('/Put') && server.takes(call) ? call.end(14) : server.onCall(call));
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ code: 'unavailable', outcome: 'unknown' });
    expect(script.calls.filter(({ path }) => path.endsWith('/Put'))).toHaveLength(2);
  });

  test('the hedge of a read carries the token, and its rejection does not end the read', async () => {
    const { runtime, script, client } = await authenticated({ endpoints: 'a:1,b:2' });
    await runtime.advance(10);
    const reads: ScriptedCall[] = [];
    script.onCall = (call) => void reads.push(call);
    const read = client.list('k');
    await runtime.runUntil(() => reads.length === 2);
    expect(reads.map(({ options }) => options.metadata?.['token'])).toEqual(['t1', 't1']);
    reads[1]?.end(invalidToken.code, invalidToken);
    await runtime.advance(1);
    reads[0]?.reply(RangeResponse.encode({ header: { revision: 7 }, count: 3 }));
    expect((await runtime.run(read)).count).toBe(3);
  });

  test('a call fails when the password is no longer valid, and the next call logs in again', async () => {
    const scripted = await authenticated();
    const states: string[] = [];
    scripted.client.status().subscribe(({ state, reason }) => states.push(`${state}: ${reason}`));
    scripted.server.revoke();
    scripted.server.loginFailure = wrongPassword;
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({
      code: 'authentication-failed',
      outcome: 'not-applied',
    });
    expect(scripted.server.logins).toHaveLength(2);
    expect(states.at(-1)).toBe(`failed: ${wrongPassword.message}`);
    scripted.server.loginFailure = undefined;
    await scripted.runtime.run(scripted.client.put('k', 'v'));
    expect(scripted.server.logins).toHaveLength(3);
    expect(states).toEqual(['ready: undefined', `failed: ${wrongPassword.message}`, 'ready: undefined']);
  });

  test('a call stops waiting for a token at its deadline and on abort', async () => {
    const scripted = await authenticated();
    scripted.server.revoke();
    scripted.server.loginMs = 60_000;
    const controller = new AbortController();
    scripted.runtime.timer(300, () => controller.abort());
    const aborted = rejection(scripted, scripted.client.put('k', 'v', { signal: controller.signal }));
    expect(await aborted).toMatchObject({ code: 'cancelled', outcome: 'not-applied' });
    // No call waits for the login.
    expect(scripted.server.logins.at(-1)?.isCancelled).toBe(true);
    const late = await rejection(scripted, scripted.client.put('k', 'v', { deadlineMs: 500 }));
    expect(late).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
  });

  test('a call that waits for a token ends when the client closes', async () => {
    const scripted = await authenticated();
    scripted.server.revoke();
    scripted.runtime.timer(50, () => void scripted.client.close());
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ code: 'client-closed' });
    expect(scripted.runtime.pendingTimers).toBeLessThanOrEqual(1);
  });

  test.each([
    ['a server with authentication', {}, 0],
    ['a server without authentication', { loginFailure: notEnabled }, 1],
  ])('an empty user name in a request is reported by %s, without retries', async (_, change, loginsMore) => {
    const { client, server, runtime } = await authenticated({}, (server) => Object.assign(server, change));
    const { logins, calls } = server;
    const before = logins.length;
    server.onCall = (call) => {
      if (call.path.endsWith('/UserAdd')) {
        calls.push(call);
        call.end(noName.code, noName);
      } else AuthServer.prototype.onCall.call(server, call);
    };
    await expect(runtime.run(client.users.add('', { password: 'x' }))).rejects.toMatchObject({
      code: 'user-empty',
      outcome: 'not-applied',
    });
    expect(logins.length - before).toBe(loginsMore);
    expect(calls).toHaveLength(1 + loginsMore);
  });

  test('without credentials, calls fail with the error of the server', async () => {
    const scripted = await authenticated({ credentials: undefined });
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ code: 'invalid-auth-token' });
    expect(scripted.server.logins).toHaveLength(0);
  });
});

describe('watches and tokens', () => {
  /** Accepts a watch if the token of its stream is valid. */
  function serve({ script, server }: { script: ScriptedClient['script']; server: AuthServer }): void {
    script.onStream = (stream) => {
      stream.onWrite = (bytes) => {
        const create = WatchRequest.decode(bytes).createRequest;
        if (create === undefined) return;
        const refused = `rpc error: code = Unauthenticated desc = ${server.refusal.message}`;
        const answer = server.takes(stream)
          ? { header: { revision: 100 }, watchId: create.watchId, created: true }
          : { watchId: -1n, created: true, canceled: true, cancelReason: refused };
        stream.send(WatchResponse.encode(answer));
      };
    };
  }

  test('watches continue on a stream with a new token when theirs has expired', async () => {
    const scripted = await authenticated();
    const { runtime, script, server, client } = scripted;
    serve(scripted);
    const seen: unknown[] = [];
    const failures: unknown[] = [];
    const observer = { next: (event: unknown) => seen.push(event), error: (error: unknown) => failures.push(error) };
    client.watch('a', { startRevision: 5, notifyCreated: true }).subscribe(observer);
    await runtime.advance(10);
    expect(script.streams[0]?.options.metadata).toEqual({ hasleader: 'true', token: 't1' });
    server.revoke();
    client.watch('b', { startRevision: 9, notifyCreated: true }).subscribe(observer);
    await runtime.advance(1_000);
    expect(failures).toEqual([]);
    expect(script.streams).toHaveLength(2);
    expect(script.stream.options.metadata).toEqual({ hasleader: 'true', token: 't3' });
    const created = script.stream.written.map((bytes) => WatchRequest.decode(bytes).createRequest?.startRevision);
    expect(created).toEqual([5, 9]);
    expect(seen).toHaveLength(2);
  });

  test('a watch denied by an older server is retried with a new token', async () => {
    const scripted = await authenticated();
    serve(scripted);
    scripted.server.refusal = { code: 7, message: 'etcdserver: permission denied' };
    scripted.client.watch('a', { startRevision: 5 }).subscribe({ error: expect.unreachable });
    for (let streams = 2; streams < 5; streams++) {
      await scripted.runtime.advance(10_000);
      scripted.server.revoke();
      scripted.script.cut();
      await scripted.runtime.advance(10_000);
      expect(scripted.server.takes(scripted.script.stream)).toBe(true);
    }
    expect(scripted.server.logins).toHaveLength(4);
  });

  test.each([
    ['after one more login', credentials, 2],
    ['at once with a fixed token', { token: 't1' }, 0],
  ])('a watch without permission fails %s, and other watches of its stream continue', async (_when, given, logins) => {
    const scripted = await authenticated({ credentials: given });
    const { server, script, runtime, client } = scripted;
    script.onStream = (stream) => {
      stream.onWrite = (bytes) => {
        const create = WatchRequest.decode(bytes).createRequest;
        if (create === undefined) return;
        const isDenied = Buffer.from(create.key).toString() === 'secret';
        const cancelReason = 'rpc error: code = PermissionDenied desc = etcdserver: permission denied';
        const refusal = { watchId: -1n, created: true, canceled: true, cancelReason };
        stream.send(WatchResponse.encode(isDenied ? refusal : { header: { revision: 100 }, watchId: create.watchId, created: true }));
      };
    };
    const failures: unknown[] = [];
    client.watch('open', { startRevision: 5 }).subscribe({ error: expect.unreachable });
    client.watch('secret', { startRevision: 5 }).subscribe({ error: (error: unknown) => failures.push(error) });
    await runtime.advance(10_000);
    expect(failures).toMatchObject([{ code: 'permission-denied' }]);
    expect(server.logins).toHaveLength(logins);
    expect(script.stream.isCancelled).toBe(false);
  });

  test('a watch continues when the server ends its stream for an old token', async () => {
    const scripted = await authenticated();
    serve(scripted);
    scripted.client.watch('a', { startRevision: 5 }).subscribe({ error: expect.unreachable });
    await scripted.runtime.advance(10);
    scripted.server.revoke();
    scripted.script.stream.end(oldRevision.code, oldRevision);
    await scripted.runtime.advance(1_000);
    expect(scripted.script.streams).toHaveLength(2);
    expect(scripted.script.stream.options.metadata?.['token']).toBe('t3');
  });

  test('a watch fails when the credentials are no longer valid', async () => {
    const scripted = await authenticated();
    serve(scripted);
    scripted.server.revoke();
    scripted.server.loginFailure = wrongPassword;
    let failure: unknown;
    scripted.client.watch('a', { startRevision: 5 }).subscribe({
      error: (error: unknown) => {
        failure = error;
      },
    });
    await scripted.runtime.advance(5_000);
    expect(failure).toMatchObject({ code: 'authentication-failed' });
    expect(scripted.server.logins).toHaveLength(2);
  });

  test.each(['creation', 'stream'])('a watch fails after five fresh tokens were rejected for its %s', async (what) => {
    const scripted = await authenticated();
    scripted.server.takesNone = true;
    if (what === 'creation') serve(scripted);
    else scripted.script.onStream = (stream) => stream.end(invalidToken.code, invalidToken);
    let failure: unknown;
    scripted.client.watch('a', { startRevision: 5 }).subscribe({
      error: (error: unknown) => {
        failure = error;
      },
    });
    await scripted.runtime.advance(10_000);
    expect(failure).toMatchObject({ code: 'invalid-auth-token' });
    expect(scripted.server.logins).toHaveLength(6);
  });
});

describe('leases and tokens', () => {
  /** Renews leases on a stream with the valid token, and ends other streams. */
  function serve({ script, server }: { script: ScriptedClient['script']; server: AuthServer }): void {
    script.onStream = (stream) => {
      stream.onWrite = (bytes) => {
        const { id } = LeaseKeepAliveRequest.decode(bytes);
        if (server.takes(stream)) stream.send(LeaseKeepAliveResponse.encode({ id, ttl: 9 }));
        else stream.end(server.refusal.code, server.refusal);
      };
    };
  }

  test('a lease is renewed with a new token when the old one has expired', async () => {
    const scripted = await authenticated();
    serve(scripted);
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 9 }));
    for (let n = 0; n < 10; n++) {
      scripted.server.revoke();
      await scripted.runtime.advance(4_000);
      expect(lease.remaining()).toBeGreaterThan(4_000);
    }
    expect(scripted.server.logins).toHaveLength(11);
  });

  test('renewals are retried until the lease expires while the credentials are rejected', async () => {
    const scripted = await authenticated();
    serve(scripted);
    const { server, runtime } = scripted;
    const lease = await runtime.run(scripted.client.lease.grant({ ttlSeconds: 9 }));
    server.revoke();
    server.loginFailure = wrongPassword;
    await runtime.advance(6_000);
    server.loginFailure = undefined;
    await runtime.advance(2_000);
    expect(lease.remaining()).toBeGreaterThan(6_000);
    server.revoke();
    server.loginFailure = wrongPassword;
    await runtime.advance(9_000);
    expect(lease.state).toBe('lost');
    const asked = server.logins.length;
    await runtime.advance(60_000);
    expect(server.logins).toHaveLength(asked);
  });
});
