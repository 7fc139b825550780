import { systemRuntime } from '@conclave/wire';
import { expect, onTestFinished, test } from 'vitest';
import { maxWaitingPerAddress, Passwords } from './passwords.ts';

const call = { peer: '127.0.0.1:1', isCancelled: false };

function passwordsOf(cost: number): Passwords {
  const passwords = new Passwords(systemRuntime(), cost);
  onTestFinished(() => passwords.stop());
  return passwords;
}

test('hashes with the default cost in place of an invalid one, and verifies with the cost of the hash', async () => {
  const passwords = passwordsOf(3);
  expect(await passwords.hash('secret', call)).toMatch(/^\$2b\$10\$/);
  const stored = Buffer.from(await passwordsOf(4).hash('secret', call));
  expect([await passwords.matches('secret', stored, call), await passwords.matches('Secret', stored, call)]).toEqual([true, false]);
});

test('the event loop runs during a hash that takes days, and stopping ends it', async () => {
  const passwords = passwordsOf(31);
  const hashing = passwords.matches('of an unknown user', undefined, call);
  await passwordsOf(5).hash('meanwhile', call);
  passwords.stop();
  await expect(hashing).rejects.toThrow('server stopped');
});

test('a flood from one address is bounded and does not hold up another, and cancelled calls are not hashed', async () => {
  const passwords = passwordsOf(4);
  const callers = Array.from({ length: maxWaitingPerAddress + 5 }, (_, port) => ({ peer: `127.0.0.2:${port}`, isCancelled: false }));
  const flood = Promise.all(callers.map((caller) => passwords.hash('guess', caller).then(() => 'hashed', String)));
  await passwords.hash('secret', call);
  for (const caller of callers) caller.isCancelled = true;
  const outcomes = await flood;
  expect(outcomes.at(-1)).toContain('too many requests');
  expect(outcomes.filter((outcome) => outcome === 'hashed').length).toBeLessThan(20);
});
