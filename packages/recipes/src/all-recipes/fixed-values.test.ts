// Tests of the `fixed` option, with which applications test their code without a store. The tests of config, flags and discovery
// include theirs.
import { type Lock, once, register, schedule } from '@conclave/recipes';
import { expect, test } from 'vitest';

test('register() with `fixed` needs no client, and the instance changes its state as usual', async () => {
  const leaving = new AbortController();
  const instance = await register(undefined, 'cart', { address: '10.0.0.7:8080', state: 'starting', fixed: true, signal: leaving.signal });
  expect([instance.id, instance.state]).toEqual(['10.0.0.7:8080', 'starting']);
  await instance.update({ state: 'up' });
  await expect(instance.update({ weight: -1 })).rejects.toMatchObject({ code: 'invalid-argument' });
  expect(instance.state).toBe('up');
  leaving.abort();
  await instance.close();
  expect(instance.state).toBe('draining');
});

test('once() with `fixed` runs the body or skips it, and returns the given result', async () => {
  const locks: Lock[] = [];
  const body = (held: Lock): void => {
    held.assertHeld();
    expect(held.guard).toMatchObject({ target: held.key });
    locks.push(held);
  };
  expect(await once(undefined, 'migrations/42', body, { fixed: { ran: false, token: 7n } })).toEqual({ ran: false, token: 7n });
  expect(locks).toEqual([]);
  expect(await once(undefined, 'migrations/42', body, { fixed: { ran: true, token: 8n } })).toEqual({ ran: true, token: 8n });
  expect(locks.map(({ name, isHeld, signal }) => [name, isHeld, signal.aborted])).toEqual([['migrations/42', false, true]]);
  const failing = once(undefined, 'fails', { fixed: { ran: true, token: 9n } }, () => {
    throw new Error('no such table');
  });
  await expect(failing).rejects.toThrow('no such table');
});

test('schedule() with `fixed` runs the body immediately for each given time', async () => {
  const times = [3, 4, 5].map((hour) => new Date(Date.UTC(2026, 0, 1, hour)));
  const seen: [bigint, Date][] = [];
  const body = (held: Lock, dueAt: Date): void => {
    seen.push([held.token, dueAt]);
    if (seen.length === 2) throw new Error('no paper');
  };
  await using hourly = await schedule(undefined, 'hourly', '0 * * * *', body, { fixed: times });
  expect(seen).toEqual(times.map((time, at) => [BigInt(at + 1), time]));
  expect((await hourly.runs()).map(({ dueAt, error }) => [dueAt, error])).toEqual([
    [times[2], undefined],
    [times[1], 'no paper'],
    [times[0], undefined],
  ]);
  expect(hourly.next.getMinutes()).toBe(0);
  await schedule(undefined, 'ended', '0 * * * *', body, { fixed: times, signal: AbortSignal.abort() });
  expect(seen).toHaveLength(times.length);
});

test('rejects a missing client without `fixed`', async () => {
  const missingClient = { code: 'invalid-argument', message: expect.stringMatching(/the client returned by connect/) };
  await expect(register(undefined, 'cart', { address: 'a' })).rejects.toMatchObject(missingClient);
  await expect(once(undefined, 'a', { keepSeconds: 86_400 }, () => undefined)).rejects.toMatchObject(missingClient);
  await expect(schedule(undefined, 'a', '* * * * *', () => undefined)).rejects.toMatchObject(missingClient);
});
