// Clients with watches, views or waiting locks keep a process alive, also without a connection. Unused clients do not.
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { eventually, launchServer, type RunningProcess, serverScript, TcpProxy, within } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';

const isBuilt = existsSync(serverScript());

/** Process that runs `code` with a client, then prints a message. */
class Program implements AsyncDisposable {
  readonly process: ChildProcess;
  readonly proxy: TcpProxy;

  private constructor(process: ChildProcess, proxy: TcpProxy) {
    this.process = process;
    this.proxy = proxy;
  }

  static async start(server: string, code: string): Promise<Program> {
    const proxy = await TcpProxy.to(server);
    const source = `
      import { connect, prefix } from '@conclave/sdk';
      import { lock, observe } from '@conclave/recipes';
      const client = await connect({ endpoints: '${proxy.address}', deadlineMs: 20_000 });
      ${code};
      process.stdout.write('done');
    `;
    const child = spawn(process.execPath, ['--input-type=module', '-e', source], { stdio: ['ignore', 'pipe', 'inherit'] });
    const program = new Program(child, proxy);
    await within('the program has run its code', once(child.stdout, 'data'));
    return program;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.process.kill('SIGKILL');
    await this.proxy[Symbol.asyncDispose]();
  }
}

describe.skipIf(!isBuilt)('a process', () => {
  let server: RunningProcess;

  beforeAll(async () => {
    server = await launchServer();
  });
  afterAll(async () => {
    await server?.[Symbol.asyncDispose]();
  });

  test.each([
    ['watches', `client.watch('k').subscribe(() => {})`],
    ['observes an election', `observe(client, 'e').subscribe(() => {})`],
    ['has a view', `await client.view(prefix('v/'))`],
    ['waits for a lock', `await client.put('l/0', ''); lock(client, 'l')`],
  ])(
    'that only %s stays alive and reconnects after an outage of the server',
    async (_, code) => {
      await using program = await Program.start(server.address, code);
      const { process, proxy } = program;
      const before = proxy.accepted;
      // The proxy accepts the next connection, but forwards nothing for a while.
      proxy.silence();
      proxy.cut();
      await eventually('the process reconnects or exits', () => proxy.accepted > before || process.exitCode !== null);
      await new Promise((resolve) => setTimeout(resolve, 300));
      await proxy.refuse();
      const between = proxy.accepted;
      proxy.heal();
      await proxy.accept();
      await eventually('the process reconnects or exits after the outage', () => proxy.accepted > between || process.exitCode !== null);
      expect(process.exitCode).toBeNull();
    },
    60_000,
  );

  test.each([
    ['is connected', ''],
    ['has watched', `for await (const _ of client.watch('k', { startRevision: 1n, notifyCreated: true })) break`],
    ['has had a lock', `await (await lock(client, 'm', { ttlSeconds: 60 })).release()`],
    ['has renewed a lease by hand', `await (await client.lease.grant({ ttlSeconds: 600, keepAlive: false })).renew()`],
    ['has written a key that expires', `await client.put('cooldown', '', { ttlSeconds: 600 })`],
  ])(
    'that only %s exits by itself, also while the server is down',
    async (_, code) => {
      await using program = await Program.start(server.address, code);
      const { process, proxy } = program;
      await proxy.refuse();
      if (process.exitCode === null) await within('the process exits', once(process, 'exit'));
      expect(process.exitCode).toBe(0);
    },
    60_000,
  );

  test('exits by itself while the client renews a spare lease', async () => {
    const code = `for (const ms of [1_100, 1_500]) {
      await lock(client, 'spare', { ttlSeconds: 3 }, async () => {});
      await new Promise((resolve) => setTimeout(resolve, ms));
    }`;
    await using program = await Program.start(server.address, code);
    const { process } = program;
    // The spare lease itself ends after a minute.
    if (process.exitCode === null) await within('the process exits', once(process, 'exit'), 45_000);
    expect(process.exitCode).toBe(0);
  });
});
