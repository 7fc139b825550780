import { startWebhook } from '@conclave/dashboard/internal';
import { register } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { ConclaveError } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { expect, onTestFinished, test, vi } from 'vitest';
import { asText } from './messages.ts';
import { stateIn, stateKey } from './state.ts';

const url = 'https://chat.example/hooks/top-secret';
type Answer = number | 'down' | 'hung' | { readonly status?: number; readonly retryAfter?: string; readonly delayMs?: number };

/** Starts a store in virtual time, and a receiver in place of `fetch`. */
async function open(size = 1) {
  const store = await cluster({ size });
  const warnings = captureWarnings();
  const client = await store.client({ log: false });
  const { runtime } = client;
  const receiver = { answer: (_text: string): Answer => 200, texts: [] as string[], attemptsAt: [] as number[] };
  const fetching = vi.spyOn(globalThis, 'fetch').mockImplementation(async (_, init) => {
    const { text } = JSON.parse(init?.body as string);
    const answer = receiver.answer(text);
    receiver.attemptsAt.push(runtime.monotonic());
    if (answer === 'down') throw new TypeError(`fetch failed: ${url}`, { cause: { code: 'ECONNREFUSED' } });
    if (answer === 'hung') await new Promise((_, reject) => init?.signal?.addEventListener('abort', reject));
    const { status = 200, retryAfter = '', delayMs = 0 } = typeof answer === 'object' ? answer : { status: Number(answer) };
    if (status === 200) receiver.texts.push(text.replace('Conclave prod: ', ''));
    await new Promise<void>((resolve) => runtime.timer(delayMs, resolve));
    return new Response(null, { status, headers: { 'retry-after': retryAfter } });
  });
  const stops: (() => Promise<void>)[] = [];
  onTestFinished(async () => {
    await store.run(Promise.all(stops.map((stop) => stop())));
    await store.close();
    fetching.mockRestore();
    warnings[Symbol.dispose]();
  });
  const start = async (): Promise<() => Promise<void>> => {
    const stop = await store.run(startWebhook(await store.client(), { url, name: 'prod' }));
    stops.push(stop);
    return () => store.run(stop());
  };
  const ops = operations(client, { by: 'ada' });
  let value = 0;
  const change = async (count = 1, service = 'cart'): Promise<string[]> => {
    const revisions: string[] = [];
    for (let at = 0; at < count; at++) revisions.push((await store.run(ops.config.set(service, 'limit', ++value))).revision);
    return revisions;
  };
  const posted = (): string[] => receiver.texts.flatMap((text) => /^Change (\d+)/.exec(text)?.[1] ?? []);
  const state = async () => stateIn((await store.run(client.get(stateKey)))?.value, 0n);
  return { store, client, ops, receiver, warnings, start, change, posted, state };
}

test('posts who has changed what and why, from the present on, without the value or a warning', async () => {
  const { store, ops, receiver, warnings, start, change } = await open();
  await change();
  await start();
  const { revision } = await store.run(ops.config.set('cart', 'greeting', 'the-value', { reason: '<!channel> for @all' }));
  await store.advance(120_000);
  expect(receiver.texts).toEqual([
    expect.stringMatching(
      new RegExp(`^Change ${revision} by ada: set setting greeting in \\S*cart. Reason: &lt;!channel&gt; for @\u200ball$`),
    ),
  ]);
  expect(warnings.all).toEqual([]);
});

test.for<{ name: string; answer: Answer; cause: RegExp }>([
  { name: 'is down', answer: 'down', cause: /ECONNREFUSED/ },
  { name: 'hangs', answer: 'hung', cause: /does not answer/ },
  { name: 'fails', answer: 503, cause: /503/ },
  { name: 'no longer has the URL', answer: 404, cause: /404/ },
  { name: 'redirects', answer: 302, cause: /302/ },
])('keeps the changes in order while the receiver $name, and says so without the URL', async ({ answer, cause }) => {
  const { store, receiver, warnings, start, change, posted, state } = await open();
  await start();
  receiver.answer = () => answer;
  const revisions = [...(await change(2)), ...(await change(1, 'web')), ...(await change())];
  await store.advance(100_000);
  expect((await state()).failure?.cause).toMatch(cause);
  expect(warnings.codes()).toContain('CONCLAVE_WEBHOOK_FAILING');
  expect(JSON.stringify([warnings.all, await state()])).not.toContain('top-secret');
  expect(receiver.attemptsAt.length).toBeLessThan(12);
  receiver.answer = () => 200;
  await store.advance(100_000);
  expect(posted()).toEqual(revisions);
  expect((await state()).failure).toBeUndefined();
});

