import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, sep } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { textOfFile } from '../../core/files/text-file.ts';
import { readConfigFile } from './config-file.ts';

let dir: string;
beforeAll(() => {
  dir = mkdtempSync(join(tmpdir(), 'conclave-config-file-'));
});
afterAll(() => rmSync(dir, { recursive: true, force: true }));

async function read(name: string, content: string | Uint8Array): Promise<unknown> {
  const path = join(dir, name);
  writeFileSync(path, content);
  return (await readConfigFile(path)).value;
}

/** The error message for a file, without its folder. */
async function faultOf(name: string, content: string | Uint8Array): Promise<string> {
  const error = await read(name, content).then(
    (value) => new Error(`was read: ${JSON.stringify(value)}`),
    (reason: Error) => reason,
  );
  return error.message.replaceAll(dir + sep, '');
}

const settings = { http: { timeoutMs: 500, name: 'Grüße' }, hosts: ['a', 'b'] };
const json = JSON.stringify(settings, undefined, 2);
const yaml = '# of the cart\nhttp:\n  timeoutMs: 500 # for now\n  name: Grüße\nhosts:\n  - a\n  - b\n';

function utf16(text: string, isBigEndian: boolean): Uint8Array {
  const bytes = Buffer.from(text, 'utf16le');
  return isBigEndian ? bytes.swap16() : bytes;
}

describe.each([
  ['cart.json', json],
  ['cart.yaml', yaml],
])('reads %s', (name, text) => {
  test.each([
    ['in UTF-8', text],
    ['with a byte-order mark', `\uFEFF${text}`],
    ['with Windows line ends', text.replaceAll('\n', '\r\n')],
    ['with old Mac line ends', text.replaceAll('\n', '\r')],
    ['in little-endian UTF-16', utf16(`\uFEFF${text}`, false)],
    ['in big-endian UTF-16', utf16(`\uFEFF${text}`, true)],
  ])('%s', async (_, content) => {
    expect(await read(name, content)).toEqual(settings);
  });
});

test('supports comments, anchors and merge keys in YAML, and reads `no` and dates as text', async () => {
  expect(await read('a.yml', 'base: &base {a: 1, b: 2}\nall:\n  <<: *base\n  b: 3\n')).toMatchObject({ all: { a: 1, b: 3 } });
  expect(await read('a.yml', 'answer: no\nday: 2026-12-19\n')).toEqual({ answer: 'no', day: '2026-12-19' });
  expect(await read('a.yml', '# nothing yet\n')).toEqual({});
});

