// Runs the cells that main.ts sends, on the bundle of a release that the argument names.
import { pathToFileURL } from 'node:url';
import { Application } from './application.ts';
import { type Cell, cells } from './cells.ts';
import type { Product } from './deployment.ts';
import type { Figures } from './figures.ts';

const product: Promise<Product> = import(pathToFileURL(process.argv[2] as string).href);
// Failing calls create many errors, and their stacks are expensive.
Error.stackTraceLimit = 0;

async function run({ name, seeds }: { readonly name: string; readonly seeds: number }): Promise<void> {
  const cell = cells.find((one) => one.name === name) as Cell;
  const runs: Figures[] = [];
  for (let seed = 1; seed <= seeds; seed++) runs.push(await new Application(await product, cell, seed).run());
  process.send?.(runs);
}

process.on('message', (order: Parameters<typeof run>[0]) => void run(order));