test.for([2, 20])('waits the %i s that each answer of 429 asks for', async (seconds) => {
  const { store, receiver, start, change, posted } = await open();
  await start();
  receiver.answer = () => (receiver.attemptsAt.length < 6 ? { status: 429, retryAfter: `${seconds}` } : 200);
  const revisions = await change(2);
  await store.advance(150_000);
  expect(posted()).toEqual(revisions);
  expect(Math.floor((receiver.attemptsAt[6]! - receiver.attemptsAt[5]!) / 1_000)).toBe(seconds);
});

test('names what an import has deleted', async () => {
  const { store, ops, receiver, start } = await open();
  await store.run(ops.flags.import('shop', { flags: { dark: true, old: true } }));
  await start();
  await store.run(ops.flags.import('shop', { flags: { dark: false } }, { prune: true }));
  await store.advance(5_000);
  expect(receiver.texts).toEqual([expect.stringContaining('import flag dark, old (deleted) in shop.')]);
});

test('skips a message that is refused for good, and says so', async () => {
  const { store, receiver, warnings, start, change, posted, state } = await open();
  await start();
  receiver.answer = (text) => (text.includes('web') ? 400 : 200);
  await change(1, 'web');
  const revisions = await change();
  await store.advance(30_000);
  expect(posted()).toEqual(revisions);
  expect((await state()).skipped).toMatchObject({ count: 1, cause: expect.stringContaining('400') });
  expect(warnings.codes()).toEqual(['CONCLAVE_WEBHOOK_SKIPPED']);
});

test('repeats each message through a passing 400, without a warning', async () => {
  const { store, receiver, warnings, start, change, posted } = await open();
  await start();
  receiver.answer = () => (receiver.attemptsAt.length % 5 < 4 ? 400 : 200);
  const revisions = await change(2);
  await store.advance(60_000);
  expect(posted()).toEqual(revisions);
  expect(warnings.all).toEqual([]);
});

test.for([
  { code: 'no-space', ms: 5_000, codes: ['CONCLAVE_WEBHOOK_FAILING'] },
  { code: 'unavailable', ms: 45_000, codes: ['CONCLAVE_WEBHOOK_FAILING'] },
  { code: 'unavailable', ms: 10_000, codes: [] },
] as const)('warns with $codes if it cannot save its position for $ms ms, because of $code', async ({ code, ms, codes }) => {
  const { store, client, receiver, warnings, start, change, state } = await open();
  await start();
  receiver.answer = () => ({ delayMs: 5_000 });
  const [revision] = await change();
  await store.advance(4_000);
  // The change has been read by now, so the next transaction saves the position.
  const commit = vi.spyOn(Object.getPrototypeOf(client.txn()), 'commit');
  commit.mockRejectedValue(new ConclaveError({ code, message: code, outcome: 'not-applied' }));
  await store.advance(ms);
  commit.mockRestore();
  await store.advance(40_000);
  expect(warnings.codes()).toEqual(codes);
  expect((await state()).cursor).toBe(revision);
});

test('posts each change once to a slow receiver, with two dashboards that stop and start', async () => {
  const { store, receiver, start, change, posted } = await open();
  receiver.answer = () => ({ delayMs: 2_000 });
  const stopFirst = await start();
  await store.advance(1_000);
  const stopSecond = await start();
  const revisions = await change(5);
  await store.advance(3_000);
  await stopFirst();
  await store.advance(1_000);
  await stopSecond();
  expect(posted().length).toBeLessThan(5);
  revisions.push(...(await change(2)));
  await start();
  await store.advance(30_000);
  expect(posted()).toEqual(revisions);
});

test.for([
  { count: 499, gaps: 0 },
  { count: 520, gaps: 1 },
])('reports $gaps gaps after $count changes without a dashboard, and posts all that the journal holds', async ({ count, gaps }) => {
  const { store, receiver, start, change, posted } = await open();
  await (await start())();
  const revisions = [...(await change(110, 'web')), ...(await change(count)).slice(-500)];
  await start();
  await store.advance(60_000);
  expect(receiver.texts.filter((text) => text.includes('the journal has moved on'))).toHaveLength(gaps);
  expect(posted()).toEqual(revisions);
});

