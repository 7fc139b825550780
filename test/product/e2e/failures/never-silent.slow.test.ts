// Runs every recipe through every kind of trouble, without the option `log`, and holds what the user is told.
import { readFileSync } from 'node:fs';
import { config, discover, flags, lead, lock, observe, once, register, schedule } from '@conclave/recipes';
import { type Client, type ConclaveError, prefix } from '@conclave/sdk';
import { captureWarnings } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
import { VirtualStore } from '../virtual-store.ts';

/** A recipe in use. */
interface Use {
  /** Settles when the recipe ends, if it has such a promise. */
  readonly ended?: Promise<unknown>;
  /** Returns what the program can read of it. */
  state?(): string;
  /** Does what the program would do after the trouble. */
  act?(): Promise<unknown>;
}

interface Recipe {
  /** Starts the recipe. It calls `body` wherever it runs code of the user. */
  start(client: Client, body: () => void): Promise<Use>;
  /** A key of the recipe, and a value that makes no sense there. */
  readonly invalid: readonly [key: string, value: string];
}

const untilAborted = (signal: AbortSignal): Promise<void> => new Promise((resolve) => signal.addEventListener('abort', () => resolve()));
const flag = { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' } as const;

const recipes: Readonly<Record<string, Recipe>> = {
  lock: {
    async start(client, body) {
      const held = await lock(client, 'cart/held');
      return {
        state: () => held.signal.reason?.code ?? 'held',
        act: () => lock(client, 'cart/lock', { timeoutMs: 20_000 }, async () => body()),
      };
    },
    invalid: ['cart/lock/result', 'not a contender'],
  },
  lead: {
    async start(client, body) {
      let terms = 0;
      let isLeading = false;
      const ended = lead(client, 'cart/boss', async ({ signal }) => {
        body();
        [terms, isLeading] = [terms + 1, true];
        await untilAborted(signal);
        isLeading = false;
      });
      return { ended, state: () => (isLeading ? `leads, term ${terms}` : 'does not lead') };
    },
    invalid: ['cart/boss/result', 'not a candidate'],
  },
  observe: {
    async start(client, body) {
      let seen = 'nothing';
      const ended = (async () => {
        for await (const leader of observe(client, 'cart/boss')) {
          body();
          seen = leader?.value ?? 'no leader';
        }
      })();
      return { ended, state: () => seen };
    },
    invalid: ['cart/boss/result', 'not a candidate'],
  },
  once: {
    async start(client, body) {
      await once(client, 'earlier', { keepSeconds: 86_400 }, () => undefined);
      return { act: async () => `ran: ${(await once(client, 'migration', { keepSeconds: 86_400, timeoutMs: 20_000 }, body)).ran}` };
    },
    invalid: ['conclave/once/done/migration', 'by hand'],
  },
  schedule: {
    async start(client, body) {
      let ranAt = Number.NEGATIVE_INFINITY;
      await schedule(client, 'report', '*/10 * * * * *', () => {
        ranAt = client.runtime.monotonic();
        body();
      });
      return { state: () => (client.runtime.monotonic() - ranAt < 15_000 ? 'runs' : 'does not run') };
    },
    invalid: ['conclave/schedule/runs/report', 'not a record'],
  },
  register: {
    async start(client) {
      const registration = await register(client, 'cart', { address: '10.0.0.1:80', id: 'one' });
      return { act: () => registration.update({ weight: 2 }, { deadlineMs: 20_000 }) };
    },
    invalid: ['conclave/services/1/cart/instances/one', 'not an instance'],
  },
  discover: {
    async start(client, body) {
      const cart = await discover(client, 'cart');
      return { state: () => `${cart.instances.length} listed`, act: () => cart.call(body) };
    },
    invalid: ['conclave/services/1/cart/instances/other', 'not an instance'],
  },
  config: {
    async start(client, body) {
      const settings = await config(client, 'cart', { schema: z.object({ limit: z.number().default(0) }) });
      const ended = (async () => {
        for await (const _ of settings.status()) body();
      })();
      const state = (): string => `${settings.state.isSynced ? 'synced' : 'not synced'}, ${settings.state.issues.length} issues`;
      return { ended, state, act: () => settings.set('limit', 2, { layer: 'service' }) };
    },
    invalid: ['conclave/config/1/shared/limit', 'many'],
  },
  flags: {
    async start(client, body) {
      const shop = await flags(client, 'shop');
      const ended = (async () => {
        for await (const _ of shop.status()) body();
      })();
      const state = (): string => `${shop.state.isSynced ? 'synced' : 'not synced'}, ${shop.state.issues.length} issues`;
      return { ended, state, act: () => shop.set('new', flag) };
    },
    invalid: ['conclave/flags/1/shop/flag/old', 'not a flag'],
  },
};

interface Scene {
  readonly store: VirtualStore;
  readonly operator: Client;
  readonly client: Client;
  readonly recipe: Recipe;
}

interface Trouble {
  /** Prefixes on which the user has permissions. Default: authentication is off. */
  readonly role?: readonly string[];
  readonly throws?: true;
  before?(scene: Scene): Promise<unknown>;
  during?(scene: Scene): unknown;
}

const guide = readFileSync(new URL('../../../../docs/reference/manual-setup.md', import.meta.url), 'utf8');
const guideRole = [...guide.matchAll(/^conclave roles grant cart readwrite (\S+) --prefix$/gm)].map(([, keys]) => keys as string);
const quotaBackendBytes = 400_000;
const addInstance = (operator: Client): Promise<unknown> =>
  operator.put('conclave/services/1/cart/instances/two', '{"address":"10.0.0.2:80"}');

const troubles: Readonly<Record<string, Trouble>> = {
  'no trouble, with the role of the operations guide': { role: guideRole },
  'no permission': { role: ['other/'] },
  'a store that is down': { during: ({ store }) => store.stop() },
  'a store that is down for 5 s': {
    async during({ store }) {
      store.partition();
      await store.time.advance(5_000);
      store.heal();
    },
  },
  'a store that went back in time': {
    async during({ store }) {
      await store.start();
      await store.run(addInstance(await store.connect()));
    },
  },
  'a full quota': {
    async during({ store, operator }) {
      const fill = async (): Promise<void> => {
        for (;;) await operator.put('ballast', 'x'.repeat(50_000));
      };
      await expect(store.run(fill())).rejects.toMatchObject({ code: 'no-space' });
    },
  },
  'an invalid stored value': { before: ({ store, operator, recipe }) => store.run(operator.put(...recipe.invalid)) },
  'a clock that jumps': {
    async during({ store }) {
      store.time.stepWall(86_400_000);
      await store.time.advance(15_000);
      store.time.stepWall(-86_400_000);
    },
  },
  'a body that throws': { throws: true },
  'a clean shutdown': { during: ({ store, client }) => store.run(client.close()) },
};

/** Returns a client of a user that may read and write under these prefixes. */
async function userWith(store: VirtualStore, operator: Client, prefixes: readonly string[]): Promise<Client> {
  const { users, roles, auth } = operator;
  const setUp = async (): Promise<void> => {
    for (const name of ['root', 'cart']) {
      await users.add(name, { password: 'secret' });
      await roles.add(name);
      await users.grantRole(name, name);
    }
    for (const keys of prefixes) await roles.grantPermission('cart', { type: 'readwrite', target: prefix(keys) });
    await auth.enable();
  };
  await store.run(setUp());
  return await store.connect({ credentials: { username: 'cart', password: 'secret' } });
}

function nameOf(error: unknown): string {
  const { code, message } = error as ConclaveError;
  if (code === 'permission-denied')
    expect(message).toMatch(/needs the permission (read|write|readwrite) on the (key|prefix) "(cart|conclave)\//);
  if (code === 'no-space') expect(message).toMatch(/compact/i);
  return code ?? message;
}

/** Starts a recipe, causes the trouble, waits for a minute, and uses the recipe. Returns all that the user was told. */
async function told(recipe: Recipe, trouble: Trouble): Promise<string> {
  using warnings = captureWarnings();
  await using store = new VirtualStore();
  await store.start({ quotaBackendBytes, heartbeatMs: 1_000, electionMs: 5_000 });
  const operator = await store.connect({ log: false });
  for (let count = 0; count < 30; count++) await store.run(addInstance(operator));
  const client = trouble.role === undefined ? await store.connect() : await userWith(store, operator, trouble.role);
  const scene = { store, operator, client, recipe };
  await trouble.before?.(scene);
  const body = (): void => {
    if (trouble.throws) throw new Error('its error');
  };
  const said: string[] = [];
  const starting = recipe.start(client, body).then((started) => {
    started.ended?.then(
      () => said.push('ends'),
      (error: unknown) => said.push(`ends with ${nameOf(error)}`),
    );
    return started;
  });
  const use = await store.run(starting).catch((error: unknown) => void said.push(`start rejects ${nameOf(error)}`));
  await store.time.advance(12_000);
  await trouble.during?.(scene);
  await store.time.advance(60_000);
  if (use?.state) said.push(use.state());
  if (use?.act)
    said.push(
      await store.run(use.act()).then(
        (result) => (typeof result === 'string' ? result : 'call works'),
        (error: unknown) => `call rejects ${nameOf(error)}`,
      ),
    );
  await store.time.advance(1);
  return [...said, ...warnings.codes().map((code) => `warns ${code.replace('CONCLAVE_', '')}`)].join('; ');
}

/** The messages to the user, by trouble and recipe: results, states, and the codes of warnings without `CONCLAVE_`. */
const table: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  'no trouble, with the role of the operations guide': {
    lock: 'held; call works',
    lead: 'leads, term 1',
    observe: 'no leader',
    once: 'ran: true',
    schedule: 'runs',
    register: 'call works',
    discover: '1 listed; call works',
    config: 'synced, 0 issues; call works',
    flags: 'synced, 0 issues; call works',
  },
  'no permission': {
    lock: 'start rejects permission-denied',
    lead: 'ends with permission-denied; does not lead',
    observe: 'ends with permission-denied; nothing',
    once: 'start rejects permission-denied',
    schedule: 'start rejects permission-denied',
    register: 'start rejects permission-denied; warns HOLD_FAILED',
    discover: 'start rejects permission-denied',
    config: 'start rejects permission-denied',
    flags: 'start rejects permission-denied',
  },
  'a store that is down': {
    lock: 'lock-lost; call rejects lock-timeout; warns LOCK_LOST; warns STORE_UNAVAILABLE',
    lead: 'does not lead; warns STORE_UNAVAILABLE',
    observe: 'no leader; warns STORE_UNAVAILABLE',
    once: 'call rejects lock-timeout; warns STORE_UNAVAILABLE',
    schedule: 'does not run; warns STORE_UNAVAILABLE',
    register: 'call rejects deadline-exceeded; warns STORE_UNAVAILABLE; warns NOT_REGISTERED',
    discover: '1 listed; call works; warns STORE_UNAVAILABLE; warns NOT_SYNCED',
    config: 'not synced, 0 issues; call rejects unavailable; warns NOT_SYNCED; warns STORE_UNAVAILABLE',
    flags: 'not synced, 0 issues; call rejects unavailable; warns STORE_UNAVAILABLE; warns NOT_SYNCED',
  },
  'a store that is down for 5 s': {
    lock: 'held; call works',
    lead: 'leads, term 1',
    observe: 'no leader',
    once: 'ran: true',
    schedule: 'runs',
    register: 'call works',
    discover: '1 listed; call works',
    config: 'synced, 0 issues; call works',
    flags: 'synced, 0 issues; call works',
  },
  'a store that went back in time': {
    lock: 'lock-lost; call works; warns STORE_WENT_BACK',
    lead: 'leads, term 2; warns STORE_WENT_BACK',
    observe: 'no leader; warns STORE_WENT_BACK',
    once: 'ran: true; warns STORE_WENT_BACK',
    schedule: 'runs; warns STORE_WENT_BACK',
    register: 'call works; warns STORE_WENT_BACK',
    discover: '1 listed; call works; warns STORE_WENT_BACK',
    config: 'synced, 0 issues; call works; warns STORE_WENT_BACK',
    flags: 'synced, 0 issues; call works; warns STORE_WENT_BACK',
  },
  'a full quota': {
    lock: 'held; call rejects no-space',
    lead: 'leads, term 1',
    observe: 'no leader',
    once: 'call rejects no-space',
    schedule: 'does not run; warns JOB_BLOCKED; warns JOB_SKIPPED',
    register: 'call rejects deadline-exceeded; warns CALL_REFUSED',
    discover: '1 listed; call works',
    config: 'synced, 0 issues; call rejects no-space',
    flags: 'synced, 0 issues; call rejects no-space',
  },
  'an invalid stored value': {
    lock: 'held; call rejects conflict',
    lead: 'does not lead; warns QUEUE_BLOCKED',
    observe: 'no leader; warns QUEUE_BLOCKED',
    once: 'ran: false',
    schedule: 'runs; warns JOB_RECORD_INVALID',
    register: 'call works',
    discover: '1 listed; call works; warns INVALID_INSTANCE',
    config: 'start rejects invalid-value',
    flags: 'synced, 1 issues; call works; warns INVALID_FLAG',
  },
  'a clock that jumps': {
    lock: 'held; call works',
    lead: 'leads, term 1',
    observe: 'no leader',
    once: 'ran: true',
    schedule: 'runs; warns JOB_SKIPPED; warns JOB_CLOCK',
    register: 'call works',
    discover: '1 listed; call works',
    config: 'synced, 0 issues; call works',
    flags: 'synced, 0 issues; call works',
  },
  'a body that throws': {
    lock: 'held; call rejects its error',
    lead: 'does not lead; warns LEADER_FAILED',
    observe: 'ends with its error; nothing',
    once: 'call rejects its error',
    schedule: 'runs; warns JOB_FAILED',
    register: 'call works',
    discover: '1 listed; call rejects its error',
    config: 'ends with its error; synced, 0 issues; call works',
    flags: 'ends with its error; synced, 0 issues; call works',
  },
  'a clean shutdown': {
    lock: 'lock-lost; call rejects client-closed',
    lead: 'ends; does not lead',
    observe: 'ends; no leader',
    once: 'call rejects client-closed',
    schedule: 'does not run',
    register: 'call rejects hold-released',
    discover: '1 listed; call works',
    config: 'ends; not synced, 0 issues; call rejects client-closed',
    flags: 'ends; not synced, 0 issues; call rejects client-closed',
  },
};

describe.each(Object.entries(troubles))('%s', (troubleName, trouble) => {
  test.each(Object.entries(recipes))('%s', async (name, recipe) => {
    expect(await told(recipe, trouble)).toBe(table[troubleName]?.[name]);
  });
});
