import { semaphore } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../../test/noted-cluster.ts';

const conflict = { code: 'conflict', outcome: 'not-applied' };
const latch = 'conclave/latch/1/import/';

describe('a change of a state that was seen', () => {
  test('keeps a counter that has another value', async () => {
    await using it = await notedCluster();
    const { counters } = operations(it.client);
    await it.store.run(async () => {
      await counters.set('sold', 5, { ifValue: 0 });
      await expect(counters.set('sold', 9, { ifValue: 4 })).rejects.toMatchObject(conflict);
      await expect(counters.remove('sold', { ifValue: 4 })).rejects.toMatchObject(conflict);
      await counters.set('other', 1);
      await counters.remove('sold', { ifValue: 5 });
      expect((await counters.list()).counters).toEqual([{ name: 'other', value: 1 }]);
    });
  });

  test('keeps a limit that was set or reset since, and ignores new holders', async () => {
    await using it = await notedCluster();
    const { semaphores } = operations(it.client);
    await it.store.run(async () => {
      await semaphores.setLimit('exports', 2, { ifRevision: 0 });
      await expect(semaphores.setLimit('exports', 3, { ifRevision: 0 })).rejects.toMatchObject(conflict);
      await expect(semaphores.resetLimit('exports', { ifRevision: 0 })).rejects.toMatchObject(conflict);
      const ifRevision = (await semaphores.list()).semaphores[0]?.limitRevision;
      await using _permit = await semaphore(it.other, 'exports', { limit: 1 });
      await semaphores.resetLimit('exports', { ifRevision });
      await expect(semaphores.setLimit('exports', 3, { ifRevision })).rejects.toMatchObject(conflict);
    });
  });

  test('keeps a latch whose participant is back, and ignores the progress of others', async () => {
    await using it = await notedCluster();
    const { barriers } = operations(it.client);
    await it.store.run(async () => {
      await it.client.put(`${latch}count`, '3');
      const seenAt = (await barriers.list()).barriers[0]?.revision;
      await barriers.countDown('import', 'asia', { seenAt });
      await it.client.put(`${latch}alive/eu`, '');
      await barriers.countDown('import', 'us', { seenAt });
      await expect(barriers.countDown('import', 'eu', { seenAt })).rejects.toMatchObject(conflict);
      await expect(barriers.remove('import', { seenAt })).rejects.toMatchObject(conflict);
      await it.client.delete(`${latch}alive/eu`);
      await barriers.remove('import', { seenAt });
      await it.client.put(`${latch}count`, '3');
      await expect(barriers.countDown('import', 'us', { seenAt })).rejects.toMatchObject(conflict);
      await expect(barriers.remove('import', { seenAt })).rejects.toMatchObject(conflict);
    });
  });

  test('forgets a service with a damaged override, unless that is newer', async () => {
    await using it = await notedCluster();
    const { services } = operations(it.client);
    const damage = async () => {
      await it.client.put('conclave/services/1/api/overrides/one', '{broken');
      return (await services.list()).absent?.[0]?.revision;
    };
    await it.store.run(async () => {
      await it.client.put('conclave/presence/1/service/api/record', '{"state":"running"}');
      const first = await damage();
      const second = await damage();
      await expect(services.forget('api', { ifRevision: first })).rejects.toMatchObject(conflict);
      await services.forget('api', { ifRevision: second });
      expect((await services.list()).absent).toBeUndefined();
    });
  });

  test('remembers an election that has run and died again', async () => {
    await using it = await notedCluster();
    const { leaders } = operations(it.client);
    const die = async () => {
      await it.client.put('conclave/presence/1/election/mailer/record', '{"state":"running"}');
      return (await leaders.list()).absent?.[0]?.revision;
    };
    await it.store.run(async () => {
      const first = await die();
      const second = await die();
      await expect(leaders.forget('mailer', { ifRevision: first })).rejects.toMatchObject(conflict);
      await leaders.forget('mailer', { ifRevision: second });
      expect((await leaders.list()).absent).toBeUndefined();
    });
  });
});
