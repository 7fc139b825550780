// Holds the pages of errors and warnings against the codes in the sources of all published packages.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';
import ts from 'typescript';
import { describe, expect, test } from 'vitest';

const sources = listFolder('packages')
  .filter((name) => JSON.parse(readFileSync(join('packages', name, 'package.json'), 'utf8')).private !== true)
  .map((name) => join('packages', name, 'src'))
  .flatMap((folder) => listFolder(folder, { recursive: true }).map((file) => join(folder, file)))
  .filter((path) => /(?<!\.test|\.test-d|\.proof)\.tsx?$/.test(path))
  .map((path) => readFileSync(path, 'utf8'));

/** Environment variables, which look like the codes of warnings. */
const variables = /^CONCLAVE_(BY|DASHBOARD_TOKEN|PASSWORD|RUN|SECRET_FILE|START|URL)$/;

function warningCodesIn(source: string): readonly string[] {
  return (source.match(/(?<=')CONCLAVE_[A-Z_]+(?=')/g) ?? []).filter((name) => !variables.test(name));
}

/** Returns the codes of a type named `…ErrorCode`, of a class that extends an error, and of an error or a `Refusal` that is created. */
function errorCodesIn(source: string): readonly string[] {
  if (!/Error|Refusal/.test(source)) return [];
  const codes: string[] = [];
  const visit = (node: ts.Node): void => {
    codes.push(...placesOfCodes(node).flatMap(literalsOf));
    ts.forEachChild(node, visit);
  };
  visit(ts.createSourceFile('source.tsx', source, ts.ScriptTarget.Latest, true, ts.ScriptKind.TS));
  // Codes in capitals are those of the system.
  return codes.filter((code) => /^[a-z]/.test(code));
}

function placesOfCodes(node: ts.Node): readonly (ts.Node | undefined)[] {
  if (ts.isTypeAliasDeclaration(node)) return /Error(Code|Key)$/.test(node.name.text) ? [node.type] : [];
  if (ts.isPropertyDeclaration(node) && node.name.getText() === 'code')
    return node.parent.heritageClauses?.some((clause) => /Error\b/.test(clause.getText())) ? [node.type, node.initializer] : [];
  if (ts.isNewExpression(node) && node.expression.getText() === 'Refusal') return [node.arguments?.[1]];
  // Matches `new ConclaveError({ code })` and `Object.assign(new Error(), { code })`.
  if (ts.isPropertyAssignment(node) && node.name.getText() === 'code')
    return /^(Object\.assign\(\s*)?new \w*Error\b/.test(node.parent.parent.getText()) ? [node.initializer] : [];
  return [];
}

function literalsOf(node: ts.Node | undefined): readonly string[] {
  if (node === undefined) return [];
  if (ts.isStringLiteral(node)) return [node.text];
  if (ts.isUnionTypeNode(node)) return node.types.flatMap(literalsOf);
  if (ts.isLiteralTypeNode(node)) return literalsOf(node.literal);
  if (ts.isAsExpression(node)) return literalsOf(node.expression);
  if (ts.isConditionalExpression(node)) return [node.whenTrue, node.whenFalse].flatMap(literalsOf);
  return ts.isBinaryExpression(node) ? literalsOf(node.right) : [];
}

/** Returns the cells of the rows of all tables whose first column is `code`. */
function rowsOf(page: string): readonly (readonly string[])[] {
  const tables = readFileSync(page, 'utf8').match(/^\| code \|.*\n(\|.*\n)+/gm) ?? [];
  const rows = tables.flatMap((table) => table.trim().split('\n').slice(2));
  return rows.map((row) => row.split(/(?<!\\)\|/).slice(1, -1));
}

describe.each([
  { page: 'docs/reference/errors.md', codesIn: errorCodesIn },
  { page: 'docs/reference/warnings.md', codesIn: warningCodesIn },
])('$page', ({ page, codesIn }) => {
  const used = new Set(sources.flatMap(codesIn));
  const rows = rowsOf(page);
  const listed = rows.flatMap(([codes = '']) => codes.split(',').map((code) => code.trim().replaceAll('`', '')));

  test('has an entry for every code', () => {
    expect([...used].filter((code) => !listed.includes(code))).toEqual([]);
  });

  test('names only codes that exist, and each once', () => {
    expect(listed.length).toBeGreaterThan(50);
    expect(listed.filter((code, at) => !used.has(code) || listed.indexOf(code) !== at)).toEqual([]);
  });

  test('gives a cause and a cure in every entry', () => {
    expect(rows.filter((cells) => cells.length !== 3 || cells.some((cell) => !/\w/.test(cell)))).toEqual([]);
  });
});

test.each([
  "type PoolErrorCode = OtherErrorCode | 'new-code';",
  "class PoolError extends Error { readonly code = 'new-code' as const; }",
  "throw new Refusal(400, 'new-code', 'text');",
  "throw new ConclaveError({ code: kind === 'other' ? known : 'new-code', message });",
  "throw Object.assign(new TypeError('text'), { code: 'new-code' });",
])('finds the code in: %s', (source) => expect(errorCodesIn(source)).toEqual(['new-code']));
