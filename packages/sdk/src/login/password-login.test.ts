import { Auth, AuthenticateResponse, KV, RangeRequest } from '@conclave/protocol';
import type { ConnectOptions } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedTransport, scriptedClient } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { describe, expect, test } from 'vitest';

const invalidToken = { message: 'etcdserver: invalid auth token' };

/** Three members that take `loginMs` for a login, and answer everything else at once. */
class Store {
  readonly logins: ScriptedCall[] = [];
  readonly warnings: unknown[] = [];
  loginMs = 7_000;
  /** Number of logins that end with etcd's timeout. */
  timeouts = 0;
  /** Time after which a call without a valid token is refused. */
  refusalMs = 0;
  stateOf: (address: string) => 'working' | 'overloaded' | 'silent' | 'leaderless' = () => 'working';
  accepts: (call: ScriptedCall) => boolean = (call) => call.options.metadata?.['token'] !== undefined;
  #script: ScriptedTransport | undefined;

  get now(): number {
    return this.#script?.runtime.monotonic() ?? 0;
  }

  connect(options: Partial<ConnectOptions> = {}) {
    return scriptedClient({
      endpoints: 'a:1,b:2,c:3',
      credentials: { username: 'user', password: 'secret' },
      log: { ...silentLog, warn: (fields) => void this.warnings.push(fields) },
      ...options,
      prepare: (script) => {
        this.#script = script;
        script.onCall = (call) => this.#onCall(call);
      },
    });
  }

  #onCall(call: ScriptedCall): void {
    const isLogin = call.path === Auth.methods.authenticate.path;
    if (isLogin) this.logins.push(call);
    const state = this.stateOf(call.address);
    if (state === 'leaderless' && call.options.metadata?.['hasleader'] === 'true') call.end(14, { message: 'etcdserver: no leader' });
    if (state === 'leaderless' && call.path === KV.methods.range.path) call.end(3, { message: 'etcdserver: user name is empty' });
    if (state === 'overloaded' && !isLogin && RangeRequest.decode(call.request).serializable) call.reply(new Uint8Array());
    if (state !== 'working') return;
    if (isLogin) this.#script?.runtime.timer(this.loginMs, () => this.#endLogin(call));
    else if (this.accepts(call)) call.reply(new Uint8Array());
    else if (this.refusalMs > 0) this.#script?.runtime.timer(this.refusalMs, () => call.end(16, invalidToken));
    else call.end(16, invalidToken);
  }

  #endLogin(call: ScriptedCall): void {
    if (this.timeouts-- > 0) call.end(14, { message: 'etcdserver: request timed out' });
    else call.reply(AuthenticateResponse.encode({ token: `t${this.logins.length}` }));
  }
}