test('posts a finding when it begins, gets worse and ends, but not again after a restart', async () => {
  const { store, client, receiver, start } = await open();
  const stop = await start();
  let isHealthy = false;
  await store.run(register(client, 'cart', { address: '127.0.0.1:8080', health: () => isHealthy }));
  await store.advance(30_000);
  await stop();
  await start();
  await store.advance(30_000);
  const title = 'The service cart has no healthy instance, so its calls fail.';
  expect(receiver.texts.splice(0)).toEqual([`Warning: ${title}`, `Critical: ${title}`]);
  isHealthy = true;
  await store.advance(30_000);
  expect(receiver.texts).toEqual([`Ended: ${title}`]);
});

test('does not end a finding while a read of its area times out', async () => {
  const { store, client, receiver, start } = await open();
  const { cluster: members } = client;
  const { member } = await store.run(members.addLearner(['http://127.0.0.1:1']));
  const expiresAt = new Date(client.runtime.wall()).toISOString();
  const inspect = vi.spyOn(Object.getPrototypeOf(client.maintenance.at('any:1')), 'inspect');
  onTestFinished(() => inspect.mockRestore());
  inspect.mockResolvedValue({ certificates: [{ owner: 'member', subject: 'CN=m1', expiresAt }], metrics: undefined });
  await start();
  await store.advance(30_000);
  expect(receiver.texts.splice(0).join()).toContain('certificate');
  inspect.mockRejectedValue(
    new ConclaveError({ code: 'unavailable', message: 'late', outcome: 'not-applied', details: { isTimedOut: true } }),
  );
  await store.advance(120_000);
  expect(receiver.texts).toEqual([]);
  inspect.mockRestore();
  await store.run(members.remove(member.id));
  await store.advance(30_000);
  expect(receiver.texts.join()).toMatch(/Ended: The certificate/);
});

test('posts the end and the return of a fault of a member while the metrics time out', async () => {
  const { store, client, receiver, start } = await open();
  const inspect = vi.spyOn(Object.getPrototypeOf(client.maintenance.at('any:1')), 'inspect');
  onTestFinished(() => inspect.mockRestore());
  inspect.mockRejectedValue(
    new ConclaveError({ code: 'unavailable', message: 'late', outcome: 'not-applied', details: { isTimedOut: true } }),
  );
  await start();
  for (let round = 0; round < 2; round++) {
    const { member } = await store.run(client.cluster.addLearner(['http://127.0.0.1:1']));
    await store.advance(30_000);
    await store.run(client.cluster.remove(member.id));
    await store.advance(30_000);
    expect(receiver.texts.splice(0)).toEqual([
      expect.stringMatching(/^Warning: The learner/),
      expect.stringMatching(/^Ended: The learner/),
    ]);
  }
});

test('posts an outage of the store, and its end', async () => {
  const { store, receiver, start } = await open(3);
  await start();
  await store.advance(10_000);
  store.crash(1);
  store.crash(2);
  await store.advance(60_000);
  const begun = receiver.texts.splice(0);
  expect(begun).toContainEqual(expect.stringMatching(/^Critical: .*no leader/));
  await store.restart(1, 2);
  await store.advance(60_000);
  expect(receiver.texts).toEqual(expect.arrayContaining(begun.map((text) => text.replace(/^\w+/, 'Ended'))));
});

test.for(['', 'chat.example/top-secret', 'ftp://chat.example/top-secret', `${url}\n${url}`])(
  'refuses the URL %j without quoting it',
  async (given) => {
    const { store, client } = await open();
    const started = store.run(startWebhook(client, { url: given, name: 'prod' }));
    await expect(started).rejects.toThrow(/^a webhook needs one URL that begins with https:\/\/ or http:\/\/$/);
  },
);

test.for([
  ['a & <https://evil.example|b>', 'a &amp; &lt;https://evil.example|b&gt;'],
  ['![x](https://evil.example) @here', '![x]\u200b(https://evil.example) @\u200bhere'],
  ['one\r\n# two\u202e', 'one # two '],
  [`${'a'.repeat(117)}&b`, `${'a'.repeat(117)}…`],
  [`${'a'.repeat(118)}😀b`, `${'a'.repeat(118)}…`],
] as const)('keeps %j as text', ([text, shown]) => {
  expect(asText(text)).toBe(shown);
});
