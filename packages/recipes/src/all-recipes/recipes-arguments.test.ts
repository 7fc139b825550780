// Tests of arguments from JavaScript and from widened types: recipes accept them, or reject them before sending a request.
import { campaign, lead, leader, lock, observe, tryLock } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';

let server: ConclaveServer;
let client: Client;
let names = 0;
let mine = '';

beforeAll(async () => {
  server = await startServer({ listen: '127.0.0.1:0' });
  client = await connect({ endpoints: server.endpoints[0] });
});
afterAll(async () => {
  await client?.close();
  await server?.[Symbol.asyncDispose]();
});
beforeEach(() => {
  mine = `arguments/${++names}`;
});

const isTaken = async (): Promise<boolean> => (await client.list(prefix(`${mine}/`))).count > 0;
const anything = <T>(value: unknown): T => value as T;

describe('a body can be passed in place of the options:', () => {
  const body = async (): Promise<string> => `taken: ${await isTaken()}`;

  test('to lock()', async () => {
    expect(await lock(client, mine, body)).toBe('taken: true');
    expect(await lock(client, mine, undefined, body)).toBe('taken: true');
    expect(await lock(client, mine, { ttlSeconds: 5 }, body)).toBe('taken: true');
    expect(await lock(client, mine, body, { ttlSeconds: 5 })).toBe('taken: true');
    expect(await isTaken()).toBe(false);
  });

  test('to tryLock(), which does not run it if the lock is held', async () => {
    expect(await tryLock(client, mine, body)).toBe('taken: true');
    expect(await tryLock(client, mine, {}, body)).toBe('taken: true');
    expect(await tryLock(client, mine, body, {})).toBe('taken: true');
    expect(await isTaken()).toBe(false);
    await using held = await lock(client, mine);
    expect(await tryLock(client, mine, body)).toBeUndefined();
    expect(held.isHeld).toBe(true);
  });

  test('to lead()', async () => {
    for (const isFirst of [true, false]) {
      const controller = new AbortController();
      const options = { signal: controller.signal };
      const terms: boolean[] = [];
      const term = async (): Promise<void> => {
        terms.push(await isTaken());
        controller.abort();
      };
      await (isFirst ? lead(client, mine, term, options) : lead(client, mine, options, term));
      expect(terms).toEqual([true]);
    }
  });

  test('and its error rejects the call after the lock was released', async () => {
    const failure = new Error('of the body');
    await expect(tryLock(client, mine, () => Promise.reject(failure))).rejects.toBe(failure);
    expect(await isTaken()).toBe(false);
  });
});

test('recipes reject an invalid client', async () => {
  const refused = { code: 'invalid-argument', message: expect.stringContaining('client') };
  for (const given of [undefined, null, '127.0.0.1:2379', connect({ endpoints: server.endpoints[0] })]) {
    const wrong = anything<Client>(given);
    await expect(lock(wrong, mine)).rejects.toMatchObject(refused);
    await expect(leader(wrong, mine)).rejects.toMatchObject(refused);
    expect(() => observe(wrong, mine)).toThrow(expect.objectContaining(refused));
    if (given instanceof Promise) await (await given).close();
  }
});

describe('recipes reject an invalid name', () => {
  test.each([undefined, null, '', Number.NaN, true, {}, [[]], new Uint8Array(1)])('%o', async (given) => {
    const before = await client.lease.list();
    const name = anything<string>(given);
    const refused = { code: 'invalid-argument', message: expect.stringContaining('needs a name') };
    await expect(lock(client, name)).rejects.toMatchObject(refused);
    await expect(tryLock(client, name)).rejects.toMatchObject(refused);
    await expect(campaign(client, name)).rejects.toMatchObject(refused);
    await expect(lead(client, name, async () => {})).rejects.toMatchObject(refused);
    await expect(leader(client, name)).rejects.toMatchObject(refused);
    expect(() => observe(client, name)).toThrow(expect.objectContaining(refused));
    // Idle leases of earlier tests may expire meanwhile.
    expect(before).toEqual(expect.arrayContaining([...(await client.lease.list())]));
  });

  test('but accept a number, which equals its digits as a string', async () => {
    await using held = await lock(client, anything(4711));
    expect(held.name).toBe('4711');
    expect(await tryLock(client, '4711')).toBeUndefined();
  });
});

test('recipes reject arguments that are neither options nor a body, and campaign() rejects a body', async () => {
  const refused = { code: 'invalid-argument', outcome: 'not-applied' };
  await expect(lock(client, mine, anything(5_000))).rejects.toMatchObject(refused);
  await expect(tryLock(client, mine, anything<undefined>('now'))).rejects.toMatchObject(refused);
  await expect(lead(client, mine, anything({}))).rejects.toMatchObject(refused);
  await expect(
    campaign(
      client,
      mine,
      anything(async () => {}),
    ),
  ).rejects.toMatchObject({ ...refused, message: expect.stringMatching(/campaign returns the leadership.*lead/) });
  expect(await isTaken()).toBe(false);
});

test('the option lease must be a Lease, and null counts as undefined', async () => {
  await using session = await client.session();
  const refused = { code: 'invalid-argument', message: expect.stringContaining('lease must be') };
  for (const lease of [session, session.lease.id])
    await expect(lock(client, mine, { lease: anything(lease) })).rejects.toMatchObject(refused);
  expect(await lock(client, mine, { lease: session.lease }, async () => 'done')).toBe('done');
  const nothing = { lease: anything<undefined>(null), signal: anything<undefined>(null), timeoutMs: anything<undefined>(null) };
  expect(await lock(client, mine, nothing, async () => 'done')).toBe('done');
  expect(await isTaken()).toBe(false);
  expect(await client.get(mine, { signal: anything<undefined>(null) })).toBeUndefined();
});

test('campaign() and proclaim() accept numbers as values, and reject undefined and objects', async () => {
  await using leadership = await campaign(client, mine, { value: anything(4711) });
  expect((await leader(client, mine))?.value).toBe('4711');
  await leadership.proclaim(anything(4712));
  expect((await leader(client, mine))?.value).toBe('4712');
  await expect(leadership.proclaim(anything(undefined))).rejects.toMatchObject({
    code: 'invalid-argument',
    message: expect.stringMatching(/undefined/),
  });
  expect((await leader(client, mine))?.value).toBe('4712');
  await leadership.resign();
  await expect(campaign(client, mine, { value: anything({ port: 80 }) })).rejects.toMatchObject({
    message: expect.stringMatching(/an object/),
  });
  expect(await isTaken()).toBe(false);
});

test('a misspelt option is refused with the correct name', async () => {
  const body = async (): Promise<void> => {};
  await expect(lock(client, mine, anything<undefined>({ ttl: 5, timeout: 1_000 }), body)).rejects.toThrow(
    'lock has no option "ttl": did you mean "ttlSeconds"?; lock has no option "timeout": did you mean "timeoutMs"?',
  );
  await expect(tryLock(client, mine, anything<undefined>({ timeoutMs: 5 }), body)).rejects.toThrow('tryLock has no option "timeoutMs"');
  await expect(campaign(client, mine, anything({ val: 'x' }))).rejects.toThrow('campaign has no option "val": did you mean "value"');
  await expect(leader(client, mine, anything({ timeout: 5 }))).rejects.toThrow('leader has no option "timeout": did you mean "timeoutMs"');
});
