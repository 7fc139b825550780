// Runs the examples of a page as a reader would: under plain Node, with the built packages.
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { startServer } from '@conclave/server';
import type { TestTarget } from '@conclave/testkit';
import { blocksOf } from '@conclave/testkit';
import { transformSync } from 'esbuild';
import { expect, type TestContext } from 'vitest';
import { commentsOf, keepsRunning, type ProgramOptions, programsOf, promisesOf } from './programs.ts';

/** Describes how the examples of a page run, and what they must print. */
export interface Expectation extends ProgramOptions {
  /** Names of the servers to run on. Default: `conclave-server`. */
  readonly servers?: readonly string[];
  /** Parts of the output, in any order. If they are given, only the comments of the first example are checked. */
  readonly prints?: readonly (string | RegExp)[];
  /** Codes of the warnings, in order. Any other line on standard error fails the test. */
  readonly warns?: readonly string[];
  /** Meaning of the comments after `console.log`. By default each quotes a line of the output. */
  readonly comments?: 'describe' | 'are the whole output';
  /** Checks that do not suit the page. */
  readonly skips?: readonly ('first example' | 'compiler')[];
  /** Test that runs the programs instead, because it has to talk to them. */
  readonly testedBy?: string;
  /** Starts servers other than the usual one. Returns a function that puts their addresses into a program. */
  setUp?(dir: string, context: TestContext): Promise<(program: string) => string>;
  /** Runs and checks a program that never exits. */
  run?(program: string, dir: string): Promise<void>;
}

const printedAddress = '127.0.0.1:2379';
/** A program takes a few seconds, but much longer on a busy machine. */
const patienceMs = 120_000;

/** Runs the first example of a page on its own, exactly as it is printed. */
export async function checkFirstExample(page: string, { comments }: Expectation, context: TestContext): Promise<void> {
  const [code = ''] = blocksOf(page);
  await using server = await startServer({ listen: '127.0.0.1:0', bcryptCost: 4 });
  const dir = scratchDir(context);
  writeFileSync(join(dir, 'example.mjs'), code.replaceAll(printedAddress, server.endpoints[0] ?? ''));
  writeFileSync(join(dir, 'to-last-line.mjs'), "await import('./example.mjs');\nprocess.exit();\n");

  const { stdout, stderr } = await runFile(keepsRunning(page) ? 'to-last-line.mjs' : 'example.mjs', dir);

  expect(stderr).toBe('');
  if (comments !== 'describe') expectPromises(stdout, code);
}

/** Runs the programs of a page one after the other, on a new server. */
export async function checkPrograms(page: string, expectation: Expectation & { target: TestTarget }, context: TestContext): Promise<void> {
  const { target, prints, warns = [], comments } = expectation;
  const programs = programsOf(page, expectation);
  const dir = scratchDir(context);
  if (expectation.run !== undefined) {
    for (const program of programs) await expectation.run(program, dir);
    return;
  }
  const adapt = await (expectation.setUp?.(dir, context) ?? startTarget(target, context));
  let stdout = '';
  let stderr = '';
  for (const program of programs) {
    writeFileSync(join(dir, 'program.mjs'), transformSync(adapt(program), { loader: 'ts', format: 'esm', target: 'node26' }).code);
    const output = await runFile('program.mjs', dir);
    stdout += output.stdout;
    stderr += output.stderr;
  }

  const complaints = stderr.split('\n').filter((line) => line !== '' && !line.startsWith('(Use `node --trace-warnings'));
  expect(complaints, stderr).toEqual(warns.map((code) => expect.stringContaining(`[${code}]`)));
  for (const part of prints ?? []) expect(stdout).toMatch(part);
  const code = programs.join('\n');
  if (comments === 'are the whole output') expect(stdout.trim().split('\n')).toEqual(commentsOf(code));
  if (comments === undefined && prints === undefined) expectPromises(stdout, code);
}

async function startTarget(target: TestTarget, { onTestFinished }: TestContext): Promise<(program: string) => string> {
  const server = await target.start();
  onTestFinished(() => server[Symbol.asyncDispose]());
  return (program) => program.replaceAll(printedAddress, server.address);
}

/** Creates a folder inside the repository, so that Node finds the packages from there. */
function scratchDir({ onTestFinished }: TestContext): string {
  mkdirSync('.cache', { recursive: true });
  const dir = mkdtempSync(resolve('.cache', 'page-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

/** @throws unless the program exits by itself, with code 0 */
function runFile(file: string, cwd: string): Promise<{ readonly stdout: string; readonly stderr: string }> {
  // Programs that shut down gracefully would answer SIGTERM with code 0.
  return promisify(execFile)(process.execPath, [file], { cwd, timeout: patienceMs, killSignal: 'SIGKILL' });
}

function expectPromises(stdout: string, code: string): void {
  for (const promise of promisesOf(code)) expect(stdout.split('\n')).toContainEqual(expect.stringMatching(promise));
}
