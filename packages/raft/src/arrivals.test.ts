import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { Arrivals } from './arrivals.ts';

describe('Arrivals', () => {
  it('accepts each message once, in any order', async () => {
    await fc.assert(
      fc.property(fc.array(fc.integer({ min: 1, max: 900 })), (numbers) => {
        const arrivals = new Arrivals();
        const taken = numbers.filter((number) => arrivals.isNew(1, number));
        expect(taken).toEqual([...new Set(numbers)]);
      }),
    );
  });

  it('starts over with a new incarnation of the sender, and rejects messages of earlier ones', () => {
    const arrivals = new Arrivals();
    const answers = [arrivals.isNew(1, 5), arrivals.isNew(3, 5), arrivals.isNew(3, 5), arrivals.isNew(1, 6), arrivals.isNew(2, 6)];
    expect(answers).toEqual([true, true, false, false, false]);
  });

  it('rejects repeated messages after any number of others', () => {
    const arrivals = new Arrivals();
    for (let number = 1; number <= 10_000; number++) {
      const again = Math.max(1, number - (number % 3000));
      if (!arrivals.isNew(1, number)) expect.fail(`message ${number} was rejected`);
      if (arrivals.isNew(1, again)) expect.fail(`message ${again} was accepted twice`);
    }
  });
});
