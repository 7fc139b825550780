import { execFileSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { count, shellWord, size } from './wording.ts';

test('counts with separated thousands', () => {
  expect([0, 1, 1_200, 2n ** 64n].map((amount) => count(amount, 'key'))).toEqual([
    '0 keys',
    '1 key',
    '1,200 keys',
    '18,446,744,073,709,551,616 keys',
  ]);
});

test('gives a size in its largest unit', () => {
  expect([0, 1_023, 1_536, 2 ** 31].map(size)).toEqual(['0 B', '1023 B', '1.5 KiB', '2 GiB']);
});

test.skipIf(process.platform === 'win32')('sh reads a quoted word as it was', () => {
  const words = ['a/b=c', '', '=ls', 'two words', "it's", '$HOME `id` *', 'line\nbreak', "\x1b[2J'\\", 'a\u202eb', 'größe'];
  const printed = execFileSync('sh', ['-c', `printf '%s\\0' ${words.map(shellWord).join(' ')}`], { encoding: 'utf8' });
  expect(printed.split('\0').slice(0, -1)).toEqual(words);
});
