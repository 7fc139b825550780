import { expect, test } from 'vitest';
import type { Layers, Stored } from '../storage/layout.ts';
import { decide, type Held } from './decision.ts';

/** Returns settings that consist of one key. Those whose name begins with `bad` are refused. */
const at = <Revision>(revision: Revision, key: string) => ({ revision, stored: new Map([[key, { key, value: '1', revision: 1n }]]) });
const accepts = async (stored: Stored): Promise<boolean> => ![...stored.keys()].some((key) => key.startsWith('bad'));
const bad = at(10n, 'bad');

test.for<[string, Layers, Layers | undefined, Held | undefined, Held | undefined]>([
  ['a valid store', at(10n, 'store'), at(8n, 'copy'), at(9n, 'own'), at(10n, 'store')],
  ['the copy at a start', bad, at(8n, 'copy'), undefined, at(8n, 'copy')],
  ['a copy that is newer', bad, at(8n, 'copy'), at(7n, 'own'), at(8n, 'copy')],
  ['the copy at the same revision, so that all agree', bad, at(8n, 'copy'), at(8n, 'own'), at(8n, 'copy')],
  ['its own if the copy is older', bad, at(8n, 'copy'), at(9n, 'own'), at(9n, 'own')],
  ['its own if the copy is refused', bad, at(8n, 'bad copy'), at(7n, 'own'), at(7n, 'own')],
  ['its own until the view has reached the copy', bad, at(12n, 'copy'), at(9n, 'own'), at(9n, 'own')],
  ['any copy before the cache', bad, at(1n, 'copy'), at(undefined, 'cache'), at(1n, 'copy')],
  ['the cache without a copy', bad, undefined, at(undefined, 'cache'), at(undefined, 'cache')],
  ["its own at the store's revision after a restore", bad, at(8n, 'copy'), at(90n, 'own'), at(10n, 'own')],
  ['nothing without a copy', bad, undefined, undefined, undefined],
])('a process takes %s', async ([, store, copy, own, expected]) => {
  expect(await decide({ store, copy, own }, accepts)).toEqual(expected);
});
