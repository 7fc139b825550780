// Installs and builds a fresh clone. The commands import this if they are not built, as when `npx conclave dev` is the first step.
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';

// The output goes to stderr, because stdout belongs to the command.
const { status } = spawnSync(process.execPath, [join(import.meta.dirname, 'run.mjs'), 'build'], { stdio: ['ignore', 2, 2] });
if (status !== 0) process.exit(status ?? 1);
