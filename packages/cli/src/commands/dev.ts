import { once } from 'node:events';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Command, Parameters } from '../command.ts';
import type { Context } from '../context.ts';
import type { Shop } from '../demo/shop.ts';
import { Failure } from '../failure.ts';
import type { PageOptions } from '../local/page.ts';
import type { StoreOptions } from '../local/store.ts';
import { line, type View } from '../output/layout.ts';
import { count, tinted } from '../output/text.ts';

const portOption: Parameters = {
  '--port <port>': { help: 'Port of the dashboard, or 0 for any. Default: 2390, or a free one if that is in use', parse: parsePort },
};

export const dev: Command<StoreOptions & { readonly demo?: boolean; readonly port?: number }> = {
  name: 'dev',
  summary: 'Start a local store with the dashboard',
  details: ['The store listens only on this machine, and has neither users nor TLS. Ctrl-C stops everything.'],
  examples: [
    ['Try everything with a small shop', 'conclave dev --demo'],
    ['Develop against a store that keeps its data', 'conclave dev --data-dir ./data'],
  ],
  options: {
    '--demo': 'Run a shop of five processes that uses every recipe',
    '--members <count>': { help: 'Members of the store, from 1 to 7, all in this process. Default: 1', parse: parseMembers },
    '--data-dir <folder>': 'Folder to keep the data in. Default: none, so the data is gone at the end',
    '--store-port <port>': { help: 'Port of the store, or 0 for any. Default: 2379, or a free one if that is in use', parse: parsePort },
    ...portOption,
  },
  async run(input, cli) {
    const { url, endpoints: named, namespace, user, cacert, cert } = cli.options;
    if ([url, named, namespace, user, cacert, cert].some((option) => option !== undefined))
      throw new Failure('usage', 'dev starts its own store, so it takes no options to connect: "conclave ui" shows another store');
    const [{ LocalStore, defaultPort }, { servePage }, { connect }] = await Promise.all([
      import('../local/store.ts'),
      import('../local/page.ts'),
      import('@conclave/sdk'),
    ]);
    const store = new LocalStore(input);
    const started: { close(): unknown }[] = [store];
    try {
      // A member of a larger cluster would wait for the others without a word.
      const patience = sleep(10_000, 'late', { ref: false });
      let isChecking = false;
      const showProgress = (message: string): void => {
        isChecking = true;
        if (cli.options.json !== true) cli.terminal.say(message);
      };
      const start = Promise.race([store.start(showProgress), interruption(cli)]);
      if ((await Promise.race([start, patience])) === 'late' && input.dataDir !== undefined && !isChecking)
        cli.terminal.warn(`the store has not started yet. It never will if ${input.dataDir} belongs to one member of a cluster`);
      await start;
      if (cli.signal.aborted) return;
      const endpoints = store.members.flatMap((member) => member.endpoints).join();
      const client = await connect(endpoints, { identity: { application: 'conclave' } });
      started.push(client);
      const name = input.demo === true ? 'demo, with faults on purpose' : 'dev';
      const page = await servePage(client, { port: input.port, name, color: 'green' }, cli);
      started.push(page);
      const shop = input.demo === true ? await startDemo(endpoints, cli) : undefined;
      if (shop !== undefined) started.push(shop);

      const dataDir = input.dataDir === undefined ? null : resolve(input.dataDir);
      const demo = shop === undefined ? null : { url: shop.url, processes: shop.processes() };
      cli.show({ dashboard: page.link, url: `etcd://${endpoints}`, dataDir, demo }, [
        entry('Dashboard', page.link),
        entry('Store', `etcd://${endpoints}`),
        entry('Data', `${count(store.members.length, 'member')}, ${dataDir ? `kept in ${dataDir}` : 'in memory: --data-dir keeps it'}`),
        shop && entry('Shop', shop.url),
      ]);
      const isDefault = endpoints.split(',')[0] === `127.0.0.1:${defaultPort}`;
      if (!isDefault && input.storePort === undefined)
        cli.terminal.warn(`another program has the port ${defaultPort}, so this store took a free one`);
      if (cli.options.json !== true) cli.terminal.say(nextSteps(cli, { endpoints, isDefault, shop }));
      await Promise.race([interruption(cli), ...store.members.map((member) => member.failed)]);
    } catch (error) {
      // Ctrl-C also ends the processes of a demo that is still starting.
      if (!cli.signal.aborted) throw error;
    } finally {
      for (const part of started.reverse()) await part.close();
    }
  },
};

