import { VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';
import { differenceFromCron, Timetable } from './timetable.ts';

async function countDays(pattern: string): Promise<number> {
  const timetable = await Timetable.load({ pattern, timezone: 'UTC' }, new VirtualRuntime());
  let count = 0;
  for (let at = timetable.after(Date.UTC(2031, 0, 1))!; at < Date.UTC(2031, 1, 1); at = timetable.after(at)!) count++;
  return count;
}

test.each([
  ['0 3 */1 * 1', 4],
  ['0 0 3 */2 * 1', 2],
  ['0 3 1-7 * */7', 1],
])('warns of %s, with one form for the days of cron and one for its own', async (pattern, cronDays) => {
  const [, both, either] = /write "(.*)" for both, or "(.*)" for one/.exec(differenceFromCron(pattern) ?? '') ?? [];
  expect(await countDays(both!)).toBe(cronDays);
  expect(await countDays(either!)).toBe(await countDays(pattern));
  for (const form of [both!, either!]) expect(differenceFromCron(form)).toBeUndefined();
});

test.each(['0 3 */2 * *', '0 3 * * */2', '0 3 1,15 * 5', '*/5 * * * * *', '@daily'])('does not warn of %s', (pattern) => {
  expect(differenceFromCron(pattern)).toBeUndefined();
});
