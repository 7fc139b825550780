import { type ScheduleOptions, schedule } from '@conclave/recipes';
import { cluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';

const minute = 60_000;
/** Virtual time begins here. */
const start = Date.UTC(2000, 0, 1);
const definitionKey = 'conclave/schedule/jobs/job/definition';

/** Returns a fleet whose patterns name minutes of the hour. All times are minutes since the start. */
async function fleet(missed: ScheduleOptions['missed']) {
  const c = await cluster({ size: 1, heartbeatMs: 5_000, electionMs: 25_000 });
  const ran: number[] = [];
  const warnings: string[] = [];
  const warn = ({ code }: { code?: string }): void => void (code && warnings.push(code));
  const advanceTo = (at: number): Promise<void> => c.advance(start + at * minute - c.runtime.wall());
  const join = async (at: number, minutes: string | Date, options: ScheduleOptions = {}) => {
    await advanceTo(at);
    const client = await c.client({ log: { debug() {}, info() {}, warn, error: warn } });
    const body = (_: unknown, dueAt: Date): void => void ran.push((dueAt.getTime() - start) / minute);
    const pattern = typeof minutes === 'string' ? `${minutes} * * * *` : minutes;
    const job = await c.run(schedule(client, 'job', pattern, { missed, ttlSeconds: 60, ...options }, body));
    return { client, job, crashAt: (end: number) => advanceTo(end).then(() => c.crash(client)) };
  };
  const live = async (from: number, to: number, minutes: string | Date): Promise<void> => (await join(from, minutes)).crashAt(to);
  return { c, ran, warnings, advanceTo, join, live, [Symbol.asyncDispose]: () => c.close() };
}

describe.each([undefined, 'last', 'all'] as const)('with missed: %s', (missed) => {
  test('a new pattern does not apply to the past, in any process', async () => {
    await using f = await fleet(missed);
    await f.live(0.5, 1.5, '1');
    await f.live(2.5, 2.6, '2');
    await f.live(2.7, 2.8, '2');
    await f.live(3.5, 4.5, '2-4');
    expect(f.ran).toEqual([1, 4]);
    expect(f.warnings).toEqual([]);
  });

  test('a sparser pattern does not apply to the past if the old one has missed no time', async () => {
    await using f = await fleet(missed);
    await f.join(0.5, '*/3');
    await f.join(4.5, '4');
    await f.advanceTo(4.8);
    expect(f.ran).toEqual([3]);
    expect(f.warnings).toEqual([]);
  });

  test('a new time zone does not apply to the past', async () => {
    await using f = await fleet(missed);
    await f.live(0.5, 1.5, '1,32');
    await f.join(2.5, '1,32', { timezone: 'Asia/Kolkata' });
    await f.advanceTo(3);
    expect(f.ran).toEqual([1]);
  });

  test('a time that the old pattern has missed is made up', async () => {
    await using f = await fleet(missed);
    await f.live(0.5, 0.6, '1');
    await f.live(2.5, 3.5, '2,3');
    expect(f.ran).toEqual([1, 3]);
    expect(f.warnings).toEqual([]);
  });
});

describe.each(['last', 'all'] as const)('with missed: %s', (missed) => {
  test('missed times outlast a pause with several deploys', async () => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '1,2,5');
    await f.c.run(old.job.pause());
    await old.crashAt(0.6);
    await f.live(3.5, 3.6, '3,4');
    await f.live(6.5, 6.6, '6');
    await f.c.run((await f.join(6.7, '6')).job.resume());
    await f.advanceTo(7);
    expect(f.ran).toEqual(missed === 'all' ? [1, 2, 4] : [4]);
  });

  test.each([
    ['postponed after it was missed', 1, 3],
    ['moved to a time before the deploy', 30, 2],
  ])('a date that is %s runs once', async (_, old, moved) => {
    await using f = await fleet(missed);
    await f.live(0.5, 0.6, new Date(start + old * minute));
    await f.live(2.5, 3.5, new Date(start + moved * minute));
    expect(f.ran).toEqual([moved]);
  });

  test('old and new processes that start in turns run no past time', async () => {
    await using f = await fleet(missed);
    await f.join(0.5, '1,4');
    for (const [at, minutes] of ['2,5', '1,4', '2,5', '1,4', '2,5'].entries()) await f.join(2.5 + at * 0.4, minutes);
    await f.advanceTo(5.5);
    expect(f.ran).toEqual([1, 4, 5]);
  });

  test('the new pattern decides what was missed, although an old process has made the last run', async () => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '*');
    const next = await f.join(0.6, '3');
    await old.crashAt(1.1);
    await next.crashAt(1.2);
    await f.live(4.5, 5, '3');
    expect(f.ran).toEqual([1, 3]);
  });

  test('a wrong pattern that is paused and corrected does not run after the pause', async () => {
    await using f = await fleet(missed);
    const wrong = await f.join(0.5, '*');
    await f.c.run(wrong.job.pause());
    const right = await f.join(3.5, '5');
    await wrong.crashAt(3.6);
    await f.c.run(right.job.resume());
    await f.advanceTo(5.5);
    expect(f.ran).toEqual([5]);
  });

  test.each([['30'], ['30 40'], ['30 1 30 40'], ['30 1 40 30']])('a time missed in a pause outlasts a rollback of %s', async (deploys) => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '1');
    await f.c.run(old.job.pause());
    await old.crashAt(0.6);
    for (const [at, minutes] of deploys.split(' ').entries()) await f.live(1.5 + at * 0.2, 1.6 + at * 0.2, minutes);
    await f.c.run((await f.join(2.5, '1')).job.resume());
    await f.advanceTo(3);
    expect(f.ran).toEqual([1]);
  });

  test.each([
    ['was withdrawn and is rolled back', '30', '1'],
    ['was replaced', '1,30', '59'],
  ])('a time missed by a pattern that %s outlasts 25 other patterns in a pause', async (_, first, final) => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '1');
    await f.c.run(old.job.pause());
    await old.crashAt(0.6);
    await f.live(1.5, 1.6, first);
    for (let at = 0; at < 25; at++) await f.live(2 + at * 0.2, 2.1 + at * 0.2, String(31 + at));
    await f.c.run((await f.join(7.5, final)).job.resume());
    await f.advanceTo(8);
    expect(f.ran).toEqual([1]);
  });

  test('a time missed in a pause outlasts a rollback, after 25 patterns that missed none', async () => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '30');
    await f.c.run(old.job.pause());
    await old.crashAt(0.6);
    for (let at = 0; at < 25; at++) await f.live(2 + at * 0.2, 2.1 + at * 0.2, String(31 + at));
    await f.live(7.5, 7.6, '8');
    await f.live(8.5, 8.6, '58');
    await f.live(8.7, 8.8, '59');
    await f.c.run((await f.join(9.5, '8')).job.resume());
    await f.advanceTo(10);
    expect(f.ran).toEqual([8]);
  });

  test.each(['1', '40'])('a paused pattern that is corrected again after a deploy of %s is not made up', async (between) => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '1');
    await f.c.run(old.job.pause());
    await old.crashAt(0.6);
    await f.live(1.5, 1.6, '30');
    await f.live(1.7, 1.8, between);
    await f.c.run((await f.join(2.5, '30')).job.resume());
    await f.advanceTo(3);
    expect(f.ran).toEqual([]);
  });

  test('the times of a withdrawn canary are not made up, although its pattern is still stored', async () => {
    await using f = await fleet(missed);
    await f.join(0.1, '4');
    await f.live(0.6, 0.7, '*');
    await f.join(1.5, '4');
    await f.advanceTo(4.5);
    expect(f.ran).toEqual([4]);
  });

  test('the old pattern decides what was missed once a canary is gone', async () => {
    await using f = await fleet(missed);
    const old = await f.join(0.5, '4');
    await f.live(0.6, 0.7, '*');
    await old.crashAt(3);
    await f.live(5.5, 6, '4');
    expect(f.ran).toEqual([4]);
  });
});

