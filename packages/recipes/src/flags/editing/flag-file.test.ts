import { expect, test } from 'vitest';
import { readFlagFile } from './flag-file.ts';
import { rollout } from './rollout.ts';

const flags = 'flags: { dark: { state: ENABLED } }\n';
const resource = `apiVersion: core.openfeature.dev/v1beta1\nkind: FeatureFlag\nspec:\n  flagSpec:\n    ${flags}`;

test.each([`${flags}---\n`, resource, `apiVersion: v1\nkind: Namespace\n---\n${resource}---\n`])('reads the flags of %j', async (text) => {
  expect([...(await readFlagFile(text)).contentOver(() => ({ old: rollout() })).flag.keys()]).toEqual(['dark']);
});

test.each([
  [`${resource}---\n${resource}`, 'the file has 2 FeatureFlag resources'],
  [`${flags}---\n${flags}`, 'line 2: a second document begins here'],
  ['// ours\n{"flags": {}}', 'line 1: JSON does not support comments'],
  ['{\n\u00A0"flags": {}}', 'line 2: JSON does not accept a no-break space'],
])('refuses %j with the cure', async (text, message) => {
  await expect(readFlagFile(text)).rejects.toThrow(message);
});
