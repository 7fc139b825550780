/** Assigns each shell block of the guides and the reference to the test that runs it. */
import { basename } from 'node:path';
import { type CodeBlock, listFolder, readBlocks } from '@conclave/testkit';

/** Tests that run all blocks of a guide and of its reference page, and fail if they leave one out. */
export const ownTests: Readonly<Record<string, readonly string[]>> = {
  'test/product/cli/access.slow.test.ts': ['access'],
  'test/product/cli/cluster-guides.proof.ts': ['backups', 'upkeep'],
  'test/product/cli/from-git.slow.test.ts': ['from-git'],
  'test/product/cli/stages.slow.test.ts': ['trials'],
  'test/docs/tutorial.proof.ts': ['tutorial'],
  'test/product/frameworks/guides.proof.ts': ['frameworks'],
  'test/docs/production/manual-setup.proof.ts': ['manual-setup'],
  'test/docs/production/production.proof.ts': ['production', 'serve'],
  'test/release/deploy/deploy.proof.ts': ['kubernetes'],
};

/** Sections of the manual setup that need no systemd. cluster-guides.proof.ts runs each in the test of this name. */
export const sectionsWithoutSystemd: Readonly<Record<string, string>> = {
  'A cluster from flags': 'clusters',
  'Make certificates': 'tls',
  'Restore from a surviving member': 'backups',
  TLS: 'tls',
};

/** Section of the guide to access that cluster-guides.proof.ts runs. */
export const sectionOfUsers = 'Users and roles';

/** Sections of the guide to backups that production.proof.ts runs. */
export const sectionsOfRecovery: readonly string[] = ['Restore', 'Begin again'];

/** Sections of the guide to backups that test/release/deploy/bucket.proof.ts runs. */
export const sectionsWithBucket: readonly string[] = ['Encrypt them', 'Restore from the bucket'];

/** Single blocks by their beginning, with the test that runs them or the reason why none does. */
export const singleBlocks: readonly ({ readonly begins: string } & ({ readonly test: string } | { readonly reason: string }))[] = [
  { begins: 'export PATH="$PWD/node_modules/.bin', test: 'test/product/cli/guide-commands.proof.ts' },
  { begins: 'bun add', test: 'test/release/package/other-stacks.ts' },
  { begins: 'deno run', test: 'test/release/package/other-stacks.ts' },
  { begins: 'esbuild service.js --bundle', test: 'test/release/package/other-stacks.ts' },
  { begins: 'esbuild service.js --external', test: 'test/product/cli/guide-commands.proof.ts' },
  { begins: 'curl localhost:2379/v3/kv/put', test: 'test/product/cli/guide-commands.proof.ts' },
  { begins: 'npm run release -- --out', test: 'test/release/package/releases.ts' },
  { begins: 'url=$(conclave access add dashboard', test: 'test/release/guest/units.ts' },
  { begins: 'yarn add ./vendor', test: 'test/release/package/releases.ts' },
];

export interface ShellBlock extends CodeBlock {
  readonly page: string;
  /** Name that a guide and its reference page share. */
  readonly topic: string;
}

export const shellBlocks: readonly ShellBlock[] = ['docs/guides', 'docs/reference']
  .flatMap((folder) => listFolder(folder).map((name) => `${folder}/${name}`))
  .flatMap((page) => readBlocks(page, ['sh']).map((block) => ({ ...block, page, topic: basename(page, '.md') })));

/** Blocks that neither list names. */
export const remainingBlocks: readonly ShellBlock[] = shellBlocks.filter(
  ({ topic, code }) => !Object.values(ownTests).flat().includes(topic) && !singleBlocks.some(({ begins }) => code.startsWith(begins)),
);

/** Returns true if a block has only calls of `conclave` that end by themselves. test/product/cli/guide-commands.proof.ts runs those that remain. */
export function hasOnlyCommands({ code }: ShellBlock): boolean {
  const lines = code.replaceAll('\\\n', ' ').trim().split('\n');
  return lines.every((line) => /^ *(source <\()?conclave (?!dev\b|ui\b|.*--watch)/.test(line));
}
