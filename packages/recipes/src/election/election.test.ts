import { campaign, type Leader, type Leadership, lead, leader, observe, tryCampaign } from '@conclave/recipes';
import { type Client, prefix } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, expect, it } from 'vitest';

onEveryTarget('elections', (target) => {
  let client: Client;
  let mine: string;

  beforeEach(() => {
    client = target.client;
    mine = `${target.space}election`;
  });

  const candidates = async (count: number): Promise<void> => {
    await eventually(`${count} candidates`, async () => (await client.list(prefix(`${mine}/`))).count === count);
  };

  it('tryCampaign leads a free election, and candidates wait for it', async () => {
    const first = await tryCampaign(client, mine, { value: 'one' });
    expect(await leader(client, mine)).toMatchObject({ value: 'one', token: first?.token });
    await first?.proclaim('ready');
    const second = campaign(client, mine);
    await candidates(2);
    await first?.resign();
    await (await second).resign();
  });

  it('tryCampaign returns undefined beside a leader, and leaves no candidate', async () => {
    await using first = await campaign(client, mine);
    await using lease = await client.lease.grant({ ttlSeconds: 10 });
    expect(await tryCampaign(client, mine)).toBeUndefined();
    expect(await tryCampaign(client, mine, { lease })).toBeUndefined();
    expect((await client.list(prefix(`${mine}/`))).kvs.map(({ key }) => key)).toEqual([first.key]);
  });

  it('tryCampaign needs no client with fixed', async () => {
    expect((await tryCampaign(undefined, mine, { fixed: true }))?.isHeld).toBe(true);
    expect(await tryCampaign(undefined, mine, { fixed: 'taken' })).toBeUndefined();
  });

  it('tryCampaign refuses a timeout and a body', async () => {
    for (const given of [{ timeoutMs: 5 }, () => undefined])
      await expect(tryCampaign(client, mine, given as never)).rejects.toMatchObject({ code: 'invalid-argument' });
  });

  it('elects candidates in order of arrival', async () => {
    const first = await campaign(client, mine, { value: 'one' });
    expect(await leader(client, mine)).toMatchObject({ value: 'one', token: first.token, key: first.key });
    const second = campaign(client, mine, { value: 'two' });
    await candidates(2);
    const third = campaign(client, mine, { value: 'three' });
    await candidates(3);
    await first.resign();
    const elected = await second;
    expect((await leader(client, mine))?.value).toBe('two');
    await elected.resign();
    await (await third).resign();
    expect(await leader(client, mine)).toBeUndefined();
  });

  it('observe() emits each leader and each proclamation, also across a restart of the server', async () => {
    const seen: (string | undefined)[] = [];
    const subscription = observe(client, mine).subscribe((now: Leader | undefined) => seen.push(now?.value));
    await eventually('the first emission', () => seen.length === 1);
    const leadership = await campaign(client, mine, { value: 'one', ttlSeconds: 30 });
    await leadership.proclaim('uno');
    await eventually('the proclamation is observed', () => seen.at(-1) === 'uno');
    await target.server.kill();
    await target.server.restart();
    await leadership.proclaim('eins');
    await leadership.resign();
    await eventually('the resignation is observed', () => seen.at(-1) === undefined);
    expect(seen).toEqual([undefined, 'one', 'uno', 'eins', undefined]);
    subscription.unsubscribe();
  });

  it('observe() continues after a compaction of the history that it needs', async () => {
    const seen: (string | undefined)[] = [];
    const subscription = observe(client, mine).subscribe((now) => seen.push(now?.value));
    await using leadership = await campaign(client, mine, { value: 'first' });
    await eventually('the first value is observed', () => seen.at(-1) === 'first');
    await target.server.kill();
    await target.server.restart();
    const other = await target.connect();
    for (let at = 0; at < 20; at++) await other.put('noise', String(at));
    const { revision } = await other.list('noise');
    await other.compact(revision);
    await leadership.proclaim('second');
    await eventually('the second value is observed', () => seen.at(-1) === 'second');
    subscription.unsubscribe();
  });

  it('observe() can be iterated', async () => {
    await using leadership = await campaign(client, mine, { value: 'here' });
    for await (const now of observe(client, mine)) {
      expect(now?.token).toBe(leadership.token);
      break;
    }
  });

  it('observe() completes when the client closes, also before the first emission', async () => {
    for (const waitsForFirst of [false, true]) {
      const other = await target.connect();
      let ended = '';
      let emitted = 0;
      observe(other, mine).subscribe({
        next: () => emitted++,
        error: (error: unknown) => (ended = String(error)),
        complete: () => (ended = 'completed'),
      });
      if (waitsForFirst) await eventually('the first emission', () => emitted > 0);
      await other.close();
      await eventually('the observation ends', () => ended !== '');
      expect(ended).toBe('completed');
    }
  });

  it('proclaim() rejects after the loss of the leadership, and the signal aborts', async () => {
    const leadership = await campaign(client, mine, { value: 'one' });
    await client.delete(leadership.key);
    await expect(leadership.proclaim('uno')).rejects.toMatchObject({ code: 'leadership-lost' });
    expect(leadership.signal.aborted).toBe(true);
    expect(await leader(client, mine)).toBeUndefined();
  });

  it('campaign() rejects on timeout and on abort, and leaves no keys', async () => {
    await using first = await campaign(client, mine);
    await expect(campaign(client, mine, { timeoutMs: 50 })).rejects.toMatchObject({ code: 'campaign-timeout' });
    const controller = new AbortController();
    const second = campaign(client, mine, { signal: controller.signal });
    second.catch(() => undefined);
    await candidates(2);
    controller.abort();
    await expect(second).rejects.toMatchObject({ code: 'cancelled' });
    await candidates(1);
    expect(first.isHeld).toBe(true);
  });

  it('lead() campaigns again after each term, and resigns only after the body has ended', async () => {
    const stop = new AbortController();
    const running = new Set<string>();
    const terms: string[] = [];
    const body =
      (who: string) =>
      async (leadership: Leadership): Promise<void> => {
        expect(running.size).toBe(0);
        running.add(who);
        terms.push(who);
        if (terms.length === 6) stop.abort();
        // The body takes some time to end, even after the abort.
        for (let turn = 0; turn < 20; turn++) await new Promise((resolve) => setImmediate(resolve));
        expect(leadership.isHeld || stop.signal.aborted).toBe(true);
        running.delete(who);
      };
    const { signal } = stop;
    await Promise.all([lead(client, mine, body('a'), { signal }), lead(client, mine, body('b'), { signal })]);
    expect(terms.length).toBeGreaterThanOrEqual(6);
    expect(terms.filter((who) => who === 'a').length).toBeGreaterThan(1);
    expect(terms.filter((who) => who === 'b').length).toBeGreaterThan(1);
    await candidates(0);
  });

  it('lead() rejects with the error that onError passes on, and resigns', async () => {
    const onError = (error: unknown) => Promise.reject(error);
    await expect(lead(client, mine, { onError }, () => Promise.reject(new Error('the body failed')))).rejects.toThrow('the body failed');
    await candidates(0);
  });

  it('lead() campaigns again after the loss of the leadership', async () => {
    const stop = new AbortController();
    let terms = 0;
    await lead(
      client,
      mine,
      async (leadership) => {
        terms += 1;
        if (terms === 2) {
          stop.abort();
          return;
        }
        await client.delete(leadership.key);
        await eventually('the signal aborts', () => leadership.signal.aborted);
        leadership.signal.throwIfAborted();
      },
      { signal: stop.signal },
    );
    expect(terms).toBe(2);
  });
});
