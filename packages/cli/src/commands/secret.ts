import { fchmodSync } from 'node:fs';
import type { Command } from '../command.ts';
import { Failure } from '../failure.ts';
import type { Terminal } from '../output/terminal.ts';
import { statsOf } from '../standard-streams.ts';

export const secret: Command = {
  name: 'secret',
  summary: 'Print a new secret for a cluster of "conclave serve"',
  details: [
    'Whoever has the secret is root of the cluster: copy it to its machines, and never give it to a service.',
    'If the output is a file that others can read, the file is made private first.',
  ],
  examples: [
    ['Make the secret of a new cluster', '(umask 077; conclave secret > cluster.secret)'],
    ['Add a second secret, which is to replace the first', 'conclave secret >> cluster.secret'],
  ],
  async run(_, cli) {
    const { newSecret, Secret } = await import('@conclave/server/internal/secret');
    makeOutputPrivate(cli.terminal);
    const text = newSecret(Date.now());
    if (cli.options.json === true) cli.terminal.printJson({ secret: text, id: new Secret(text).id });
    // A view would be wrapped on a narrow terminal, and then be copied with the line break.
    else await cli.terminal.write(`${text}\n`);
  },
};

/**
 * Restricts the file to which the output is redirected to its owner. A file that has content already, and is closed to other users, keeps
 * the access of its group, because the server may read it through that group.
 */
function makeOutputPrivate(terminal: Terminal): void {
  const fd = terminal.host.stdoutDescriptor;
  if (fd === undefined || process.platform === 'win32') return;
  const file = statsOf(fd);
  const mode = Number(file.mode);
  if (!file.isFile() || (mode & (file.size === 0n ? 0o077 : 0o007)) === 0) return;
  try {
    fchmodSync(fd, mode & 0o700);
  } catch {
    const cure = 'Write to a file that you own, or take their access away with "chmod go= FILE" as its owner.';
    throw new Failure('failed', 'others can read the output file, and it cannot be made private, so no secret was written', cure);
  }
  if (file.size > 0) terminal.warn('others could read the file, so now only its owner can. Check that the server still can');
}