export const ui: Command<PageOptions & { webhookFile?: string }> = {
  name: 'ui',
  summary: 'Serve the dashboard for any store',
  details: [
    'The link has a random token, without which the dashboard answers nothing. For a lasting one, set CONCLAVE_DASHBOARD_TOKEN.',
    'Everyone with the token can do what this command may, and is recorded under its --by.',
    'With --login, people log in as their own users of the store instead, and have their own permissions.',
  ],
  examples: [
    ['Look at a store, without being able to change it', 'conclave ui --read-only'],
    ['Make production look like production', 'conclave ui --name production --color red'],
    ['Serve it behind a proxy on this machine', 'conclave ui --port 8080 --allow-host ops.example.com'],
    ['Let a team log in through that proxy', 'conclave ui --login --tls-proxy --allow-host ops.example.com'],
  ],
  options: {
    ...portOption,
    '--host <address>': { help: 'Address to listen at. Default: 127.0.0.1, which only this machine reaches', parse: parseHost },
    '--allow-host <name>': { help: 'Further name under which browsers reach the page', parse: parseHost, isRepeatable: true },
    '--login': 'Let people log in as their own users of the store, in place of the token',
    '--tls-proxy': 'Declare that browsers come through a proxy with TLS, which --login needs for other machines',
    '--read-only': 'Change nothing, and show no secrets',
    '--name <name>': 'Name of the store on every screen and in the tab. Default: its address',
    '--color <color>': 'Its colour: red, orange, yellow, green, teal, blue, purple or gray. Default: one that follows from the name',
    '--webhook-file <file>': 'File with the URL of a webhook, such as of Slack, to which changes and findings are posted',
  },
  async run({ webhookFile, ...input }, cli) {
    if (webhookFile !== undefined && input.readOnly === true)
      throw new Failure(
        'usage',
        'the webhook stores its position, so it must write: leave out --read-only, or run a second dashboard for it',
      );
    // The dashboard enters the namespace itself, so that its page can name it.
    const [client, { servePage }] = await Promise.all([cli.connect({ namespace: undefined }), import('../local/page.ts')]);
    const page = await servePage(client, input, cli);
    let stopWebhook: (() => Promise<void>) | undefined;
    try {
      if (webhookFile !== undefined) {
        const { postToWebhook } = await import('../local/webhook.ts');
        stopWebhook = await postToWebhook(
          client,
          { file: webhookFile, name: input.name ?? `${cli.address}/${cli.namespace ?? ''}`.replace(/\/$/, '') },
          cli,
        );
      }
      const address = input.name === undefined ? cli.address : `${input.name} at ${cli.address}`;
      const store = `${address}${cli.namespace === undefined ? '' : `, namespace ${cli.namespace}`}${input.readOnly === true ? ', read-only' : ''}`;
      cli.show({ dashboard: page.link }, [entry('Dashboard', page.link), entry('Store', store)]);
      cli.soundsComplete = cli.namespace === undefined;
      await cli.nameOtherNamespaces();
      if (cli.options.json !== true) cli.terminal.say('', 'Ctrl-C stops the dashboard.');
      await interruption(cli);
    } finally {
      page.close();
      await stopWebhook?.();
    }
  },
};

async function interruption({ signal }: Context): Promise<void> {
  if (!signal.aborted) await once(signal, 'abort');
}

async function startDemo(endpoints: string, cli: Context): Promise<Shop> {
  const { startShop } = await import('../demo/shop.ts');
  return await startShop(endpoints, (sentence) => cli.signal.aborted || cli.terminal.say(sentence));
}

/** Returns a line that the terminal does not break, so that its link can be clicked. */
function entry(label: string, text: string): View {
  return line(tinted('dim', label.padEnd(11)), text);
}

function nextSteps(
  cli: Context,
  started: { readonly endpoints: string; readonly isDefault: boolean; readonly shop: Shop | undefined },
): View {
  const { endpoints, isDefault, shop } = started;
  const { env } = cli.terminal.host;
  // Without the address, the steps would act on another store.
  const isImplied =
    isDefault && !env['CONCLAVE_URL'] && !env['CONCLAVE_SECRET_FILE'] && !Object.keys(env).some((name) => name.startsWith('ETCDCTL_'));
  // The secret file does not apply to http://.
  const scheme = env['CONCLAVE_SECRET_FILE'] ? 'http' : 'etcd';
  const conclave = `${env['npm_command'] === undefined ? '' : 'npx '}conclave${isImplied ? '' : ` --url ${scheme}://${endpoints.split(',')[0]}`}`;
  const step = (purpose: string, command: string): View => [tinted('dim', `  # ${purpose}`), `  ${command}`];
  const steps =
    shop === undefined
      ? step('Take a lock, and find it on the screen Locks', `${conclave} lock my-first-lock -- sleep 60`)
      : [
          step('Find the deadlock that the shop has on purpose, which shows after 10 s', `${conclave} doctor`),
          step(
            'Kill the instance cart-1, which comes back by itself',
            `kill -9 ${shop.processes().find(({ name }) => name === 'cart-1')?.pid}`,
          ),
          step('Give everyone the new checkout', `${conclave} flags rollout shop new-checkout 100`),
          step('Ship more carts for free', `${conclave} config set cart shipping.freeFrom 30`),
        ];
  const end = shop === undefined ? 'Ctrl-C stops the store.' : 'The shop tells the effects below. Ctrl-C stops everything.';
  const faults = shop && 'The dashboard opens red on purpose: the shop has a deadlock and a failing instance for you to find.';
  return ['', faults, 'Open the dashboard. Then, in another terminal in this folder:', steps, '', end];
}

function parsePort(text: string): number {
  if (!/^\d{1,5}$/.test(text) || Number(text) > 65_535) throw new Error(`"${text}" is not a port from 0 to 65535`);
  return Number(text);
}

function parseMembers(text: string): number {
  if (!/^[1-7]$/.test(text)) throw new Error(`"${text}" is not a number from 1 to 7`);
  return Number(text);
}

/** Refuses an empty text, with which a server would listen everywhere. */
function parseHost(text: string): string {
  const host = text.replace(/^\[(.*)\]$/, '$1');
  if (!/^[\w.-]+$|^[\da-f]*:[\da-f]*:[\da-f:.]*$/i.test(host))
    throw new Error(`"${text}" is not a host name or an address, without a port`);
  return host;
}
