import { ProcessHost } from './process-host.ts';

const host = new ProcessHost();
// Loaded after the host, because on Node 26 importing node:util opens Node's own stream for stderr.
const { run } = await import('./run.ts');
const code = await run(process.argv.slice(2), host);
// Waits until pipes have taken the output, because `exit` drops the rest.
await Promise.all([host.stdout, host.stderr].map((stream) => new Promise((resolve) => stream.write('', resolve))));
host.exit(code);
