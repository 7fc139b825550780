/** Drives Debian's Chromium, for the proofs, the benchmark and the screenshots of the dashboard. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import type { AddressInfo } from 'node:net';
import { type DashboardOptions, dashboard } from '@conclave/dashboard';
import type { Client } from '@conclave/sdk';
import { type Browser, chromium, type Page } from 'playwright-core';

export const screens = [
  'overview',
  'apps',
  'locks',
  'semaphores',
  'leaders',
  'shards',
  'jobs',
  'barriers',
  'counters',
  'queues',
  'services',
  'settings',
  'flags',
  'changes',
  'keys',
  'cluster',
];

export function launchBrowser(): Promise<Browser> {
  const executablePath = process.env['CHROMIUM'] ?? '/usr/bin/chromium';
  if (!existsSync(executablePath))
    throw new Error('this needs Chromium: apt-get install chromium fonts-inter, or set CHROMIUM to its path');
  // The sandbox does not start as root. Without names, the browser reaches nothing but loopback.
  return chromium.launch({ executablePath, args: ['--no-sandbox', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'] });
}

export interface Served extends AsyncDisposable {
  readonly link: string;
  /** Drops all connections, and refuses new ones until the returned function is called. */
  interrupt(): () => void;
}

/** Serves a dashboard under a deep path, and nothing else. */
export async function serveDashboard(client: Client, options: DashboardOptions = {}): Promise<Served> {
  const path = '/team/tools/ops%20room/conclave';
  const { token = crypto.randomUUID() } = options;
  const board = dashboard(client, { token, by: 'ada', ...options });
  let isDown = false;
  const server = createServer((request, response) => {
    if (isDown) request.socket.destroy();
    else if (request.url?.split('?')[0] === path) board.listener(request, response);
    else response.writeHead(404).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return {
    link: `http://127.0.0.1:${(server.address() as AddressInfo).port}${path}#token=${token}`,
    interrupt: () => {
      isDown = true;
      server.closeAllConnections();
      return () => {
        isDown = false;
      };
    },
    [Symbol.asyncDispose]: async () => {
      board.close();
      server.close().closeAllConnections();
    },
  };
}

/** Runs `conclave dev` or `conclave ui` on free ports until it is disposed. */
export async function startCommand(
  ...words: readonly string[]
): Promise<{ dashboard: string; url: string; pid: number } & AsyncDisposable> {
  const child = spawn(process.execPath, ['packages/cli/bin/conclave.js', ...words, '--port', '0', '--json']);
  const exited = once(child, 'exit');
  let output = '';
  let errors = '';
  child.stderr.on('data', (chunk) => (errors += chunk));
  const stop = async (): Promise<void> => {
    child.kill('SIGINT');
    await exited;
  };
  for await (const chunk of child.stdout.iterator({ destroyOnReturn: false })) {
    output += chunk;
    if (/^}$|^{.*}$/m.test(output)) return { ...JSON.parse(output), pid: child.pid, [Symbol.asyncDispose]: stop };
  }
  throw new Error(`conclave ${words.join(' ')} has ended: ${errors}`);
}

export interface Tab extends AsyncDisposable {
  readonly page: Page;
  /** Errors and warnings of the console, which include violations of the policy, and requests to other origins. */
  readonly faults: string[];
}

/** Opens a link in a profile of its own. */
export async function openTab(browser: Browser, link: string, width = 1_280): Promise<Tab> {
  const context = await browser.newContext({ viewport: { width, height: 800 }, locale: 'en-GB', timezoneId: 'UTC' });
  context.setDefaultTimeout(60_000);
  const page = await context.newPage();
  const faults: string[] = [];
  page.on('console', (message) => ['error', 'warning'].includes(message.type()) && faults.push(message.text()));
  page.on('pageerror', (error) => faults.push(`${error.stack}`));
  page.on('request', (request) => new URL(request.url()).origin === new URL(link).origin || faults.push(`request to ${request.url()}`));
  if ((await page.goto(link))?.status() === 401 && link.includes('token=')) {
    // The refusal signs in with the token of the link, and loads the page.
    await page.locator('script[src]').waitFor({ state: 'attached' });
    await page.waitForLoadState();
    faults.splice(0, faults.length, ...faults.filter((fault) => !fault.includes('status of 401')));
  }
  return { page, faults, [Symbol.asyncDispose]: () => context.close() };
}

/** Shows a view, such as `locks?name=a`, and waits until all its parts have loaded. */
export async function show(page: Page, view: string): Promise<void> {
  // The page draws a new view in the turn after the event.
  await page.evaluate(`new Promise((resolve) => {
    const hash = new URL(${JSON.stringify(`#/${view}`)}, location.href).hash;
    if (location.hash === hash) resolve();
    addEventListener('hashchange', () => setTimeout(resolve), { once: true });
    location.hash = hash;
  })`);
  await page.locator('main:has(h1):not(:has(.loading))').waitFor();
}

/** Returns what axe finds on the page as it is now, and whether it is wider than its window. */
export async function violationsOf(page: Page): Promise<string[]> {
  if (await page.evaluate('globalThis.axe === undefined')) await page.evaluate(createRequire(import.meta.url)('axe-core').source);
  return await page.evaluate(`axe.run({ resultTypes: ['violations'], preload: false }).then(({ violations }) => [
    ...violations.flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => id + ' ' + html.slice(0, 200) + ' ' + failureSummary)),
    ...(document.documentElement.scrollWidth > innerWidth ? ['wider than the window'] : []),
  ])`);
}
