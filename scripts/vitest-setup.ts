// Seeds the property tests, so that a commit passes or fails them every time. `SEED=7 npm test` tries other inputs.
import { configureGlobal } from 'fast-check';

configureGlobal({ seed: Number(process.env['SEED'] ?? 1) });
