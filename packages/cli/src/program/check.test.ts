// Tests of the lines that `--check` takes, with a real shell.
import { describe, expect, test } from 'vitest';
import { Check } from './check.ts';

const run = (line: string): Promise<void> => new Check(line, process.env).run({}, new AbortController().signal);

describe.skipIf(process.platform === 'win32')('a check', () => {
  test.each([
    '! cat log | grep -q ERROR',
    'true && ! cat log 2>&1 | grep -q ERROR',
    '! (cat log | grep -q ERROR)',
    '! { true; cat log | grep -q ERROR; }',
    '! cat "$(echo log)" \\\n | grep -q ERROR',
    'if cat log | grep -q ERROR; then exit 1; fi',
    'if false; then true; elif true && cat log | grep -q ERROR; then exit 1; fi',
    'for log in a b; do if cat $log | grep -q ERROR; then exit 1; fi; done',
    'cat log | grep -q ERROR && exit 1 || exit 0',
    'cat log | grep -q ERROR && { echo errors; exit 1; }; true',
    'cat log | grep -q ERROR && echo errors && false || true',
    'cat log | grep -q ERROR; [ "$?" -ne 0 ]',
    'cat log | grep -q ERROR && { echo errors | tee -a report; exit 1; }; true',
    'cat log | grep -q ERROR && { test -f allowed || exit 1; }; true',
    'cat log | grep -q ERROR && /bin/false || true',
    'cat log | grep -q ERROR; test $? != 0',
    'cat log | grep -q ERROR; expr $? != 0',
    'cat log | grep -q ERROR; code="$?"; echo done; [ "$code" -ne 0 ]',
    'cat log | grep -q ERROR; code=$?; [ 0 -ne $code ]',
    'cat log | grep -q ERROR; exit $((1 - $?))',
    'while cat log | grep -q ERROR; do exit 1; done',
  ])('is refused if a failure in its pipe would let it pass: %j', (line) => {
    expect(() => new Check(line, process.env)).toThrow(/has a pipe after !, in a condition/);
  });

  test.each([
    '! false',
    '! false && echo up | grep -c up',
    '! false; echo up | grep -c up',
    '! false || false',
    '! test \'a|b\' = "b|a"',
    'test ! -f missing | cat',
    'echo if ! | cat',
    'if true; then echo up | grep -c up; fi',
    'if [ "$(echo 0 | cat)" = 0 ]; then true; else false; fi',
    'if [ $(echo 0 | cat) = 0 ]; then true; else false; fi',
    'echo a | while read line; do echo $line | cat; done',
    "echo INFO | awk '/ERROR/ { found = 1 } END { exit found }'",
    'true # if a | b',
    'echo up | grep -c up && echo fine || exit 1',
    'echo up | grep -c up && exit 0; exit 1',
    'echo up | grep -c up && test "$(echo false)" = false',
    'echo up | grep -c up && echo --cache=false',
    'echo up | grep -c up; exit $?',
    'echo up | grep -c up || { echo "failed: $?"; exit 1; }',
    'echo up | grep -c up || { echo "[test] failed: $?"; exit 1; }',
    'false; test $? = 1',
  ])('passes with %j', async (line) => {
    await expect(run(line)).resolves.toBeUndefined();
  });

  test('fails with the cause if a reader has ended early', async () => {
    await expect(run('yes | grep -q y')).rejects.toThrow(/such as grep -q or head, has ended early/);
  });
});
