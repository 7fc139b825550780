// Follows the steps of a release in CONTRIBUTING.md, in a clone of the last commit and with a registry on loopback.
import { once } from 'node:events';
import { appendFileSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join, resolve } from 'node:path';
import { json } from 'node:stream/consumers';
import { freePort, launchServer, ScratchDir } from '@conclave/testkit';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { Program, run } from './program.ts';

const version = '99.0.0';
const tools = ['verdaccio@6.10.4', 'pnpm@12', 'bun@1.5.0'];
const steps = readFileSync('CONTRIBUTING.md', 'utf8');
const home = new ScratchDir('registry');
const clone = join(home.path, 'clone');
const installed = join(home.path, 'tools', 'node_modules');
let registry: Program | undefined;
let url: string;

const program = `import { lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';

const client = await connect(process.argv[2]);
await lock(client, 'cart/report', (held) => console.log('held', held.isHeld));
await client.close();
`;

/** Runs a command with caches that have no packages of an earlier run. */
function shell(command: string, cwd: string): Promise<string> {
  const caches = [`BUN_INSTALL_CACHE_DIR=${home.path}/cache/bun`, `XDG_CACHE_HOME=${home.path}/cache`];
  return run(
    'env',
    [`PATH=${installed}/.bin:${process.env['PATH']}`, 'DO_NOT_TRACK=1', 'npm_config_audit=false', ...caches, 'sh', '-ec', command],
    { cwd },
  );
}

function follow(step: string): Promise<string> {
  expect(steps).toContain(`\`${step}\``);
  return shell(step.replaceAll('VERSION', version).replace('REGISTRY', url), clone);
}

beforeAll(async () => {
  await run('npm', ['install', '--prefix', join(installed, '..'), '--no-audit', '--no-fund', ...tools]);
  const address = `127.0.0.1:${await freePort()}`;
  url = `http://${address}/`;
  // Without uplinks, the registry contacts no other.
  const packages = { '@conclave/*': { access: '$all', publish: '$all' } };
  const config = { storage: 'storage', listen: address, uplinks: {}, packages, web: { enable: false }, max_body_size: '50mb' };
  writeFileSync(join(home.path, 'config.yaml'), JSON.stringify(config));
  registry = new Program([process.execPath, join(installed, '.bin', 'verdaccio'), '--config', 'config.yaml'], home.path);
  await registry.says(/http address/);

  await run('git', ['clone', '--quiet', resolve('.'), clone]);
  await shell('git config user.name Maintainer; git config user.email maintainer@example.com', clone);
  // npm wants a token even if the registry does not.
  appendFileSync(join(clone, '.npmrc'), `\n//${address}/:_authToken=none\n`);
  if (!readFileSync(join(clone, 'CHANGELOG.md'), 'utf8').includes('## Unreleased'))
    appendFileSync(join(clone, 'CHANGELOG.md'), '\n## Unreleased\n');
}, 1_200_000);

afterAll(async () => {
  await registry?.end();
  home[Symbol.dispose]();
});

test('sets the version, and publishes only once that is committed and tagged', async () => {
  await follow('npm run set-version -- VERSION');
  const { acceptDependencies } = JSON.parse(await shell('cat package.json', clone));
  expect(new Set(Object.values(acceptDependencies))).toEqual(new Set([version, '*']));
  await expect(follow('npm run release -- --publish REGISTRY')).rejects.toThrow('uncommitted changes');
  await follow('git commit -am "Release VERSION"');
  await expect(follow('npm run release -- --publish REGISTRY')).rejects.toThrow('does not have the tag');
  await follow('git tag vVERSION');
  expect(await follow('npm run release -- --publish REGISTRY')).toContain(`Published @conclave/recipes@${version}`);
  expect(await shell('node packages/cli/bin/conclave.js --version', clone)).toContain(version);
});

test('skips the packages that an earlier attempt has published', async () => {
  const output = await follow('npm run release -- --publish REGISTRY');
  expect(output).toContain(`The registry already has @conclave/sdk@${version}`);
  expect(output).not.toContain('Published');
});

test.for(['https://user:secret@github.com/Example/conclave', 'git@github.com:Example/conclave.git'])(
  'a workflow publishes without a token, and names its repository %s',
  async (origin) => {
    const published = new Map<string, unknown>();
    // Stands in for GitHub, which issues the token of a job, and for the registry, which exchanges that for the token of a package.
    await using mock = createServer(async (request, response) => {
      const path = decodeURIComponent(request.url ?? '').slice(1);
      const token = request.headers.authorization?.replace('Bearer ', '');
      const name = /^-\/npm\/v1\/oidc\/token\/exchange\/package\/(.+)/.exec(path)?.[1];
      if (path.startsWith('job') && token === 'of-runner') response.end(JSON.stringify({ value: 'of-job' }));
      else if (name !== undefined && token === 'of-job') response.end(JSON.stringify({ token: `of-${name}` }));
      else if (request.method === 'PUT' && token === `of-${path}`) {
        const { versions } = (await json(request)) as { versions: Record<string, { repository: unknown }> };
        published.set(path, versions[version]?.repository);
        response.end('{}');
      } else response.writeHead(404).end('{}');
    });
    const port = await freePort();
    await once(mock.listen(port, '127.0.0.1'), 'listening');
    const base = `http://127.0.0.1:${port}/`;
    const job = `GITHUB_ACTIONS=true ACTIONS_ID_TOKEN_REQUEST_URL=${base}job ACTIONS_ID_TOKEN_REQUEST_TOKEN=of-runner`;
    await shell(`git remote set-url origin ${origin}; ${job} npm run release -- --publish ${base}`, clone);
    expect(published.size).toBe(10);
    expect(published.get('@conclave/sdk')).toEqual({
      type: 'git',
      url: 'git+https://github.com/Example/conclave.git',
      directory: 'packages/sdk',
    });
  },
);

test('packs the changelog', async () => {
  await follow('npm pack');
  expect(await shell(`tar xzOf conclave-${version}.tgz package/CHANGELOG.md`, clone)).toContain(`## ${version}`);
});

test.for(['npm', 'pnpm', 'bun'])('%s installs SDK and recipes by name, without a native add-on, and they take a lock', async (manager) => {
  const dir = join(home.path, manager);
  mkdirSync(dir);
  writeFileSync(join(dir, 'package.json'), JSON.stringify({ name: 'cart', version: '1.0.0' }));
  writeFileSync(join(dir, '.npmrc'), `registry=${(await run('npm', ['config', 'get', 'registry'])).trim()}\n@conclave:registry=${url}\n`);
  writeFileSync(join(dir, 'cart.mjs'), program);
  await shell(`${manager} add @conclave/recipes @conclave/sdk ${manager === 'pnpm' ? "--allow-build='!protobufjs'" : ''}`, dir);

  const files = readdirSync(join(dir, 'node_modules'), { recursive: true, encoding: 'utf8' });
  expect(files.filter((file) => /\.node$|binding\.gyp$/.test(file))).toEqual([]);
  expect(readFileSync(join(dir, 'node_modules/@conclave/sdk/CHANGELOG.md'), 'utf8')).toContain(`## ${version}`);
  await using server = await launchServer();
  expect(await shell(`${manager === 'bun' ? 'bun' : process.execPath} cart.mjs ${server.address}`, dir)).toBe('held true\n');
});
