import { equal, match, notEqual } from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';

/** Arguments of Node with which `npm start`, `npm test`, an install from git and both commands begin, in a clone. */
export const entries: readonly (readonly string[])[] = [
  ['scripts/run.mjs', 'start'],
  ['scripts/run.mjs', 'test'],
  ['scripts/build.mjs'],
  ['packages/cli/bin/conclave.js', '--version'],
  ['packages/server/bin/conclave-server.js', '--version'],
];

/** Checks that an older Node gets one sentence from each entry, also in a project. */
export function checkRefusals({ node, project }: { readonly node: string; readonly project: string }): void {
  const installed = ['conclave', 'conclave-server'].map((name) => [join(project, 'node_modules', '.bin', name), '--version']);
  for (const args of [...entries, ...installed]) {
    const { status, stdout, stderr } = spawnSync(node, args, { encoding: 'utf8' });
    notEqual(status, 0, args.join(' '));
    equal(stdout, '');
    match(stderr, /^Conclave needs Node 26 or newer, but this is Node [\d.]+\.\n$/);
  }
}

/** Checks that importing a package fails with that sentence. Node before 22 may instead miss an export of one of its own modules. */
export function checkRefusedImports({ node, project }: { readonly node: string; readonly project: string }): void {
  for (const name of ['sdk', 'recipes', 'server', 'testing', 'dashboard', 'frameworks']) {
    const { stderr } = spawnSync(node, ['--eval', `import('@conclave/${name}')`], { cwd: project, encoding: 'utf8' });
    match(stderr, /Error: Conclave needs Node 26 or newer/);
  }
}
