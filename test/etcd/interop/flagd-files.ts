// Imports each file of flagd in a folder, such as `config/samples` of flagd's repository, and exports it again. The imported
// flags, and flagd's evaluator with the export, must give the answers of flagd's evaluator with the original.
//
//   node --conditions=@conclave/source test/etcd/interop/flagd-files.ts FOLDER
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { flags } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { launchServer, listFolder } from '@conclave/testkit';
import { FlagdCore } from '@openfeature/flagd-core';
import { parse } from 'yaml';

const [folder] = process.argv.slice(2);
assert(folder !== undefined, 'name a folder with files of flagd');
const contexts = Array.from({ length: 200 }, (_, at) => ({
  targetingKey: `user ${at}`,
  email: `user${at}@${['faas.com', 'example.com'][at % 2]}`,
  color: ['yellow', 'red', 'blue'][at % 3] as string,
}));

function answersOf(file: unknown): unknown[] {
  const core = new FlagdCore();
  core.setConfigurations(JSON.stringify(file));
  const enabled = [...core.getFlags()].filter(([, { state }]) => state === 'ENABLED').sort(([one], [other]) => (one < other ? -1 : 1));
  return contexts.map((context) => enabled.map(([name, flag]) => [name, flag.evaluate(context).value ?? null]));
}

await using server = await launchServer();
await using client = await connect(server.address);
for (const name of listFolder(folder).filter((one) => /\.(json|ya?ml)$/.test(one))) {
  const bytes = readFileSync(join(folder, name));
  await using project = await flags(client, name);
  try {
    const { differences } = await project.import(bytes);
    const expected = answersOf(parse(bytes.toString()));
    const ours = contexts.map((context) =>
      project
        .list(context)
        .filter(({ state }) => state === 'enabled')
        .map((flag) => [flag.name, flag.evaluation?.value]),
    );
    assert.deepEqual(ours, expected);
    const { file } = project.export();
    assert.deepEqual(answersOf(file), expected);
    assert.deepEqual((await project.import(file, { prune: true })).differences, []);
    process.stdout.write(`${name}: ${differences.length} flags and evaluators agree\n`);
  } catch (error) {
    process.stdout.write(`${name}: FAILED: ${(error as Error).message}\n`);
    process.exitCode = 1;
  }
}
