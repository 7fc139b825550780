import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';

test('the image takes only the packed file of this version', () => {
  const { version } = JSON.parse(readFileSync('package.json', 'utf8')) as { version: string };
  const sources = readFileSync('deploy/Containerfile', 'utf8').match(/(?<=^COPY )\S+/gm);
  expect(sources).toEqual([`conclave-${version}.tgz`]);
});
