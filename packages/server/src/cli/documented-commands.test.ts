import { join } from 'node:path';
import { blocksOf, listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { isBackupCommand, parseBackupCommand } from './backup-commands.ts';
import { parseConfig } from './config.ts';

const pages = ['README.md', join('packages', 'server', 'README.md')];
for (const folder of ['guides', 'reference']) pages.push(...listFolder(join('docs', folder)).map((name) => join('docs', folder, name)));

/** Commands that start a server, from the code blocks of the documentation, with continued lines joined. */
const commands = pages.flatMap((page) => {
  // test/docs/production runs the blocks with a member's variables in a shell.
  const blocks = blocksOf(page, ['', 'sh']).filter((code) => !code.includes('$NAME'));
  const lines = blocks.join('\n').replaceAll('\\\n', ' ').split('\n');
  return lines.flatMap((line) => /^(?:npx )?conclave-server ([^#]*)/.exec(line)?.[1]?.trim() ?? []);
});

test('finds the commands in the documentation', () => {
  expect(commands.length).toBeGreaterThanOrEqual(4);
});

test.for(commands)('accepts the documented command: conclave-server %s', (command) => {
  const args = command.split(/\s+/).filter(Boolean);
  if (isBackupCommand(args[0])) expect(parseBackupCommand(args[0], args.slice(1)).kind).toBe(args[0]);
  else expect(parseConfig(args, {})).toMatchObject({ kind: 'serve', warnings: [] });
});
