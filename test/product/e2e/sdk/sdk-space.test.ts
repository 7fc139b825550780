import { type EntryEvent, json, key, type Namespace, put, type StandardSchemaV1, text } from '@conclave/sdk';
import { within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, expect, test } from 'vitest';

interface User {
  readonly name: string;
  readonly age: number;
}

/** Standard schema with a default: accepts a user without an age, and adds the age 0. */
const userSchema: StandardSchemaV1<{ readonly name: string; readonly age?: number }, User> = {
  '~standard': {
    version: 1,
    vendor: 'test',
    validate: (value) => {
      const { name, age = 0 } = value as Partial<User>;
      return typeof name === 'string' ? { value: { name, age } } : { issues: [{ message: 'a name is missing', path: ['name'] }] };
    },
  },
};

onEveryTarget('key spaces', (target) => {
  let client: Namespace;

  beforeEach(() => {
    client = target.namespace;
  });

  test('write and read typed values under their prefix', async () => {
    const users = client.space('users/', userSchema);
    const { revision } = await users.put('7', { name: 'Ada' });
    expect((await client.get('users/7'))?.value).toBe('{"name":"Ada"}');
    expect(await users.get('7')).toMatchObject({ key: '7', value: { name: 'Ada', age: 0 }, kv: { modRevision: revision } });
    await users.put('8', { name: 'Bob', age: 50 });
    await client.put('other', 'x');
    const { entries, count, more } = await users.list();
    expect(entries.map(({ key, value }) => [key, value.age])).toEqual([
      ['7', 0],
      ['8', 50],
    ]);
    expect([count, more]).toEqual([2, false]);
    const scan = users.scan(undefined, { pageSize: 1 });
    const seen: string[] = [];
    for await (const entry of scan) seen.push(entry.value.name);
    expect(seen).toEqual(['Ada', 'Bob']);
    expect(scan.revision).toBeGreaterThan(revision);
    expect(await users.delete('7')).toMatchObject({ deleted: 1 });
    expect(await users.get('7')).toBeUndefined();
  });

  test('reject invalid values when writing and reading', async () => {
    const users = client.space('users/', userSchema);
    const issues = [{ message: 'a name is missing', path: ['name'] }];
    await expect(users.put('7', { age: 1 } as never)).rejects.toMatchObject({
      code: 'invalid-value',
      outcome: 'not-applied',
      details: { key: '7', issues },
    });
    expect(await client.get('users/7')).toBeUndefined();
    const { revision } = await client.put('users/7', '{}');
    const failure = { code: 'invalid-value', details: { key: '7', issues, revision } };
    await expect(users.get('7')).rejects.toMatchObject(failure);
    await expect(users.list()).rejects.toMatchObject(failure);
    await expect(users.scan()[Symbol.asyncIterator]().next()).rejects.toMatchObject(failure);
    await client.put('users/7', 'no JSON');
    await expect(users.get('7')).rejects.toMatchObject({ code: 'invalid-value', details: { key: '7' } });
  });

  test('deliver typed events, reject at an invalid value, and can be watched again from the next revision', async () => {
    const users = client.space('users/', userSchema);
    const { revision } = await users.put('7', { name: 'Ada' });
    await users.delete('7');
    const bad = await client.put('users/8', '{}');
    await users.put('9', { name: 'Bob' });
    const seen: unknown[] = [];
    const watching = async (startRevision: bigint, count: number): Promise<void> => {
      for await (const change of users.watch(undefined, { startRevision })) {
        seen.push([change.type, change.key, change.type === 'put' ? change.value.name : undefined]);
        if (seen.length === count) return;
      }
    };
    await expect(within('the watch ends', watching(revision, 3))).rejects.toMatchObject({
      code: 'invalid-value',
      details: { key: '8', revision: bad.revision },
    });
    await within('the remaining events', watching(bad.revision + 1n, 3));
    expect(seen).toEqual([
      ['put', '7', 'Ada'],
      ['delete', '7', undefined],
      ['put', '9', 'Bob'],
    ]);
  });

  test('emit the created notification to subscribers if requested', async () => {
    const words = client.space('words/', text());
    const seen: (EntryEvent<string> | { readonly type: 'created' })[] = [];
    const two = new Promise<void>((resolve, reject) => {
      words.watch('a', { notifyCreated: true }).subscribe({
        next: (emitted) => {
          if (seen.push(emitted) === 2) resolve();
          if (emitted.type === 'created') words.put('a', 'hello').catch(reject);
        },
        error: reject,
      });
    });
    await within('both notifications', two);
    expect(seen.map(({ type }) => type)).toEqual(['created', 'put']);
  });

  test('have a live view that leaves out invalid values and reports them', async () => {
    const users = client.space('users/', userSchema);
    await users.put('7', { name: 'Ada', age: 36 });
    await client.put('users/8', '{}');
    await using view = await users.view(undefined, { indexes: { age: ({ value }) => `${value.age}` } });
    expect([...view.values()].map(({ key, value }) => [key, value.name])).toEqual([['7', 'Ada']]);
    expect(view.by('age', '36')).toEqual([view.get('7')]);
    expect(view.get('7')).toBe(view.get('7'));
    expect(view.get('9')).toBeUndefined();
    expect(() => view.get('8')).toThrow(expect.objectContaining({ code: 'invalid-value', details: expect.objectContaining({ key: '8' }) }));
    expect(view.invalid()).toMatchObject([{ key: '8', error: { message: 'invalid value of 8: a name is missing' }, kv: { value: '{}' } }]);

    const emitted: unknown[] = [];
    view.changes().subscribe((change) => {
      if (change.type !== 'resync') emitted.push([change.type, change.key, change.old?.value.name, change.entry?.value.name]);
    });
    await users.put('8', { name: 'Bob' });
    await users.put('8', { name: 'Bea' });
    await client.put('users/7', 'no JSON');
    await client.put('users/7', '[]');
    const { revision } = await users.delete('7');
    expect((await view.get('8', { atLeast: revision }))?.value.name).toBe('Bea');
    expect(emitted).toEqual([
      ['added', '8', undefined, 'Bob'],
      ['changed', '8', 'Bob', 'Bea'],
      ['invalid', '7', 'Ada', undefined],
      ['invalid', '7', undefined, undefined],
      ['removed', '7', undefined, undefined],
    ]);
    expect([view.invalid(), view.by('age', '0').length, view.by('age', '36').length]).toEqual([[], 1, 0]);
  });

  test('report values as invalid in a live view if their schema is asynchronous', async () => {
    const slow = client.space('slow/', { encode: (value: string) => value, decode: (data) => Promise.resolve(`${data.length}`) });
    await slow.put('a', 'x');
    await using view = await slow.view();
    expect(view.invalid()).toMatchObject([{ key: 'a', error: { code: 'invalid-argument', message: expect.stringContaining('promise') } }]);
  });

  test('encode and decode values for transactions', async () => {
    const users = client.space('users/', json(userSchema));
    const stored = client.namespace('users/');
    const result = await stored
      .txn()
      .if(key('7').missing())
      .then(put('7', await users.encode('7', { name: 'Ada' })))
      .commit();
    expect(result.succeeded).toBe(true);
    const kv = await stored.get('7');
    if (kv === undefined) return expect.unreachable();
    expect((await users.decode(kv)).value.name).toBe('Ada');
  });
});
