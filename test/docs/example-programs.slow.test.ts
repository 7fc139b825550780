// Runs the programs in examples/ as `npm run example` does: on the built packages.
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import { allKeys } from '@conclave/sdk';
import { listFolder } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { linksOf } from './markdown.ts';

/** Lines that each example prints. */
const outputs: Readonly<Record<string, readonly string[]>> = {
  campaign: [
    'ada is elected',
    'the observer sees ada',
    'the observer sees ada at 10.0.0.7',
    'ada resigns',
    'bob is elected, and his fencing token is higher: true',
    'the observer sees bob',
    'bob is deposed, and his signal aborts with leadership-lost',
    'the observer sees nobody',
  ],
  discovery: [
    'old-1 answers',
    'old-2 answers',
    'old-1 has left',
    'new-1 answers',
    'old-2 has left',
    'new-2 answers',
    'instances: new-1, new-2',
    'failed calls: 0',
  ],
  flags: [
    'by default: on for nobody',
    'for testers: on for ada',
    'also in Germany: on for ada, bob',
    'killed: on for nobody',
    'a request that began before still sees true',
    'revived: on for ada, bob',
  ],
  jobs: [
    'ada creates the books',
    'bob finds them created',
    'eve finds them created',
    'the instance that ran the job has stopped',
    'another one has taken over: true',
    'the job ran once for every second: true',
  ],
  lease: [
    'a lease without keepalives ends with lease-lost',
    'a keepalive has made the other lease safe for over 5 s: true',
    'its key is alive',
    'an operator revokes the lease',
    'its key is gone',
    "the worker's signal aborts with lease-lost",
    'a write with the lease fails with lease-lost',
  ],
  lock: [
    'ada holds the lock, and writes 100: accepted',
    'bob finds the lock taken',
    'bob holds the lock, and writes 150: accepted',
    'his fencing token is higher: true',
    'ada wakes up, and writes 101: refused',
    'her call rejects with lock-lost',
    'the balance is 150',
  ],
  retries: [
    'a short outage',
    '  attempt 1 has failed',
    '  attempt 2 has failed',
    '  written',
    'a mistake of the caller',
    '  lease-not-found, not-applied',
    'a long outage, which opens the circuit',
    '  attempt 1 has failed',
    '  attempt 2 has failed',
    '  attempt 3 has failed',
    '  unavailable, not-applied',
    'writes that were applied: 1',
  ],
  settings: [
    'shelf: tea, cups',
    'shelf: tea, cups, honey',
    'greeting: Welcome by ada',
    'writing -1 fails with invalid-value',
    'the service reports invalid-value for itemsMax',
    'it keeps the last valid value: 3',
  ],
  watch: [
    'tea goes from 300 to 330',
    'milk goes from 120 to 99',
    'tea goes from 330 to 310',
    'the events were: put put put put put put delete',
  ],
};

/** Runs the example `fencing`, which needs PostgreSQL. */
const fencingProof = 'test/product/frameworks/fencing.proof.ts';
const runnable = Object.keys(outputs);
const names = [...runnable, 'fencing'].sort();
const entries = listFolder('examples').filter((entry) => !['README.md', 'tsconfig.json'].includes(entry));

/** @throws unless the program exits by itself, with code 0 */
function node(...args: string[]): Promise<{ readonly stdout: string; readonly stderr: string }> {
  // FORCE_COLOR would colour the numbers and booleans of `console.log`.
  const env = { ...process.env, FORCE_COLOR: undefined };
  return promisify(execFile)(process.execPath, args, { env, timeout: 150_000, killSignal: 'SIGKILL' });
}

async function expectOutput(name: string, ...url: string[]): Promise<void> {
  const { stdout, stderr } = await node(`examples/${name}.ts`, ...url);
  expect(stderr).toBe('');
  expect(stdout.trimEnd().split('\n')).toEqual(outputs[name]);
}

test.for(runnable)('the example %s prints its lines on the embedded server', (name) => expectOutput(name));

onEveryTarget('the examples', (target) => {
  const storedKeys = async (): Promise<readonly string[]> => (await target.client.list(allKeys())).kvs.map(({ key }) => key);

  test.for(runnable)('%s runs on a given store, and leaves its keys as they were', async (name) => {
    await target.client.put('examples/not-ours', 'stays');
    const before = await storedKeys();
    // The long deadline allows for a busy machine.
    const url = `etcd://${target.server.address}?deadlineMs=60000`;
    await expectOutput(name, url);
    expect(await storedKeys()).toEqual(before);
  });

  test('an example takes a plain address, and a URL with a namespace', { timeout: 360_000 }, async () => {
    const before = await storedKeys();
    await expectOutput('watch', target.server.address);
    await expectOutput('watch', `etcd://${target.server.address}/team?deadlineMs=60000`);
    expect(await storedKeys()).toEqual(before);
  });
});

test('every program in examples/ has an expected output', () => {
  const programs = entries.filter((entry) => /\.[cm]?[jt]s$/.test(entry) && entry !== 'store.ts');
  expect(programs.sort()).toEqual(names.map((name) => `${name}.ts`).sort());
  expect(readFileSync(fencingProof, 'utf8')).toContain('examples/fencing.ts');
});

test('examples/README.md links to every file and folder of examples/', () => {
  const linked = linksOf('examples/README.md').flatMap(({ file }) => /^examples\/([^/]+)/.exec(file)?.[1] ?? []);
  expect(entries.filter((entry) => !linked.includes(entry))).toEqual([]);
});

test('npm run example lists the examples if it gets no name', async () => {
  expect((await node('scripts/run.mjs', 'example')).stdout).toContain(`Examples: ${names.join(', ')}.`);
});

test.for(['lokc', 'store', '../scripts/check'])('npm run example refuses the name %s, and lists the examples', async (name) => {
  await expect(node('scripts/run.mjs', 'example', name)).rejects.toMatchObject({
    code: 2,
    stderr: expect.stringContaining(`Examples: ${names.join(', ')}.`),
  });
});
