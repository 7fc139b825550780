import { schedule } from '@conclave/recipes';
import { VirtualRuntime } from '@conclave/testing';
import { expect, test } from 'vitest';
import { Timetable } from './timetable.ts';

const open = (pattern: string) => schedule(undefined, 'job', pattern, { fixed: [] }, () => undefined).then((job) => job.close());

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
  ['0 3 */2 * 0-6', 16],
  ['0 3 1-7 * */1', 7],
])('refuses %s, with one form for the days of cron and one for its own', async (pattern, cronDays) => {
  const error = await open(pattern).catch((thrown) => thrown);
  expect(error).toMatchObject({ code: 'invalid-argument' });
  const [, both, either] =
    /write "(.*)" to run it when both match, as a crontab does, or "(.*)" to run it when either/.exec(error.message) ?? [];
  expect(await countDays(both!)).toBe(cronDays);
  expect(await countDays(either!)).toBe(await countDays(pattern));
  for (const form of [both!, either!]) await open(form);
});

test.each(['0 3 */2 * *', '0 3 * * */2', '0 3 1,15 * 5', '*/5 * * * * *', '@daily'])('accepts %s', async (pattern) => {
  await expect(open(pattern)).resolves.toBeUndefined();
});

test.each(['0 3 */1 */1 */1', '0 0 3 */1 * 0-6', '0 3 */1 * 1-7', '0 3 1-31 * */1'])(
  'accepts %s, which restricts no day',
  async (pattern) => {
    await expect(open(pattern)).resolves.toBeUndefined();
    expect(await countDays(pattern)).toBe(31);
  },
);
