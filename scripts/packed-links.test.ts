import { expect, test } from 'vitest';
import { withPackedLinks } from './packed-links.ts';

const page = 'See [the\nguide](../../docs/guides/locks.md#fencing), [etcd](https://etcd.io) and [below](#limits).';

test('a relative link leads to the files of the repository', () => {
  expect(withPackedLinks(page, 'packages/sdk', 'https://git.example/v1')).toBe(
    'See [the\nguide](https://git.example/v1/docs/guides/locks.md#fencing), [etcd](https://etcd.io) and [below](#limits).',
  );
});

test('without a URL of the repository, a relative link becomes a path', () => {
  expect(withPackedLinks(page, 'packages/sdk', undefined)).toBe(
    'See the\nguide (`docs/guides/locks.md#fencing` in the repository), [etcd](https://etcd.io) and [below](#limits).',
  );
});
