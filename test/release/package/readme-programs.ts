import { equal, match } from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { startServer } from '@conclave/server';
import { blocksOf } from '@conclave/testkit';
import { Program, run } from './program.ts';

/** Packages that the README's later examples need beside Conclave. */
export const readmeLibraries: readonly string[] = readFileSync('README.md', 'utf8').match(/(?<=Run `npm install )\w+/g) ?? [];

/** Runs the README's first program as printed, in a project that has only Conclave. It must print no warning. */
export async function checkFirstScreen(dir: string): Promise<void> {
  writeFileSync(join(dir, 'app.mts'), blocksOf('README.md', ['ts'])[0] ?? '');
  const program = new Program([process.execPath, 'app.mts'], dir);
  equal(await program.exited, 0, program.output);
  equal(program.output, 'locked\n');
}

/** Pastes the README's examples into its first program, as it says, and runs that and the worker in a project. */
export async function checkReadmePrograms(dir: string): Promise<void> {
  const [first = '', ...later] = blocksOf('README.md', ['ts']);
  const pasted = later.join('\n');
  writeFileSync(
    join(dir, 'app.mts'),
    first.replace('await client.close();', (close) => `${pasted}\n${close}`),
  );
  const output = await run(process.execPath, ['app.mts'], { cwd: dir });
  match(output, /^true$.*^leading true$.*^127\.0\.0\.1:8080$.*^limit 10$.*^ada true$/ms);

  await using server = await startServer({ listen: '127.0.0.1:0' });
  writeFileSync(join(dir, 'worker.mts'), blocksOf('README.md', ['ts worker']).join('').replace('127.0.0.1:2379', `${server.endpoints[0]}`));
  const worker = new Program([process.execPath, 'worker.mts'], dir);
  await worker.says(/sending mail/).finally(() => worker.end());
  equal(await worker.exited, 0, worker.output);
}
