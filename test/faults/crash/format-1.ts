import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { bundle, unpack } from '../../release/upgrade/release.ts';
import { versions } from '../../release/versions.ts';

let building: Promise<string> | undefined;

async function build(proof: string): Promise<string> {
  const dir = unpack(versions['0.8.0'], proof);
  if (dir === undefined) throw new Error('the checkout lacks 0.8.0: run git fetch --unshallow');
  const outfile = join(dir, 'conclave-server.mjs');
  await bundle({ entryPoints: [join(dir, 'tree/packages/server/src/cli/main.ts')], outfile });
  return outfile;
}

/**
 * Lets 0.8.0 return the data of a stopped single server to format 1, so that its next start begins a conversion.
 *
 * @param proof - names the folder of the build, because proofs run at the same time
 */
export async function returnToFormat1(dataDir: string, proof: string): Promise<void> {
  building ??= build(proof);
  await promisify(execFile)(process.execPath, [await building, 'downgrade', dataDir]);
}
