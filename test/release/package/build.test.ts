// Tests of the built packages, which applications load.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { startServer } from '@conclave/server';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { run, withModuleHook } from './program.ts';

/** Module hook that prints the URL of every module that Node loads. */
const hook = `import { writeSync } from 'node:fs';
export function load(url, context, next) {
  writeSync(1, 'loaded ' + url + '\\n');
  return next(url, context);
}`;

test('a service that reads its settings at startup loads fewer than 30 files of the packages', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const service = `
    import { config } from '@conclave/recipes';
    import { connect } from '@conclave/sdk';
    const client = await connect('${server.endpoints[0]}');
    const schema = { '~standard': { version: 1, vendor: 'none', validate: (value) => ({ value }) } };
    const settings = await config(client, 'cart', { schema, defaults: { limit: 10 } });
    console.log(settings.value.limit);
    await client.close();`;
  const output = await run(process.execPath, [...withModuleHook(hook), '--input-type=module', '--eval', service]);
  expect(output).toMatch(/^10$/m);
  const loaded = output.match(/^loaded file:.*\/packages\/\w+\/dist\/.*$/gm) ?? [];
  expect(loaded).toContainEqual(expect.stringMatching(/\/recipes\/dist\/index\.js$/));
  expect(loaded.length, loaded.join('\n')).toBeLessThan(30);
});

/** Returns the names of the classes in a folder, as `console.log` and stacks show them. */
function classesIn(dir: string, files: RegExp): readonly string[] {
  const declared = /^\s*(?:export )?(?:abstract )?(?:(?:var|const) ([\w$]+) = )?class\b(?: (?!extends\b)([\w$]+))?/gm;
  return listFolder(dir, { recursive: true })
    .filter((file) => files.test(file))
    .flatMap((file) => [...readFileSync(join(dir, file), 'utf8').matchAll(declared)])
    .map(([, variable, own]) => own ?? variable ?? '')
    .sort();
}

test.each(['protocol', 'wire', 'sdk', 'recipes', 'server'])('the build of %s keeps the names of all classes', (name) => {
  const classes = classesIn(join('packages', name, 'src'), /(?<!\.test|\.test-d|\.proof)\.ts$/);
  expect(classes).not.toHaveLength(0);
  expect(classesIn(join('packages', name, 'dist'), /^(?!libraries).*\.js$/)).toEqual(classes);
});

test('import and require get one copy of a package', async () => {
  const program = "import('@conclave/sdk').then(({ connect }) => console.log(connect === require('@conclave/sdk').connect))";
  expect(await run(process.execPath, ['--input-type=commonjs', '--eval', program])).toMatch(/^true$/m);
});

test('the packages work where require cannot load ES modules, as in Jest', async () => {
  const program = `(async () => {
    require('@conclave/frameworks');
    const c = await require('@conclave/testing').cluster();
    const ticked = require('rxjs').firstValueFrom(require('rxjs').interval(60_000, c.scheduler));
    await c.run(ticked);
    await c.close();
    const server = await require('@conclave/server').startServer({ listen: '127.0.0.1:0' });
    const client = await require('@conclave/sdk').connect(server.endpoints[0]);
    const { flags, rollout } = require('@conclave/recipes');
    const shop = await flags(client, 'shop');
    await shop.set('new', rollout({ percent: 100 }));
    console.log(shop.boolean('new', false, { targetingKey: 'ada' }));
    await client.close();
    await server.close();
    await (await require('@conclave/server').startServer({ listen: 'https://127.0.0.1:0', autoTls: true })).close();
  })()`;
  expect(await run(process.execPath, ['--no-experimental-require-module', '--input-type=commonjs', '--eval', program])).toBe('true\n');
});
