import { Worker } from 'node:worker_threads';
import { Auth, Lease } from '@conclave/protocol';
import type { Client } from '@conclave/sdk';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Passwords } from '../../../../packages/server/src/login/passwords.ts';

const credentials = { username: 'root', password: 'secret' };
const request = { name: 'root', password: 'secret' };

async function secure(client: Client): Promise<void> {
  await client.users.add('root', { password: 'secret' });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
}

/** Sends a login, and returns a function that leaves. */
function logIn(address: string, how: string): () => void {
  if (how === 'leaves the gateway') {
    const controller = new AbortController();
    const sent = fetch(`http://${address}/v3/auth/authenticate`, {
      method: 'POST',
      body: JSON.stringify(request),
      signal: controller.signal,
    });
    // The abort rejects it.
    sent.catch(() => {});
    return () => controller.abort();
  }
  const runtime = systemRuntime();
  const connection = grpcTransport({ runtime })(address);
  onTestFinished(() => connection.close());
  const { path, input } = Auth.methods.authenticate;
  if (how === 'reaches its deadline') {
    let hasArrived = false;
    // On a busy machine the deadline may pass before the login arrives.
    const send = (timeoutMs: number): void =>
      void connection.unary(
        path,
        input.encode(request),
        { deadline: runtime.monotonic() + timeoutMs },
        () => hasArrived || send(2 * timeoutMs),
      );
    send(200);
    return () => {
      hasArrived = true;
    };
  }
  const call = connection.unary(path, input.encode(request), {}, () => {});
  return how === 'cancels' ? () => call.cancel() : () => connection.close();
}

test.each(['built-in', 'grpc-js'] as const)('a server on %s gRPC does not hash for a caller that has gone', async (grpc) => {
  await using server = await startServer({ listen: '127.0.0.1:0', grpc, bcryptCost: 5, log: false });
  const address = server.endpoints[0]!;
  await using client = await connect(address, { deadlineMs: 60_000 });
  await secure(client);
  const { matches } = Passwords.prototype;
  const hashes = vi.spyOn(Worker.prototype, 'postMessage');
  const checks = vi.spyOn(Passwords.prototype, 'matches');
  onTestFinished(() => void [hashes, checks].map((spy) => spy.mockRestore()));
  for (const how of ['cancels', 'disconnects', 'leaves the gateway', 'reaches its deadline']) {
    const outcome = await new Promise((resolve) => {
      const leave = logIn(address, how);
      // Stands for a long queue.
      checks.mockImplementation(async function (this: Passwords, password, stored, call) {
        leave();
        await eventually(`the server notices a caller that ${how}`, () => call.isCancelled);
        resolve(await matches.call(this, password, stored, call).catch(String));
        return false;
      });
    });
    expect(outcome).toContain('cancel');
  }
  expect(hashes).not.toHaveBeenCalled();
});

test('a remembered password ends with its change, and with its user', async () => {
  await using c = await cluster({ size: 1 });
  await c.run(secure(await c.client()));
  const root = await c.client({ credentials });
  const as = (password: string) => c.client({ credentials: { username: 'app', password } });
  await c.run(root.users.add('app', { password: 'old' }));
  await as('old');
  await c.run(root.users.changePassword('app', 'new'));
  await expect(as('old')).rejects.toMatchObject({ code: 'authentication-failed' });
  await as('new');
  await c.run(root.users.delete('app'));
  await expect(as('new')).rejects.toMatchObject({ code: 'authentication-failed' });
});

test.each([3, 20])('each of %i clients logs in once at its start, and at most once after all members have restarted', async (count) => {
  await using c = await cluster({ size: 3 });
  await c.run(secure(await c.client()));
  const { matches } = Passwords.prototype;
  // Makes each login as slow as in a large fleet.
  const checks = vi.spyOn(Passwords.prototype, 'matches').mockImplementation(async function (this: Passwords, password, stored, call) {
    await new Promise<void>((resolve) => c.runtime.timer(3_000, resolve));
    return matches.call(this, password, stored, call);
  });
  onTestFinished(() => checks.mockRestore());
  const clients: Client[] = [];
  for (let n = 0; n < count; n++) clients.push(await c.client({ credentials }));
  for (const client of clients) {
    client.watch('k').subscribe({ error: expect.unreachable });
    await c.run(client.lease.grant({ ttlSeconds: 30 }));
  }
  expect(checks).toHaveBeenCalledTimes(count);
  for (const member of [1, 2, 3]) c.crash(member);
  await c.advance(1_000);
  await c.restart();
  await c.advance(15_000);
  for (let turn = 0; turn < 3; turn++) await c.run(Promise.all(clients.map((client) => client.put('k', 'v'))));
  expect(checks.mock.calls.length).toBeLessThanOrEqual(2 * count);
});

test.each(['another key is attached', 'a permission is revoked'])(
  'a lease that a user has just renewed is refused once %s',
  async (how) => {
    await using server = await startServer({ listen: '127.0.0.1:0', bcryptCost: 4, log: false });
    const endpoints = server.endpoints;
    await using root = await connect({ endpoints, credentials, deadlineMs: 60_000 });
    await root.roles.add('own');
    await root.roles.grantPermission('own', { type: 'readwrite', target: 'own' });
    await root.users.add('ann', { password: 'secret' });
    await root.users.grantRole('ann', 'own');
    await secure(root);
    const lease = await root.lease.grant({ ttlSeconds: 600 });
    await root.put('own', '', { lease });
    const connection = grpcTransport({ runtime: systemRuntime() })(endpoints[0]!);
    onTestFinished(() => connection.close());
    const { authenticate } = Auth.methods;
    const { token } = await new Promise<{ token: string }>((resolve) =>
      connection.unary(authenticate.path, authenticate.input.encode({ name: 'ann', password: 'secret' }), {}, (_end, bytes) =>
        resolve(authenticate.output.decode(bytes!)),
      ),
    );
    const renew = (): Promise<string> =>
      new Promise((resolve) => {
        const { path, input } = Lease.methods.leaseKeepAlive;
        const receiver = { onMessage: () => resolve('renewed'), onEnd: ({ message }: { message: string }) => resolve(message) };
        connection.stream(path, { metadata: { token } }, receiver).write(input.encode({ id: lease.id }));
      });

    expect(await renew()).toBe('renewed');
    if (how === 'another key is attached') await root.put('foreign', '', { lease });
    else await root.roles.revokePermission('own', 'own');
    expect(await renew()).toContain('permission denied');
  },
);
