import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { placeOf } from '../../config/storage/layout.ts';
import type { TrialRecord } from '../../config/storage/trial-record.ts';
import { returnTrial, verdictOf } from './trial-end.ts';

const record: TrialRecord = {
  id: 'a',
  edits: [{ path: 'timeoutMs', text: '50', isSecret: false }],
  since: 1n,
  base: [],
  secret: [],
  isForced: false,
  stages: ['100%'],
  soakMs: 1_000,
  by: null,
  reason: null,
  at: null,
  process: null,
  stage: 1,
  stageAt: null,
  round: 1,
  participants: [],
};

test.for([
  ['two attempts to record the end of a lost trial leave one entry in the journal', ['a', 'a'], ['a']],
  ['two lost trials of a service get an entry each', ['a', 'b'], ['a', 'b']],
] as const)('%s', async ([, ids, ended]) => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const place = placeOf(['default', 'cart']);
  const verdict = verdictOf(record, 'interrupted', 'its lease has expired');
  const end = (id: string) => returnTrial({ client, place, record: { ...record, id } }, verdict, { by: 'ada', isGone: true });
  // Both read the journal before either writes, as with a request that arrives after its repetition.
  await store.run(Promise.all(ids.map(end)));
  const { kvs } = await store.run(client.list(prefix('conclave/journal/')));
  expect(kvs.map(({ value }) => String(JSON.parse(value).trial)).sort()).toEqual(ended);
});
