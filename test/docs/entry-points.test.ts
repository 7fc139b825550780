import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';
import ts from 'typescript';
import { expect, test } from 'vitest';

/** Packages that users import. The others are their plumbing. */
const plumbing = ['protocol', 'raft', 'testkit', 'wire'];

const entries = listFolder('packages')
  .filter((name) => !plumbing.includes(name))
  .flatMap((name) => {
    const { exports = {} } = JSON.parse(readFileSync(join('packages', name, 'package.json'), 'utf8'));
    return Object.entries<Record<string, string>>(exports).flatMap(([path, { '@conclave/source': source }]) =>
      source === undefined || path.includes('internal') ? [] : join('packages', name, source),
    );
  });

test('no public entry point exports a name that is hidden or deprecated', () => {
  const options = { module: ts.ModuleKind.NodeNext, customConditions: ['@conclave/source'], noLib: true, types: [] };
  const program = ts.createProgram(entries, options);
  const checker = program.getTypeChecker();
  const exported = entries.flatMap((entry) => {
    const module = checker.getSymbolAtLocation(program.getSourceFile(entry)!)!;
    return checker.getExportsOfModule(module).map((symbol) => ({ entry, symbol }));
  });
  const isMarked = (symbol: ts.Symbol): boolean =>
    [symbol, ...(symbol.flags & ts.SymbolFlags.Alias ? [checker.getAliasedSymbol(symbol)] : [])].some((one) =>
      one.getJsDocTags().some(({ name }) => name === 'hidden' || name === 'deprecated'),
    );
  expect(exported.length).toBeGreaterThan(500);
  expect(
    exported
      .filter(({ symbol }) => isMarked(symbol))
      .map(({ entry, symbol }) => `${entry} ${symbol.name}`)
      .join('\n'),
  ).toBe('');
});
