import { run } from './run.ts';

const code = await run(process.argv.slice(2), process);
// Waits until pipes have taken the output, because `exit` drops the rest.
await Promise.all([process.stdout, process.stderr].map((stream) => new Promise((resolve) => stream.write('', resolve))));
process.exit(code);
