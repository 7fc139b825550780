// Lists the pages whose examples need more than the default: they compile, run on our server, and print what their comments say.

import { blocksOf } from '@conclave/testkit';
import { expect } from 'vitest';
import { checkFirstProgram, firstProgram } from '../../release/package/first-program.ts';
import type { Expectation } from './runner.ts';
import { startSecuredEtcd } from './secured-etcd.ts';

const both = ['conclave-server', 'etcd 3.5'];
const besideEtcd3: Expectation = { servers: ['etcd 3.5'], areIndependent: true, comments: 'are the whole output' };
/** Code that declares `untilPrinted(line)`, which waits until an example has logged that line. */
const printedLines = `const printed = new Set<string>();
  const { log } = console;
  console.log = (...words: unknown[]) => {
    log(...words);
    printed.add(words.map(String).join(' '));
  };
  async function untilPrinted(line: string) {
    while (!printed.has(line)) await new Promise((resolve) => setTimeout(resolve, 20));
  }`;

/** Expectations by page, in alphabetical order. A page with programs in several languages has one for each language. */
export const expectations: Readonly<Record<string, Expectation | readonly Expectation[]>> = {
  'README.md': [{}, { languages: ['ts worker'], testedBy: 'test/docs/examples/readme.test.ts' }],

  'docs/guides/command.md': {
    servers: both,
    prints: ['cart/accounts/42 cart\nkilled by ada\nada kill shop new-checkout payments fail\n', 'enabled\n', 'cart stops its work\n'],
  },

  'docs/guides/configuration.md': {
    after: 'await sleep(10); poller.unsubscribe();',
    servers: both,
    prints: [
      '1000\nservice ada\n',
      'nothing was written: http.timeoutMs (conclave/config/1/service/prod/cart/http.timeoutMs): Too big',
      'timeout 500\n',
      'polling\n',
      'in tests 50\nin tests 60\n',
    ],
  },

  'docs/guides/connections.md': {
    servers: ['etcd 3.5'],
    setUp: startSecuredEtcd,
    prints: [/^ready $/m, /^hello$/m, /^visits 1$/m, /^identified hello$/m, /^reaches the store true$/m],
  },

  'docs/guides/dashboard.md': { testedBy: 'test/product/dashboard/mounting.test.ts' },

  'docs/guides/installing.md': {
    async run(text, dir) {
      // `npm run package` tries the same program.
      expect(blocksOf('docs/guides/installing.md')).toEqual([expect.stringContaining("endpoints: 'memory'"), firstProgram]);
      await checkFirstProgram({ dir, node: [process.execPath], text });
    },
  },

  'docs/guides/elections.md': {
    before: printedLines,
    after: `while (!(await client.get('cart/exported'))) await sleep(50);
      await untilPrinted('leading');
      await untilPrinted('undefined'); // the first value of the observer
      process.kill(process.pid, 'SIGTERM');`,
    prints: ['leading\n', 'nobody\n'],
  },

  'docs/guides/flags.md': {
    after: 'await shop.close(); web.close(); server.forceShutdown();',
    servers: both,
    prints: [
      'for eve true\nfor others false\n',
      'in the request true\nin the next one DISABLED\ncheckout true\n',
      'page size 20\n',
      'max items 30\n',
      'preview joe@shop.example on off\n',
      'back to 10\n',
      'color #c00\n',
      'by OpenFeature true\n',
      /^serves flags on port \d+$/m,
      'in tests 20 true\n',
    ],
  },

  'docs/guides/frameworks.md#express-hono-and-nodehttp': {
    servers: both,
    prints: ['up\ncloses the database\nclosed\n'],
  },

  'docs/guides/frameworks.md#fastify': { testedBy: 'test/product/frameworks/guides.proof.ts', skips: ['compiler'] },

  'docs/guides/frameworks.md#nestjs': { testedBy: 'test/product/frameworks/guides.proof.ts', skips: ['first example', 'compiler'] },

  'docs/guides/jobs.md': {
    after: "await sleep(2_500); process.kill(process.pid, 'SIGTERM');",
    servers: both,
    prints: ['adds a column, with the token', 'true\n', 'report for 20', /^0$/m, '7n\n'],
  },

  // This entry makes each section a page of its own.
  'docs/guides/kit.md#semaphores': {},

  'docs/guides/locks.md': [
    {
      areIndependent: true,
      before: `const storageServer = (await import('node:http')).createServer((_, response) => response.setHeader('connection', 'close').end());
        await new Promise((listening) => storageServer.unref().listen(0, '127.0.0.1', () => listening(undefined)));
        const storage = 'http://127.0.0.1:' + Object(storageServer.address()).port;`,
    },
    { languages: ['js postgres'], testedBy: 'test/product/frameworks/fencing.proof.ts' },
  ],

  'docs/guides/migrating.md#from-etcd3': [
    // npm etcd3 sometimes keeps the process alive with the timer of a revoked lease. Conclave must not need exit().
    { ...besideEtcd3, languages: ['js'], after: 'client.close(); process.exit();', skips: ['compiler'] },
    { ...besideEtcd3, languages: ['ts'], after: 'await client.close();' },
    { ...besideEtcd3, languages: ['ts bridge'], after: 'await client.close(); process.exit();', skips: ['compiler'] },
  ],

  'docs/guides/other-stacks.md': { testedBy: 'test/release/package/other-stacks.ts', skips: ['first example', 'compiler'] },

  'docs/guides/production.md': { testedBy: 'test/docs/production/production.proof.ts', skips: ['first example'] },

  'docs/guides/observability.md': {
    servers: both,
    prints: [
      'refused: this service only reads',
      "name: 'checkout'",
      "name: 'etcdserverpb.KV/Txn'",
      'method="Put",code="ok"} 1',
      '"msg":"an endpoint is ready"',
    ],
  },

  'docs/guides/expiring-keys.md': [
    // Two patterns are JavaScript without types, which a strict compiler refuses. The blocks in TypeScript are compiled without them.
    { servers: both, skips: ['compiler'] },
    {
      languages: ['ts'],
      before: "import { connect } from '@conclave/sdk';\nconst client = await connect('127.0.0.1:2379');",
      after: 'await client.close();',
    },
  ],

  'docs/guides/reads-and-transactions.md': { comments: 'are the whole output' },

  'docs/guides/services.md': {
    after: "process.kill(process.pid, 'SIGTERM');",
    servers: both,
  },

  'docs/guides/sessions.md': {
    servers: both,
    before: printedLines,
    // The page does not await its campaign, which must have won before the session is handed over.
    afterStatement: { 'await candidacy.placed();': "await untilPrinted('elected with the token true');" },
    after: 'await successor.close();',
    prints: ['back: busy\n', 'written true\n', 'elected with the token true', '1 2n\ndropped 1\n'],
  },

  'docs/guides/testing.md': {
    prints: [' fail 0', ' pass 3'],
  },

  'docs/guides/tutorial.md': { testedBy: 'test/docs/tutorial.slow.test.ts', skips: ['first example', 'compiler'] },

  'docs/guides/watches.md': {
    after: 'await client.close();',
    servers: both,
    prints: [
      'put cart/config/color green',
      'delete cart/config/color',
      '\n10.0.0.7\n',
      '10.0.0.8:8080@eu-2 1 2',
      'already there cart/servers/1',
      'started 1',
      'cart/bills/1 two apples',
    ],
  },
};