/** A step is a minute and an action: a pattern starts a process, `stop` crashes the oldest one that runs, and `drop` the newest. */
test.each<[rule: string, steps: string, ran: number[]]>([
  ['1: a missed time of the old pattern is made up', '0.5 1; 0.6 stop; 2.5 30', [1]],
  ['1: the new pattern does not apply to the past', '0.5 30; 0.6 stop; 2.5 1', []],
  ['1: a time that was left out for a while is not made up', '0.5 1,3; 1.5 1,30; 1.6 stop; 4.5 1,3; 4.6 stop', [1]],
  ['1: patterns of equal density both keep their rule', '0.5 1; 0.6 stop; 2.5 2', [1]],
  ['1: a denser pattern keeps its times if the new one has missed none', '0.5 *; 0.6 stop; 3.5 30', [1, 2, 3]],
  ['1: a parked job makes up nothing when it returns', '0.5 *; 1.1 stop; 1.2 59; 1.3 stop; 9.5 *', [1]],
  ['1: a job that was parked at a past date makes up nothing', '0.5 *; 1.1 stop; 1.2 past; 1.3 stop; 9.5 *', [1]],
  ['1: a return that has missed no time keeps the times of the other', '0.5 30; 0.6 stop; 1.5 2; 1.6 stop; 2.5 30', [2]],
  ['1: a pattern that has run is not dropped by a return', '0.5 3; 0.6 stop; 0.7 1,4; 1.5 stop; 4.5 3', [1, 4]],
  ['2: a paused pattern loses its times', '0.5 *; 0.6 pause; 0.7 stop; 3.5 30; 3.6 resume', []],
  ['2: a canary loses its times', '0.1 30; 0.6 *; 0.7 drop; 1.5 30', []],
  ['3: a paused typo is counted by the new pattern', '0.5 *; 0.6 pause; 0.7 stop; 9.5 */4; 9.6 resume', [4, 8]],
  ['3: a stopped typo is counted by the new pattern', '0.5 *; 0.6 stop; 9.5 */4', [4, 8]],
  ['3: a sparser pattern is not counted by the new one', '0.5 */4; 0.6 stop; 9.5 *', [4, 8]],
  ['3: a time before the denser pattern does not count', '0.5 50; 0.6 stop; 5.5 *; 5.6 stop; 9.5 3', [6, 7, 8, 9]],
  ['3: a denser canary does not take a missed time', '0.5 3; 1.2 *; 1.3 drop; 1.4 stop; 4.5 3', [3]],
  ['4: a rollback in a pause gets its times back', '0.5 1; 0.6 pause; 0.7 stop; 1.5 30; 1.6 stop; 2.5 1; 2.6 resume', [1]],
  ['4: the next correction takes them again', '0.5 1; 0.6 pause; 0.7 stop; 1.5 30; 1.6 stop; 1.7 1; 1.8 stop; 2.5 30; 2.6 resume', []],
])('rule %s', async (_, steps, ran) => {
  await using f = await fleet('all');
  const running: Awaited<ReturnType<typeof f.join>>[] = [];
  let at = 0;
  for (const step of steps.split('; ')) {
    const [time, action = ''] = step.split(' ');
    at = Number(time);
    await f.advanceTo(at);
    if (action === 'stop') await running.shift()?.crashAt(at);
    else if (action === 'drop') await running.pop()?.crashAt(at);
    else if (action === 'pause' || action === 'resume') await f.c.run(running.at(-1)!.job[action]());
    else running.push(await f.join(at, action === 'past' ? new Date(start) : action));
  }
  await f.advanceTo(at + 0.3);
  expect(f.ran).toEqual(ran);
});

test.each([
  ['one pattern', '30', 1],
  ['two patterns', '40', 12],
])('six processes with %s rarely write the definition', async (_, minutes, writesMax) => {
  await using f = await fleet('last');
  const { client } = await f.join(0.1, '30');
  for (const at of [2, 3, 4, 5, 6]) await f.join(at / 10, at > 3 ? minutes : '30');
  await f.advanceTo(5.5);
  expect((await f.c.run(client.get(definitionKey)))?.version).toBeLessThanOrEqual(writesMax);
});

test.each([{ pattern: 'often' }, { timezone: 'Nowhere' }, { former: [null] }])('a job runs after a definition with %j', async (damage) => {
  await using f = await fleet('all');
  await f.live(0.5, 0.6, '1');
  const damaged = JSON.stringify({ pattern: '1 * * * *', timezone: 'UTC', since: new Date(start), ...damage });
  await f.c.run((await f.c.client()).put(definitionKey, damaged));
  await f.live(1.5, 2.5, '2');
  expect(f.ran).toEqual([2]);
});
