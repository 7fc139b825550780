#!/usr/bin/env node
// Committed, and not built: npm links the command when it installs, which in a checkout is before there is a dist.
import { existsSync } from 'node:fs';

if (!existsSync(new URL('../dist/cli/main.js', import.meta.url))) await import('../../../scripts/first-run.mjs');
await import('../dist/cli/main.js');
