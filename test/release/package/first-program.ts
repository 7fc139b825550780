import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { freePort, readBlocks } from '@conclave/testkit';
import { Program } from './program.ts';

/** Program of the guide that starts its own server. */
export const firstProgram: string =
  readBlocks('docs/guides/installing.md').find(({ section }) => section.startsWith('A first program'))?.code ?? '';

export interface FirstRun {
  readonly dir: string;
  /** Command that runs the program: Node and its flags. */
  readonly node: readonly string[];
  readonly text?: string;
}

/**
 * Runs the program as the guide describes it: the second process uses the server of the first one, and they take turns. After
 * the first has ended, the second waits until a third process starts the server again, unless its lock was lost in the meantime.
 */
export async function checkFirstProgram({ dir, node, text = firstProgram }: FirstRun): Promise<void> {
  const port = await freePort();
  const file = 'first.mjs';
  writeFileSync(join(dir, file), text.replaceAll('127.0.0.1:2379', `127.0.0.1:${port}`));
  rmSync(join(dir, 'data'), { recursive: true, force: true });
  const programs: Program[] = [];
  const start = async (): Promise<Program> => {
    const program = new Program([...node, file], dir);
    programs.push(program);
    await program.says(/^hello\nprocess \d+ works, token \d+\n/);
    return program;
  };
  try {
    const one = await start();
    const other = await start();
    await one.end();
    const said = other.output.length;
    await start();
    await other.says(/works, token \d+\n|code: 'lock-lost'/, said);
  } finally {
    await Promise.all(programs.map((program) => program.end()));
  }
}
