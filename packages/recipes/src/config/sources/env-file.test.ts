import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from '@conclave/testkit';
import { expect, onTestFinished, test, vi } from 'vitest';
import { readVariables } from './env-file.ts';

async function read(...texts: readonly string[]) {
  using dir = new ScratchDir('env');
  const paths = texts.map((_, at) => join(dir.path, `${at}.env`));
  for (const [at, path] of paths.entries()) writeFileSync(path, texts[at] ?? '');
  return await readVariables(paths, undefined);
}

test('refuses a value that a # cuts, and never quotes the value', async () => {
  const variable = await read('A=k9hunter#Tz41hunter\nB=#0a84ff\nC=plain # a#b\nD="a#b"\nE="one\nF=t#o\n"\n#G=a#b\n');
  expect(() => variable('A')).toThrow(/^(?!.*hunter).*line 1: a # ends the value of A: put the value in single quotes/);
  expect(() => variable('B')).toThrow('line 2');
  expect(['C', 'D', 'E', 'F', 'G'].map(variable)).toEqual(['plain', 'a#b', 'one\nF=t#o\n', undefined, undefined]);
});

test('refuses references and escaped quotes, except within single quotes', async () => {
  const variable = await read(`A="\${NAME}"\nB="{\\"a\\":1}"\nC='\${NAME}'\nD=pa$$word\nE="one\n\${NAME}"\nF=\\\${name}\n`);
  for (const name of ['A', 'B', 'E', 'F']) expect(() => variable(name)).toThrow('in single quotes');
  expect(['C', 'D'].map(variable)).toEqual([`\${NAME}`, 'pa$$word']);
});

test('ignores a doubtful value that a later line, a later file or the process overrides', async () => {
  vi.stubEnv('CART_C', 'c');
  onTestFinished(() => void vi.unstubAllEnvs());
  const variable = await read('CART_A=1#1\nCART_A=a\nCART_B=2#2\nCART_C=3#3\n', 'CART_B=b\n');
  expect(['CART_A', 'CART_B', 'CART_C'].map(variable)).toEqual(['a', 'b', 'c']);
});

test('takes a name without a value as not set, as Docker does', async () => {
  const variable = await read('B=b\n', 'A\nexport B\nC # from the host\nD#1\n');
  expect(['A', 'B', 'C'].map(variable)).toEqual([undefined, 'b', undefined]);
  expect(() => variable('D')).toThrow('this does not set D');
});

test('refuses a variable whose only line sets nothing, and no other', async () => {
  const variable = await read('A prod\nset B=1\nC is the port\nC=80\n[section]\nD\0=\0x\0\n');
  for (const name of ['A', 'B', 'D']) expect(() => variable(name)).toThrow(`this does not set ${name}`);
  expect(['C', 'E'].map(variable)).toEqual(['80', undefined]);
});