describe('a slow login', () => {
  test('is sent once, and outlasts the calls that time out', async () => {
    const store = new Store();
    store.loginMs = 29_500;
    const { client, runtime } = await store.connect({ lazy: true, deadlineMs: 2_000 });
    for (let n = 0; n < 10; n++) {
      await expect(runtime.run(client.put('k', 'v'))).rejects.toMatchObject({ code: 'deadline-exceeded' });
      await runtime.advance(1_000);
    }
    await runtime.run(client.put('k', 'v'));
    expect(store.logins).toHaveLength(1);
  });

  test('is repeated after a pause when a working member has timed out', async () => {
    const store = new Store();
    store.timeouts = 1;
    await store.connect();
    expect(store.logins).toHaveLength(2);
    expect(store.logins[1]!.at - store.logins[0]!.at).toBeGreaterThanOrEqual(store.loginMs + 1_000);
  });

  test('is repeated ever more seldom while working members keep timing out', async () => {
    const store = new Store();
    store.refusalMs = 400;
    store.timeouts = Number.POSITIVE_INFINITY;
    const { client, runtime } = await store.connect({ lazy: true });
    client.watch('k').subscribe({ error: expect.unreachable });
    await runtime.advance(300_000);
    expect(store.logins.length).toBeLessThan(12);
    store.timeouts = 0;
    await runtime.advance(120_000 + store.loginMs);
    await runtime.run(client.put('k', 'v'));
  });

  test('ends a long pause when the store is quick again', async () => {
    const store = Object.assign(new Store(), { refusalMs: 400, timeouts: 7 });
    const { client, runtime } = await store.connect({ lazy: true });
    client.watch('k').subscribe({ error: expect.unreachable });
    await runtime.runUntil(() => store.timeouts === 0, { deadlineMs: 600_000 });
    Object.assign(store, { refusalMs: 0, loginMs: 100 });
    await runtime.run(client.put('k', 'v', { deadlineMs: 6_000 }));
    expect(store.logins).toHaveLength(8);
  });

  test.each(['silent', 'leaderless', 'overloaded'] as const)('moves from a member that is %s to one that works', async (state) => {
    const store = new Store();
    store.loginMs = 100;
    store.stateOf = (address) => (address === store.logins[0]?.address ? state : 'working');
    await store.connect({ deadlineMs: 2_000 });
    expect(store.logins.map(({ isCancelled }) => isCancelled)).toEqual([true, false]);
  });

  test('stays with its member while no other answers either', async () => {
    const store = new Store();
    store.stateOf = () => 'silent';
    await expect(store.connect({ deadlineMs: 30_000 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
    expect(store.logins).toHaveLength(1);
  });

  test('keeps its connection while the member is late with pings', async () => {
    const store = new Store();
    const { client, runtime, script } = await store.connect({ lazy: true });
    script.answersPing = () => false;
    await runtime.run(client.put('k', 'v', { deadlineMs: 30_000 }));
    expect(script.pings).not.toEqual([]);
    expect(store.logins).toHaveLength(1);
  });

  test('is sent again after five minutes', async () => {
    const store = new Store();
    store.loginMs = 3_600_000;
    const { client, runtime } = await store.connect({ lazy: true });
    client.watch('k').subscribe({ error: expect.unreachable });
    await runtime.advance(310_000);
    expect(store.logins).toHaveLength(2);
  });

  test.each(['a minute has passed', 'the store is gone', 'the client closes'])('for which no call waits ends when %s', async (end) => {
    const store = new Store();
    store.loginMs = 3_600_000;
    const { client, runtime, script } = await store.connect({ lazy: true });
    await expect(runtime.run(client.put('k', 'v'))).rejects.toMatchObject({ code: 'deadline-exceeded' });
    if (end === 'the client closes') await runtime.run(client.close());
    if (end === 'the store is gone') {
      script.reach = () => false;
      script.cut();
    }
    await runtime.advance(end === 'a minute has passed' ? 61_000 : 1_000);
    script.reach = () => true;
    await runtime.advance(5_000);
    expect(store.logins.map(({ isEnded }) => isEnded)).toEqual([true]);
    expect(store.warnings).not.toContainEqual(expect.objectContaining({ code: 'CONCLAVE_CREDENTIALS_REFUSED' }));
  });
});

describe('connect with a slow login', () => {
  test('waits beyond the default deadline for a member that works, and says so', async () => {
    const store = new Store();
    await store.connect();
    expect(store.logins).toHaveLength(1);
    expect(store.warnings).toMatchObject([{ code: 'CONCLAVE_LOGIN_SLOW' }]);
  });

  test.each([
    ['after 60 s at a member that works', 'working', {}, 60_000],
    ['after 60 s at a member that knows a leader, and is too busy to reach it', 'overloaded', {}, 60_000],
    ['at a deadline that was set', 'working', { deadlineMs: 5_000 }, 5_000],
    ['after 5 s at a silent store', 'silent', {}, 5_000],
    ['after 5 s at a store without a leader', 'leaderless', {}, 5_000],
  ] as const)('fails %s', async (_when, state, options, afterMs) => {
    const store = new Store();
    store.loginMs = 3_600_000;
    store.stateOf = () => state;
    await expect(store.connect(options)).rejects.toMatchObject({ code: 'deadline-exceeded' });
    expect(store.now - store.logins[0]!.at).toBeCloseTo(afterMs, -2);
  });

  test('fails 20 s after the last sign of a member that has gone silent', async () => {
    const store = new Store();
    store.stateOf = () => (store.now - (store.logins[0]?.at ?? store.now) < 10_000 ? 'overloaded' : 'silent');
    await expect(store.connect()).rejects.toMatchObject({ code: 'deadline-exceeded' });
    expect(store.now - store.logins[0]!.at).toBeCloseTo(29_000, -3.5);
  });

  test('ends with its signal after the default deadline', async () => {
    const store = new Store();
    const controller = new AbortController();
    const connecting = store.connect({ signal: controller.signal, log: { ...silentLog, warn: () => controller.abort() } });
    await expect(connecting).rejects.toMatchObject({ code: 'cancelled' });
  });
});

test('a call to one member uses the token of the client, and logs in only if that is rejected', async () => {
  const store = new Store();
  store.loginMs = 100;
  const { client, runtime } = await store.connect();
  store.accepts = ({ address, options }) => options.metadata?.['token'] === (address === 'c:3' ? 't2' : 't1');
  for (const address of ['a:1', 'b:2', 'c:3']) await runtime.run(client.maintenance.at(address).defragment());
  expect(store.logins).toHaveLength(2);
  expect(store.logins[1]?.address).toBe('c:3');
});
