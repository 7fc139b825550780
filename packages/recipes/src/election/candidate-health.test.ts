import { once } from 'node:events';
import { type LeadBody, type Leadership, lead, leader } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const obeys: LeadBody = async ({ signal }) => void (await once(signal, 'abort'));
const hangs = (): Promise<never> => new Promise(() => undefined);

/** Starts a candidate with a check, and then a rival without one. */
async function election(body: LeadBody, result: unknown = true) {
  const noted = await notedCluster();
  const { store, client, other } = noted;
  const check = { result };
  const terms: Leadership[] = [];
  const health = { check: () => check.result, intervalMs: 100, timeLimitMs: 100 };
  const ended = lead(client, 'boss', { value: 'checked', health }, (leadership) => {
    terms.push(leadership);
    return body(leadership);
  });
  await store.advance(200);
  void lead(other, 'boss', { value: 'rival' }, obeys);
  const leaderAfter = async (ms: number): Promise<string | undefined> => {
    await store.advance(ms);
    return (await store.run(leader(client, 'boss')))?.value;
  };
  return { ...noted, check, terms, ended, leaderAfter };
}

test('a leader keeps its place, silently, through fewer failures than the threshold', async () => {
  await using e = await election(obeys);
  e.check.result = false;
  await e.store.advance(150);
  e.check.result = true;
  expect(await e.leaderAfter(35_000)).toBe('checked');
  expect(e.warnings).toEqual([]);
});

test.each([
  ['fails', false],
  ['hangs', hangs()],
])('a leader whose check %s warns and resigns', async (_, result) => {
  await using e = await election(obeys);
  e.check.result = result;
  expect(await e.leaderAfter(1_000)).toBe('rival');
  expect(e.warnings).toEqual([expect.stringMatching(/^CONCLAVE_LEADER_UNHEALTHY: .*gives up/)]);
});

test('an unhealthy leader waits 5 s for a hung body, and campaigns again when it is healthy', async () => {
  await using e = await election(hangs);
  e.check.result = false;
  expect(await e.leaderAfter(4_000)).toBe('checked');
  expect(e.terms[0]?.signal.reason).toMatchObject({ code: 'leadership-lost' });
  expect(await e.leaderAfter(2_000)).toBe('rival');
  await e.store.run(e.other.close());
  expect(await e.leaderAfter(1_000)).toBeUndefined();
  e.check.result = true;
  expect(await e.leaderAfter(1_000)).toBe('checked');
});

test('a waiting candidate leaves the election when its check fails', async () => {
  await using e = await election(obeys, false);
  const places = async (): Promise<string[]> => (await e.keys()).filter((key) => key.startsWith('boss/'));
  expect(await e.leaderAfter(500)).toBe('rival');
  e.check.result = true;
  await e.store.advance(500);
  expect(await places()).toHaveLength(2);
  e.check.result = false;
  await e.store.advance(31_000);
  expect(await places()).toHaveLength(1);
  expect(e.warnings).toEqual([expect.stringMatching(/has not campaigned/)]);
});

test.each(['drain', 'close'] as const)('client.%s() ends a call of lead whose check has never passed', async (end) => {
  await using e = await election(obeys, false);
  await e.store.run(Promise.all([e.client[end](), e.ended]));
  expect(e.terms).toEqual([]);
});

test.each(['/healthz', {}, { check: () => true, intervalMs: 0 }])('lead rejects the health check %j', async (health) => {
  await expect(lead(undefined, 'boss', { fixed: true, health } as never, obeys)).rejects.toMatchObject({ code: 'invalid-argument' });
});