describe('an invalid file is rejected with the line and the cause', () => {
  test.each([
    ['a.json', '{\n  "a": 1,\n}', 'a.json, line 3: expected a name in double quotes, and no comma after the last item'],
    ['a.json', '{\n  // first\n  "a": 1\n}', 'a.json, line 2: JSON does not support comments: remove them, or use YAML'],
    ['a.json', '{\n  # first\n  "a": 1\n}', 'a.json, line 2: JSON does not support comments: remove them, or use YAML'],
    ['a.json', '{\n  "a": 1 #first\n}', 'a.json, line 2: JSON does not support comments: remove them, or use YAML'],
    ['a.json', '{\n  "a": 1\n  "b": 2\n}', 'a.json, line 3: expected a comma or the end of the list or object'],
    ['a.json', "{\n  'a': 1\n}", 'a.json, line 2: this is not JSON: put names and texts in double quotes'],
    ['a.json', '{\n  "a" 1\n}', 'a.json, line 2: expected a colon after the name'],
    ['a.json', '{"a": {\n  "b": [1, x]\n}}', 'a.json, line 2: this is not JSON: put names and texts in double quotes'],
    ['a.json', '{\n  "a": "C:\\Users"\n}', 'a.json, line 2: a text is not closed on its line, or contains an invalid escape'],
    ['a.json', '{\n  "a": 1', 'a.json, line 2: unexpected end of the file'],
    ['a.json', '{\n  "a": "\u001b"\n}', 'a.json, line 2: a text is not closed on its line, or contains an invalid escape'],
    ['a.json', '{\n  "ä😀 !#[]\u007f": 1,\n}', 'a.json, line 3: expected a name in double quotes, and no comma after the last item'],
    ['a.json', '{}\n{}', 'a.json, line 2: unexpected text after the end of the value'],
    ['a.yaml', 'a:\n\tb: 1\n', 'a.yaml, line 2: YAML does not accept tabs as indentation: use spaces'],
    ['a.yaml', 'a: 1\nb: 2\na: 3\n', 'a.yaml, line 3: a name occurs twice: remove one of them'],
    ['a.yaml', 'a: 1\nb: !vault x\n', 'a.yaml, line 2: a value begins with ! and is not a known tag: put it in quotes'],
    ['a.yaml', 'a: 1\nb: *c\n', 'a.yaml, line 2: a value begins with * and names no earlier anchor: put it in quotes'],
    ['a.yaml', 'a: &x\n  b: *x\n', 'a.yaml, line 2: an alias refers to a value that contains it'],
    ['a.yaml', 'a: 1\n---\nb: 1\n', 'a.yaml, line 2: a second document begins here: remove the line ---'],
    ['a.yaml', 'a:\n  b:\u00A01\n  c: 1\n', 'a.yaml, line 2: YAML does not accept a no-break space here: replace it with a normal space'],
    ['a.yaml', Buffer.from('a: 1\nb: Grüße\n', 'latin1'), 'a.yaml, line 2: the text is not valid UTF-8: save the file as UTF-8'],
    ['a.json', '', 'the file a.json is empty'],
    ['a.yaml', '- a\n- b\n', 'a.yaml must contain settings by name, not a list'],
    ['a.toml', 'a = 1', 'the file a.toml must have a name that ends in .json, .yaml or .yml'],
  ])('%s: %j', async (name, content, message) => {
    expect(await faultOf(name, content)).toBe(message);
  });

  test('a missing file', async () => {
    await expect(readConfigFile(join(dir, 'none.yaml'))).rejects.toMatchObject({
      code: 'invalid-argument',
      message: expect.stringMatching(/none\.yaml.*ENOENT/),
    });
  });
});

test('error messages never quote the content of a file', async () => {
  const faults = [
    await faultOf('a.json', '{"password": hunter2}'),
    await faultOf('a.json', '{"password": "hunter2'),
    await faultOf('a.yaml', 'password: "hunter2\n'),
    await faultOf('a.yaml', 'password: hunter2: x\n'),
    await faultOf('a.yaml', 'hunter2\npassword: x\n'),
  ];
  expect(faults.filter((fault) => fault.includes('hunter2'))).toEqual([]);
  expect(faults.every((fault) => /, line \d:/.test(fault))).toBe(true);
});

test('no error quotes a YAML value, whichever character it begins with', async () => {
  const starts = [
    ...'!*|>&%@`[]{},?-:#"\'\\'.split(''),
    '!!',
    '!<',
    '!a!',
    '|2',
    '>-',
    '"\\',
    '"\\u',
    '"a" ',
    '!!int ',
    '!!omap ',
    '[a] ',
    '&a &',
  ];
  const lines = starts.flatMap((start) => [`password: ${start}hunter2`, `db: {password: ${start}hunter2}`, `${start}hunter2`]);
  const faults: string[] = [];
  for (const line of lines) faults.push(await faultOf('a.yaml', `${line}\n`));
  const refused = faults.filter((fault) => !fault.startsWith('was read'));
  expect(refused.length).toBeGreaterThan(60);
  expect(refused.filter((fault) => /unter|\\h/.test(fault))).toEqual([]);
});

test('refuses UTF-16 without a byte-order mark, and names the remedy', () => {
  expect(() => textOfFile(utf16('a: 1\nb: 2\n', false), 'a.yaml')).toThrow(
    'a.yaml, line 1: the text is not valid UTF-8: save the file as UTF-8',
  );
});
