#!/usr/bin/env node
// Committed, and not built: npm links the command when it installs, which in a checkout is before there is a dist.
import { existsSync } from 'node:fs';

if (Number.parseInt(process.versions.node, 10) < 26) {
  process.stderr.write(`Conclave needs Node 26 or newer, but this is Node ${process.versions.node}.\n`);
  process.exit(1);
}
if (!existsSync(new URL('../dist/main.js', import.meta.url))) await import('../../../scripts/first-run.mjs');
await import('../dist/main.js');
