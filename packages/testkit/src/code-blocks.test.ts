import { expect, test } from 'vitest';
import { BlockChecklist, parseBlocks } from './code-blocks.ts';

const blocks = parseBlocks('```js\none\n```\n## Empty\n## Start\n```sh\n## two\n```\n### Steps\n1. Run:\n   ```sh\n   three\n   ```\n');

test('assigns code blocks to their sections, also in lists and after a comment that looks like a heading', () => {
  expect(blocks).toMatchObject([
    { language: 'js', section: '', code: 'one\n' },
    { language: 'sh', section: 'Start', code: '## two\n' },
    { language: 'sh', section: 'Start', code: '   three\n' },
  ]);
});

test('a checklist reports the blocks that were left out', () => {
  const checklist = new BlockChecklist(blocks);
  checklist.containing('one');
  checklist.below('Start', 1);
  expect(checklist.unused).toEqual(['## two\n']);
});

test('a checklist throws for a missing block', () => {
  expect(() => new BlockChecklist(blocks).below('Empty')).toThrow('no block 0 below "Empty"');
});
