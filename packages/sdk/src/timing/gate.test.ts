import { expect, test } from 'vitest';
import { Gate } from './gate.ts';

const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

test('limits concurrent calls and starts them in order, also after failures', async () => {
  const gate = new Gate(3);
  const begun: number[] = [];
  let underWay = 0;
  let most = 0;
  const call = async (nth: number): Promise<number> => {
    begun.push(nth);
    most = Math.max(most, ++underWay);
    await turn();
    underWay--;
    if (nth % 4 === 0) throw new Error(`${nth}`);
    return nth;
  };
  const ends = await Promise.allSettled(Array.from({ length: 20 }, (_, nth) => gate.pass(() => call(nth))));
  expect(most).toBe(3);
  expect(begun).toEqual(Array.from({ length: 20 }, (_, nth) => nth));
  expect(ends.filter(({ status }) => status === 'rejected')).toHaveLength(5);
});

test('an aborted caller makes no call and takes no place', async () => {
  const gate = new Gate(1);
  const first = gate.pass(turn);
  const controller = new AbortController();
  const second = gate.pass(() => expect.unreachable('it was given up'), controller.signal);
  const third = gate.pass(async () => 'third');
  controller.abort(new Error('enough'));
  await expect(second).rejects.toThrow('enough');
  await first;
  expect(await third).toBe('third');
  expect(await gate.pass(async () => 'last')).toBe('last');
  await expect(gate.pass(turn, controller.signal)).rejects.toThrow('enough');
});
