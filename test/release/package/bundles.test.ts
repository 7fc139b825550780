import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';

const dist = join('packages', 'recipes', 'dist');

/** Returns the source files in an entry of the built recipes, and in all that it imports. */
function sourcesOf(entry: string): string[] {
  const files = new Set([entry]);
  for (const file of files)
    for (const [, imported = ''] of readFileSync(join(dist, file), 'utf8').matchAll(/^(?:import|export) .*"\.\/(.+)";$/gm))
      files.add(imported);
  const maps = listFolder(dist).filter((file) => file.endsWith('.js.map') && files.has(file.slice(0, -'.map'.length)));
  return maps.flatMap((file) => JSON.parse(readFileSync(join(dist, file), 'utf8')).sources as string[]);
}

test('the main entry of the recipes loads nothing of the kit', () => {
  const main = sourcesOf('index.js');
  const kit = sourcesOf('kit.js');
  expect(main).toContain('../src/lock/lock.ts');
  for (const part of ['semaphore/', 'lock/read-write', 'shards/', 'barrier/', 'counter/', 'rate-limit/', 'queue/']) {
    const isInPart = (source: string): boolean => source.startsWith(`../src/${part}`);
    expect([main.some(isInPart), kit.some(isInPart)], part).toEqual([false, true]);
  }
});
