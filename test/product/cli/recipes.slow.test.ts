// Runs the commands of the recipes within this process. command.proof.ts runs them as processes.
import { campaign, config, lock, once, register, rollout, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { inProcess } from './conclave.ts';
import { cartSettings, processOn, storeOf } from './small-shop.ts';

const patiently = { timeout: 60_000 };

test.each([
  ['lcks --watch', 'unknown command "lcks": did you mean "locks"?'],
  ['help lcks', 'did you mean "locks"?'],
  ['locks relase a', 'did you mean "release"?'],
  ['flags enable shop dark', '"conclave flags set <project> <flag> true"'],
  ['flags off shop dark', '"conclave flags kill <project> <flag>"'],
  ['locks --wach', 'did you mean --watch?'],
  ['locks --watch release a', 'release has no option --watch'],
  ['changes --since yesterday', '--since: "yesterday" is neither a duration'],
  ['jobs run a --at 2030-02-30T00:00:00Z', 'nor a time with its offset'],
  ['flags rollout shop a 101', 'is not a number from 0 to 100'],
  ['get a --password=hunter2', 'there is no --password'],
  ['get a --ur=etcd://ada:hunter2@a', "unknown option '--ur'"],
  ['get a --url ada:hunter2@a:1', 'must not contain a user'],
])('refuses "%s" with one message, and without the password', async (line, message) => {
  const { code, stdout, stderr } = await inProcess(line.split(' ')).ended;
  expect({ code, stdout, stderr }).toEqual({ code: 2, stdout: '', stderr: expect.stringContaining(message) });
  expect(stderr).not.toContain('hunter2');
});

test('the help shows how to get started before the examples for on call', async () => {
  expect((await inProcess(['--help']).ended).stdout).toMatch(/\nGet started\n.*\nExamples for on call\n.*\nOn call\n/s);
});

onEveryTarget('conclave', (target) => {
  const start = (line: string, ...more: string[]) => inProcess([...line.split(' '), ...more], storeOf(target));
  const run = (line: string, ...more: string[]) => start(line, ...more).ended;
  const output = async (line: string, ...more: string[]): Promise<string> => {
    const { code, stdout, stderr } = await run(line, ...more);
    expect(code, `${line}: ${stderr}`).toBe(0);
    return stdout;
  };
  /** Checks the exit code and the message, and that nothing was written. */
  const refused = async (line: string, code: number, message: string): Promise<void> => {
    const changes = () =>
      operations(target.namespace)
        .changes.list()
        .then((list) => list.changes);
    const before = await changes();
    expect(await run(line), line).toMatchObject({ code, stderr: expect.stringContaining(message) });
    expect(await changes()).toEqual(before);
  };

  test('shows the queue of a lock, follows it, and releases only when told to', async () => {
    const held = await lock(await processOn(target), 'accounts/42');
    const watching = start('locks accounts/42 --watch');
    await watching.until(/holder +cart on web-3, pid 41/);
    const next = lock(await processOn(target, 'web-4'), 'accounts/42');
    await watching.until(/Z \+ waiter 1 +cart on web-4/);
    watching.signal('SIGINT');
    expect((await watching.ended).code).toBe(0);
    expect(watching.stdout.match(/web-3/g)).toHaveLength(1);

    await refused('locks release acounts/42 --yes', 3, 'did you mean "accounts/42"?');
    await refused('locks release accounts/42', 7, 'The next holder is cart on web-4');
    await refused('locks release accounts/42 --dry-run --yes', 0, 'Dry run');
    await refused('locks release accounts/42 --yes --token 1', 6, `has the token ${held.token}`);
    await output('--by grace locks release accounts/42 --yes --reason hangs');
    await next;
    expect(await output('changes --since 10m')).toMatch(/grace +release +lock accounts\/42 +- +hangs/);
  });

  test('deposes a leader', async () => {
    const led = await campaign(await processOn(target), 'mailer', { value: 'web-3' });
    expect(await output('leaders')).toMatch(/mailer +web-3 +0/);
    await expect.poll(() => output('leaders mailer'), patiently).toContain('cart on web-3, pid 41');
    await refused('leaders depose mailer', 7, 'cart on web-3, pid 41');
    await refused('locks mailer', 3, 'is an election');
    await output('leaders depose mailer --yes');
    await expect.poll(() => led.signal.aborted, patiently).toBe(true);
  });

  test('lines up the changes of a piped watch with their header', async () => {
    const first = await campaign(await processOn(target), 'mailer', { value: 'a' });
    expect((await run('leaders mailer')).stderr).toContain('keeps no times');
    const watching = start('leaders --watch');
    await watching.until('mailer');
    const next = campaign(await processOn(target), 'mailer', { value: 'a-much-longer-name' });
    await watching.until(/\+ mailer +a +1/);
    await first.resign();
    await next;
    await watching.until(/\+ mailer +a-much-longer-name +0 +\d+\n/);
    watching.signal('SIGINT');
    await watching.ended;
    let column = -1;
    for (const text of watching.stdout.trimEnd().split('\n'))
      if (text.includes('TOKEN')) column = text.indexOf('TOKEN');
      else expect(text.search(/\d+$/), watching.stdout).toBe(column);
  });

  test('runs a job, waits for its result, pauses it and removes it', async () => {
    const client = await processOn(target);
    const nightly = await schedule(client, 'nightly', '0 3 1 1 *', (_, dueAt) => {
      if (dueAt.getUTCFullYear() === 2020) throw new Error('the books are closed');
    });
    await expect.poll(() => output('jobs'), patiently).toContain('0 3 1 1 *');
    await refused('jobs run nihgtly', 3, 'there is no job "nihgtly": did you mean "nightly"?');
    await refused('jobs list', 3, '"conclave jobs" shows them');
    expect(await output('jobs run nightly --wait')).toMatch(/succeeded +cart on web-3, pid 41 +ada/);
    expect(await run('jobs run nightly --at 2020-01-31T03:00:00Z --wait')).toMatchObject({
      code: 12,
      stdout: expect.stringContaining('the books are closed'),
    });
    await output('jobs pause nightly --reason moving');
    expect(await output('jobs nightly')).toMatch(/State +failing, paused.*\nPaused .* by ada: moving/);
    await output('jobs resume nightly');
    expect(await output('jobs resume nightly')).toContain('is not paused');
    await nightly.close();
    await output('jobs remove nightly --yes');
    expect(await output('jobs')).toBe('No job is scheduled.\n');

    await once(client, 'migrate', { keepSeconds: 600 }, () => {});
    expect(await output('jobs once')).toMatch(/migrate +done/);
    await refused('jobs migrate', 3, '"conclave jobs once" lists');
    await output('jobs forget migrate --yes');
    expect(JSON.parse(await output('jobs once --json')).runs).toEqual([]);
  });

  test('shows the interval of a job, without a time zone', async () => {
    const job = await schedule(await processOn(target), 'sync', { intervalMs: 90 * 60_000 }, () => {});
    await expect.poll(() => output('jobs'), patiently).toMatch(/^sync +every 90 minutes /m);
    expect(await output('jobs sync')).toMatch(/^Schedule +every 90 minutes$/m);
    expect(JSON.parse(await output('jobs sync --json')).job.definition).toMatchObject({
      pattern: 'every 90 minutes',
      intervalMs: 5_400_000,
    });
    await job.close();
    await output('jobs remove sync --yes');
  });

  test('says why an instance gets no traffic, and asks before it drains the last one', async () => {
    const client = await processOn(target);
    for (const id of ['cart-1', 'cart-2']) await register(client, 'cart', { id, address: '127.0.0.1:8001' });
    await refused('services drain cart crat-1', 3, 'did you mean "cart-1"?');
    await output('services drain cart cart-1 --reason disk');
    await output('services weight cart cart-2 0.5');
    expect(await output('services cart')).toMatch(/cart-1 .* draining .*operator ada: disk.*\ncart-2 .* 0.5 \(own: 1\) .* gets calls/);
    expect(await output('services cart cart-1')).toContain('draining, set by an operator');
    await refused('services drain cart cart-2', 7, 'all calls to cart will fail');
    await output('services restore cart cart-1');
    expect(await output('services')).toMatch(/cart +2 of 2/);
  });

  test('checks a setting, follows it through the fleet, explains it and undoes it', async () => {
    const settings = await cartSettings(await processOn(target));
    await refused('config set cart http.timeoutMs fast', 2, 'expected integer');
    await refused('config set cart http.timeotMs 800', 2, 'did you mean "timeoutMs"?');
    await refused('config set crat http.timeoutMs 800', 3, 'did you mean "cart"?');
    await refused('config set cart http.timeoutMs 800 --env prd', 3, 'did you mean "prod"?');
    await refused('config set cart http.timeoutMs 800 --dry-run', 0, 'Dry run');
    await refused('config show warehouse', 3, 'neither settings nor a report');

    expect(await output('config set cart http.timeoutMs 800 --wait --reason slow')).toContain('Accepted by 1 of 1 process.');
    expect(settings.value.http.timeoutMs).toBe(800);
    expect(await output('config why cart http.timeoutMs')).toMatch(
      /is 800, from the layer service.*service +800 +ada .* slow .*defaults +500/s,
    );
    expect(await run('config set cart http.timeoutMs 13 --wait')).toMatchObject({
      code: 12,
      stdout: expect.stringMatching(/web-3.* refused +http.timeoutMs: unlucky/),
    });
    await refused('config undo cart', 7, 'http.timeoutMs: 13 → 800');
    await output('config undo cart --yes');
    expect(await output('config why cart http.timeoutMs')).toMatch(/service +800 +ada .* undo of change \d+/);
    expect(await output('config progress cart')).toMatch(/change \d+ \(undo of \d+\) by ada, .*http.timeoutMs: 13 → 800/);
    await refused('config why cart timeoutMs', 3, 'Did you mean "http.timeoutMs"?');
    expect((await run('config set shared http.timeoutMs 900')).code).toBe(0);
    expect(await output('config unset prod/cart http.timeoutMs --wait')).toContain('The layers now give 900, from shared.');
    expect(await output('config progress cart')).toContain('1 of 1');
  });

  test('names the instance that has a value of its own, with author and reason', async () => {
    const options = { schema: z.object({ url: z.string() }), defaults: { url: 'v2' }, instance: 'pay-2', report: true };
    await config(await processOn(target), 'pay', options);
    const { revision } = JSON.parse(await output('config set pay url v3 --instance pay-2 --reason trial --force --json'));
    expect(await output('config show pay')).toMatch(/pay-2 +url\n.*conclave config show pay --instance pay-2/);
    await expect
      .poll(async () => (await run('config why pay url')).stdout, patiently)
      .toMatch(/pay-2 +instance +"v3" +ada .* trial\n.*conclave config why pay url --instance pay-2/);
    expect(await output(`config progress pay ${revision}`)).toContain(`Progress of change ${revision} by ada`);
  });

  test('guards a setting against an empty pipe, a later change and a closed output', async () => {
    await cartSettings(await processOn(target));
    const words = ['config', 'set', 'cart', 'db.password'];
    for (const stdin of ['\n', Buffer.from('\ufeff\r\n', 'utf16le')])
      expect((await inProcess(words, { ...storeOf(target), stdin }).ended).stderr).toContain('the value is missing');
    const { revision } = JSON.parse(await output('config set cart http.timeoutMs 700 --json'));
    await refused(`config set cart http.timeoutMs 800 --dry-run --if-revision ${revision - 1}`, 6, `changed at revision ${revision}`);
    await refused(`config set cart http.timeoutMs 800 --dry-run --if-revision ${revision}`, 0, 'Dry run');
    const cut = inProcess('config set cart http.timeoutMs 13 --wait'.split(' '), { ...storeOf(target), isOutputClosed: true });
    expect(await cut.ended).toMatchObject({ code: 141, stderr: expect.stringContaining('the output was closed') });
  });

  test('prints commands that reach the same namespace', async () => {
    await cartSettings(await processOn(target));
    const start = `conclave --namespace ${target.space}`;
    const { stderr } = await run(`config set cart http.timeoutMs 13 --wait --namespace ${target.space}`);
    expect(stderr).toContain(`${start} changes undo`);
    expect((await run(`doctor --namespace ${target.space}`)).stdout).toContain(`${start} changes undo`);
    expect((await run(`changes 1 --namespace ${target.space}`)).stderr).toContain(`"${start} changes" lists them`);
  });

  test('shows a secret only when asked to', async () => {
    await cartSettings(await processOn(target));
    const set = await inProcess(['config', 'set', 'cart', 'db.password'], { ...storeOf(target), stdin: 'hunter2\r\n' }).ended;
    expect(set).toMatchObject({ code: 0, stdout: expect.stringContaining('(secret)') });
    for (const line of ['config show cart', 'config why cart db.password', 'config history cart', 'changes', 'get conclave/ --prefix'])
      for (const json of [[], ['--json']]) expect(await output(line, ...json), line).not.toContain('hunter2');
    expect(await output('config show cart --reveal')).toContain('"hunter2"');

    const { revision } = JSON.parse(await output('config set cart http.timeoutMs 4711 --json'));
    expect(await output(`changes ${revision}`)).toContain('4711');
    await output(`changes redact ${revision} --yes`);
    expect(await output(`changes ${revision}`)).toContain('The values are hidden');
  });

  test('creates, rolls out, kills, evaluates and copies flags', async () => {
    const gets = async (more: string) => JSON.parse(await output(`flags eval shop dark --json ${more}`)).flags[0].evaluation.value;
    await output('flags create shop dark --users ada --when country=de,at --when user.age=7 --percent 0');
    await refused('flags create shop dark', 6, 'already');
    await refused('flags kill shop drak', 3, 'did you mean "dark"?');
    await refused('flags kill shpo dark', 3, 'did you mean "shop"?');
    expect([await gets('--for ada'), await gets('--for bob --with country=de --with user.age=7')]).toEqual([true, false]);
    expect(await output('flags show shop dark')).toMatch(/Depends on +country, the user \(--for\), user.age\n/);
    expect(await output('flags eval shop dark --for bob --with user.age=7')).toMatch(/not given: country\n/);
    await output('flags describe shop dark Night');
    await output('flags rollout shop dark 100%');
    expect(await output('flags show shop dark')).toMatch(
      /Description +Night\n.*\nWho gets it +On for the user "ada", and for users where country is one of "de", "at" and user.age is 7; off/,
    );
    expect([
      await gets('--for bob --with country=de --with user.age=7'),
      await gets('--for bob --with country=de --with user.age="7"'),
      await gets('--for bob --with country=de --with user.age=007'),
    ]).toEqual([true, true, false]);
    await output('flags kill shop dark');
    expect(await output('flags')).toMatch(/killed by ada +off for everyone; 100% within a rule once revived/);
    expect(await output('flags eval shop dark --for ada')).toMatch(/dark +false +off +killed by ada/);
    await output('flags undo shop dark --yes');
    expect(await output('flags history shop dark')).toMatch(
      /dark: revived.*dark: killed.*dark: on 0% within a rule → on 100% within a rule.*dark: created/s,
    );

    const file = await output('flags export shop');
    expect((await inProcess(['flags', 'import', 'staging', '-'], { ...storeOf(target), stdin: file }).ended).code).toBe(0);
    await output('flags set staging dark --percent 5 --yes');
    expect((await inProcess(['flags', 'import', 'staging', '-', '--overwrite'], { ...storeOf(target), stdin: file }).ended).code).toBe(7);
    await output('flags remove shop dark --yes');
    await output('flags create shop dark');
    expect(await output('flags list')).toMatch(/shop +dark +enabled +0%.*\nstaging +dark +enabled +5%/);
    await output('flags set shop dark --users ada --percent 10 --yes');
    expect(await output('flags list')).toMatch(/shop +dark +enabled +by a rule, otherwise 10%/);
    expect(await output('flags history shop dark')).toContain('on 0% → by a rule, otherwise on 10%');
    await output('flags set shop dark true --yes');
    await output('flags set shop size -5');
    expect(await output('flags list shop')).toMatch(/dark +enabled +always on .*\nshop +size +enabled +always -5 /);
  });

  test('lets no stored control character through, and names keys that it cannot read', async () => {
    const evil = '__proto__ \x1b]0;x\x07\x9b\u202e';
    const client = await processOn(target, evil);
    await Promise.all([
      lock(client, evil),
      campaign(client, `e${evil}`, { value: evil }),
      register(client, evil, { id: evil, address: 'a:1', zone: evil }),
    ]);
    await operations(client, { by: evil }).flags.set(evil, evil, rollout(), { reason: evil });
    await operations(client).config.set(evil, 'a', evil);
    await client.put(`conclave/flags/1/shop/flag/${evil}`, evil);
    const lines = [
      ['locks'],
      ['locks', evil],
      ['locks', `${evil}x`],
      ['locks', 'release', evil],
      ['leaders'],
      ['services', evil],
      ['config', 'show', evil],
      ['flags'],
      ['changes'],
      ['tree'],
      ['get', '', '--prefix'],
    ];
    for (const words of lines.flatMap((line) => [line, [...line, '--json']])) {
      const { stdout, stderr } = await inProcess(words, storeOf(target)).ended;
      expect(stdout + stderr, words.join(' ')).toContain('\\u001b]0;x\\u0007\\u009b\\u202e');
      expect(stdout + stderr, words.join(' ')).not.toMatch(/[^\P{Cc}\n]|\u202e/u);
    }
    expect((await run('flags')).stderr).toMatch(/^warning: conclave\/flags\/1\/shop\/flag\//);
  });
});
