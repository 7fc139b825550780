import { join } from 'node:path';
import { runInNewContext } from 'node:vm';
import { build } from 'esbuild';
import ts from 'typescript';
import { expect, test } from 'vitest';
import { writerProgram } from './lmdb-writer.ts';

/** Returns the names that a script uses without declaring them, except Node's globals. Unlike a run, this covers every branch. */
function outerNamesOf(script: string): string[] {
  const source = ts.createSourceFile('program.ts', script, ts.ScriptTarget.Latest);
  const options = { noLib: true, types: [] };
  const host = { ...ts.createCompilerHost(options), getSourceFile: () => source };
  const undeclared = /^(Cannot find name|No value exists in scope)/;
  return ts
    .createProgram([source.fileName], options, host)
    .getSemanticDiagnostics(source)
    .filter(({ messageText }) => undeclared.test(ts.flattenDiagnosticMessageText(messageText, ' ')))
    .map(({ start = 0, length = 0 }) => script.slice(start, start + length))
    .filter((name) => !(name in globalThis));
}

test('finds the helpers and constants that a script lacks', () => {
  expect(outerNamesOf('(function (a) { return __name(Buffer.from(a, b), { c }); })()')).toEqual(['__name', 'b', 'c']);
});

test('sends the writer a program that uses no name from outside', () => {
  expect(outerNamesOf(writerProgram())).toEqual([]);
});

test.each([
  { minify: false, keepNames: true },
  { minify: true, keepNames: false },
  { minify: true, keepNames: true },
])('sends such a program from a bundle with minify $minify and keepNames $keepNames', async (options) => {
  const entryPoints = [join(import.meta.dirname, 'lmdb-writer.ts')];
  const { outputFiles } = await build({ ...options, entryPoints, bundle: true, globalName: 'writer', write: false });
  expect(outerNamesOf(runInNewContext(`${outputFiles[0]!.text}; writer.writerProgram()`))).toEqual([]);
});
