// Preloaded into scripts that run the sources, and halves their start. `NODE_COMPILE_CACHE` would also reach the programs under test.
import { enableCompileCache } from 'node:module';
import { join } from 'node:path';

enableCompileCache(join(import.meta.dirname, '../.cache/compiled'));
