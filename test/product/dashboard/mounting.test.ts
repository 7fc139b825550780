// Runs the program of the guide, which mounts the dashboard in Express, Fastify and Hono.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { dashboard } from '@conclave/dashboard';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import express from 'express';
import { expect, onTestFinished, test } from 'vitest';
import { programsOf } from '../../docs/examples/programs.ts';

function post(page: URL, route: string, body: object, access: object): Promise<Response> {
  const headers = { ...access, 'content-type': 'application/json' };
  return fetch(new URL(`?route=${route}`, page), { method: 'POST', headers, body: JSON.stringify(body) });
}

test('the guide serves the page, its stream and its changes with Express, Fastify and Hono', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  await using client = await connect({ endpoints: server.endpoints });
  mkdirSync('.cache', { recursive: true });
  writeFileSync(
    '.cache/dashboard-guide.mjs',
    programsOf('docs/guides/dashboard.md').join('\n').replace('127.0.0.1:2379', `${server.endpoints[0]}`),
  );
  const child = spawn(process.execPath, ['.cache/dashboard-guide.mjs'], { stdio: ['ignore', 'pipe', 'inherit'] });
  onTestFinished(() => void child.kill());
  let output = '';
  child.stdout.on('data', (chunk) => (output += chunk));
  const links = await eventually('three links', () => output.split('\n').length > 3 && output.trim().split('\n'), 60_000);
  const token = /token=(.+)/.exec(output)?.[1];

  for (const page of links.map((link) => new URL(link))) {
    const access: Record<string, string> =
      page.hash === '' ? { authorization: `Basic ${btoa(`ada:${token}`)}` } : { 'x-conclave-token': `${token}` };
    expect((await fetch(new URL(page.pathname, page))).status).toBe(401);
    const html = await (await fetch(page, { headers: access })).text();
    const script = await fetch(new URL(/src="(.*?)"/.exec(html)?.[1]?.replace('&amp;', '&') ?? '', page), { headers: access });
    expect(await script.text()).toContain('Who waits for whom');

    const stream = await post(
      page,
      'watch',
      {
        feeds: [
          { name: 'search', subject: { text: 'nothing' } },
          { name: 'tree', subject: { folder: { key: '' } } },
        ],
      },
      access,
    );
    expect((await post(page, 'keys.put', { key: `from-${page.port}`, value: 'é', ifRevision: '0' }, access)).status).toBe(200);
    expect((await client.get(`from-${page.port}`))?.value).toBe('é');
    let lines = '';
    for await (const chunk of stream.body ?? []) {
      lines += Buffer.from(chunk).toString();
      if (lines.includes(`from-${page.port}`)) break;
    }
    expect(lines).toContain(`from-${page.port}`);
  }
});

test('takes the user and a parsed body from Express, and lets its server close', async () => {
  await using store = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: store.transport });
  const board = dashboard(client, { authorize: (_, request: { user?: string }) => request.user !== undefined && { name: request.user } });
  const app = express().use(express.json(), (request, response, next) => {
    Object.assign(request, { user: request.get('authorization') });
    response.cookie('session', 'renewed');
    next();
  });
  const server = app.use('/a', express.Router().use('/b', board.listener)).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const page = new URL(`http://127.0.0.1:${(server.address() as AddressInfo).port}/a/b/`);
  const written = await post(page, 'keys.put', { key: 'a', value: 'b' }, { authorization: 'ada' });
  expect([written.status, written.headers.get('set-cookie')]).toEqual([200, 'session=renewed; Path=/']);
  const stream = await post(page, 'watch', { feeds: [] }, { authorization: 'ada' });
  board.close();
  expect(await stream.text()).toContain('"name":"ada"');
  server.close().closeIdleConnections();
  await once(server, 'close');
});
