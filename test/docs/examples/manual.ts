// Finds the pages of a manual that have examples, and the ways to compile and run each.
import { posix } from 'node:path';
import { blocksOf, sectionsOf, testTargets } from '@conclave/testkit';
import type { TestContext } from 'vitest';
import { pagesIn } from '../markdown.ts';
import { compilerErrors, writeProject } from './example-project.ts';
import { programsOf } from './programs.ts';
import { checkFirstExample, checkPrograms, type Expectation } from './runner.ts';

/** Expectations by page. A page with programs in several languages has one for each language. */
export type Expectations = Readonly<Record<string, Expectation | readonly Expectation[]>>;

/** A file with examples, or a section that is tested like one. */
export interface Page {
  /** Path within its manual, with the anchor of a section. */
  readonly name: string;
  /** The same from the root of the repository. */
  readonly path: string;
  readonly expectations: readonly Expectation[];
}

/** One way to run examples of a page. */
export interface Run {
  readonly title: string;
  readonly programs: readonly string[];
  check(context: TestContext): Promise<void>;
}

/** Returns the files with examples of the manual in a folder, as paths within it. */
export function filesOf(root: string): readonly string[] {
  const within = (folder: string): string[] => pagesIn(posix.join(root, folder)).map((file) => posix.relative(root, file));
  const readmes = within('packages').filter((file) => /^packages\/[^/]+\/README\.md$/.test(file));
  return ['README.md', ...readmes, ...within('docs')].filter((file) => blocksOf(posix.join(root, file)).length > 0);
}

/** Returns the pages of the manual in a folder. A file with an expectation for a section has independent sections, each a page. */
export function pagesOf(root: string, expectations: Expectations): readonly Page[] {
  const namesIn = (file: string): string[] =>
    Object.keys(expectations).some((name) => name.startsWith(`${file}#`))
      ? [...sectionsOf(posix.join(root, file)).keys()].map((anchor) => `${file}#${anchor}`)
      : [file];
  return filesOf(root)
    .flatMap(namesIn)
    .map((name) => ({ name, path: posix.join(root, name), expectations: [expectations[name] ?? {}].flat() }))
    .filter(({ path }) => blocksOf(path).length > 0);
}

/** Returns the runs of a page, without those that an expectation leaves to another test. */
export function runsOf({ path, expectations }: Page): readonly Run[] {
  const first: Run = {
    title: 'runs its first example as printed',
    programs: blocksOf(path).slice(0, 1),
    check: (context) => checkFirstExample(path, expectations[0] ?? {}, context),
  };
  const later = expectations.flatMap((expectation) => {
    const { testedBy, servers = ['conclave-server'], languages } = expectation;
    const programs = programsOf(path, expectation);
    if (testedBy !== undefined || programs.length === 0) return [];
    const targets = testTargets().filter(({ name }) => servers.includes(name));
    return targets.map(
      (target): Run => ({
        title: `runs ${languages?.join() ?? 'its later examples'} on ${target.title}`,
        programs,
        async check(context) {
          if (target.skip !== undefined) context.skip(target.skip);
          await checkPrograms(path, { ...expectation, target }, context);
        },
      }),
    );
  });
  return expectations.some(({ skips }) => skips?.includes('first example')) ? later : [first, ...later];
}

export function programsToCompile({ path, expectations }: Page): readonly string[] {
  const compiled = expectations.filter(({ skips }) => skips?.includes('compiler') !== true);
  const programs = compiled.flatMap((expectation) => programsOf(path, expectation));
  if (compiled.length === expectations.length) programs.unshift(...blocksOf(path).slice(0, 1));
  // An example in JavaScript cannot tell the compiler that its server listens on a port.
  return programs.map((program) => program.replaceAll('server.address().port', '(server.address() as { port: number }).port'));
}

/**
 * Returns a function that gives the compiler's errors for a page, and those that belong to no page. Its first call compiles all pages,
 * because the compiler takes long to start.
 */
export function compilerOf(pages: readonly Page[], dir: string): (page: Page) => string {
  const compile = (): string[] => {
    const sources = pages.map((page) => ({ name: page.name.replace('#', '-'), place: page.path, examples: programsToCompile(page) }));
    const programs = writeProject(sources, { dir, givenNames: new Set(), address: '127.0.0.1:2379' });
    return compilerErrors(dir, programs).split(/\n(?! )/);
  };
  let errors: string[] | undefined;
  return (page) => {
    errors ??= compile();
    const others = pages.filter((other) => other !== page);
    return errors.filter((error) => !others.some(({ path }) => error.startsWith(`${path} `))).join('\n');
  };
}
