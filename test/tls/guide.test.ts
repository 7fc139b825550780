// Runs the commands of docs/guides/tls.md.
import { execFile, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import { etcdBinary, freePort, launch, ScratchDir, serverScript, untilAnnounced } from '@conclave/testkit';
import { expect, test } from 'vitest';

const etcdctl = etcdBinary('3.5', 'etcdctl');
const isThere = etcdctl !== undefined && spawnSync('sh', ['-c', 'command -v openssl && command -v curl']).status === 0;

test.skipIf(!isThere)(
  `the commands of the TLS guide work with etcdctl 3.5${isThere ? '' : ' (skipped: it, openssl or curl is missing)'}`,
  async () => {
    using dir = new ScratchDir('tls-guide');
    const [port, peerPort] = [await freePort(), await freePort()];
    const guide = readFileSync('docs/guides/tls.md', 'utf8')
      .replaceAll('10.0.0.1', '127.0.0.1')
      .replaceAll(/:(2379|2380)\b/g, (found) => `:${found === ':2379' ? port : peerPort}`)
      .replace(/^conclave-server /m, `exec '${process.execPath}' '${serverScript()}' `)
      .replace(/^etcdctl /m, `'${etcdctl}' `);
    const [issue = '', start = '', use = ''] = [...guide.matchAll(/^```sh\n(.*?)^```$/gms)].map((match) => `cd '${dir.path}'\n${match[1]}`);
    const run = (script: string) =>
      promisify(execFile)('sh', ['-ec', script], {
        env: { PATH: process.env['PATH'], ETCDCTL_DIAL_TIMEOUT: '60s', ETCDCTL_COMMAND_TIMEOUT: '60s' },
      });
    await run(issue);
    await using server = await launch({
      name: 'guide',
      version: '',
      choosePort: async () => port,
      command: () => ['sh', '-ec', start],
      ready: untilAnnounced,
    });
    expect((await run(use)).stdout).toBe('OK\n{"health":"true","reason":""}');
    expect(server.output).not.toMatch(/ignoring|have no TLS/);
  },
);
