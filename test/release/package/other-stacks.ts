// Runs the files and commands of the guide to other stacks against `conclave serve`.
import { deepEqual, doesNotMatch, equal } from 'node:assert/strict';
import { cpSync, mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { blocksOf, eventually, freePort, ServeCluster, type ServeMachine } from '@conclave/testkit';
import { Program, run } from './program.ts';

const guide = 'docs/guides/other-stacks.md';
const tools = ['bun@1.5.0', 'deno@2.9.6', 'esbuild@0.28.2', 'next@16.5.3', 'react@19.3.1', 'react-dom@19.3.1', 'vite@8.4.6'];
const zod = 'zod@4.6.7';
const noReports = ['DO_NOT_TRACK=1', 'DENO_NO_UPDATE_CHECK=1', 'NEXT_TELEMETRY_DISABLED=1', 'NO_COLOR=1'];
const answer = { limit: 7, isNew: true };

/** Returns the blocks of the guide whose first line names this file. */
function fileOf(name: string): string {
  return blocksOf(guide)
    .filter((code) => code.startsWith(`// ${name}\n`))
    .join('\n');
}

function commandOf(begins: string): string {
  const found = blocksOf(guide, ['sh']).find((code) => code.startsWith(begins));
  if (found === undefined) throw new Error(`the guide has no command "${begins}"`);
  return found;
}

const files = {
  ...Object.fromEntries(
    ['conclave.js', 'app/cart/route.js', 'work.js', 'instrumentation.js', 'handler.js', 'warm-handler.js'].map((name) => [
      name,
      fileOf(name),
    ]),
  ),
  'package.json': JSON.stringify({ name: 'cart', version: '1.0.0', type: 'module' }),
  // `agentUpgrade` would look for security updates.
  'next.config.js': "export default { output: 'standalone', experimental: { agentUpgrade: false } };",
  // `next dev` asks the registry for its newest release, and has no switch for that.
  'no-updates.cjs': `const { fetch } = globalThis;
    globalThis.fetch = (url, init) => (String(url).endsWith('/dist-tags') ? Promise.reject(new Error('no updates')) : fetch(url, init));`,
  'service.js': `import { GET } from './app/cart/route.js';
    import { conclave } from './conclave.js';
    console.log(await (await GET()).text());
    await (await conclave()).client.close();`,
  'vite-server.js': `import { createServer } from 'node:http';
    import { createServer as createVite } from 'vite';
    const vite = await createVite({ server: { middlewareMode: true, ws: false } });
    createServer((request, response) => vite.ssrLoadModule('/work.js').then(() => response.end()))
      .listen(process.env.PORT, '127.0.0.1', () => console.log('Ready'));`,
  'platform.js': `import { handler } from './handler.js';
    import { handler as warm } from './warm-handler.js';
    console.log('before', (await warm()).isNew, (await handler()).isNew, 'in process', process.pid);
    process.kill(process.pid, 'SIGSTOP');
    console.log('after', (await warm()).isNew, (await handler()).isNew);
    process.exit();`,
};

/** Folder with the files of the guide, and the environment of its programs. */
class Project {
  readonly dir: string;
  readonly #variables: readonly string[];

  constructor(dir: string, variables: readonly string[]) {
    this.dir = dir;
    this.#variables = variables;
    for (const [name, text] of Object.entries(files)) this.write(name, text);
  }

  write(name: string, text: string): void {
    mkdirSync(dirname(join(this.dir, name)), { recursive: true });
    writeFileSync(join(this.dir, name), text);
  }

  shell(lines: string): Promise<string> {
    return run('env', [...this.#variables, 'sh', '-ec', lines], { cwd: this.dir });
  }

  /** Runs a program during `use`. It gets a free port, for which `request` calls the route of the guide. */
  async during(words: readonly string[], use: (program: Program, request: () => Promise<string>) => Promise<void>): Promise<void> {
    const port = await freePort();
    const program = new Program(['env', ...this.#variables, 'HOSTNAME=127.0.0.1', `PORT=${port}`, ...words], this.dir, true);
    try {
      await use(program, async () => {
        await program.says(/Ready/);
        return await (await fetch(`http://127.0.0.1:${port}/cart`)).text();
      });
      doesNotMatch(program.output, /Conclave(Warning|Error)/);
    } catch (cause) {
      throw new Error(`${String(cause)}\n${program.output}`, { cause });
    } finally {
      await program.end();
    }
  }
}

type Command = (...words: string[]) => Promise<string>;

/** @param file - the packed product */
export async function checkOtherStacks(
  home: string,
  file: string,
  check: <Value>(what: string, work: () => Promise<Value>) => Promise<Value>,
): Promise<void> {
  await using cluster = new ServeCluster();
  const conclave: Command = (...words) => {
    const { address, secretFile } = cluster.machines[0] as ServeMachine;
    return run(process.execPath, [resolve('packages/cli/bin/conclave.js'), ...words, '--url', address, '--secret-file', secretFile]);
  };
  const url = await check('conclave serve with a setting and a flag', async () => {
    await cluster.start(1);
    await conclave('config', 'set', 'cart', 'limit', '7', '--yes');
    await conclave('flags', 'create', 'shop', 'new-checkout', '--percent', '100', '--yes');
    return /etcd:\/\/\S+/.exec(await conclave('access', 'add', 'cart'))?.[0];
  });
  const dir = join(home, 'stacks');
  const variables = [...noReports, `CONCLAVE_URL=${url}`, `PATH=${join(dir, 'node_modules', '.bin')}:${process.env['PATH']}`];
  const project = new Project(dir, variables);
  await check(`npm install ${tools.join(' ')}`, () =>
    project.shell(`npm install --no-audit --no-fund '${file}' ${zod} ${tools.join(' ')}`),
  );
  const nextDev = ['NODE_OPTIONS=--require=./no-updates.cjs', 'next', 'dev', '--hostname', '127.0.0.1'];
  const checks = {
    'Bun: a lock, a setting and a flag': () => checkBun(new Project(join(home, 'bun'), variables)),
    'Deno: a lock, a setting and a flag': async () => checkAnswer(await project.shell(commandOf('deno run'))),
    'an ES bundle: a lock, a setting and a flag': () => checkBundle(project),
    'a standalone build of Next.js: a lock, a setting and a flag': () => checkStandalone(project),
    'hot reload with Next.js': () => checkReload(project, nextDev, 'on request'),
    'hot reload with Vite': () => checkReload(project, ['node', 'vite-server.js'], 'on request'),
    'hot reload with Bun': () => checkReload(project, ['bun', '--hot', 'work.js'], 'by itself'),
    'a frozen function sees a killed flag': () => checkFrozen(project, conclave),
  };
  // `check` reports a failure, and the other stacks are still worth trying.
  for (const [what, work] of Object.entries(checks)) await check(what, work).catch(() => undefined);
}

function checkAnswer(output: string): void {
  equal(output.trim().split('\n').at(-1), JSON.stringify(answer), output);
  doesNotMatch(output, /ConclaveWarning/);
}

async function checkBun(project: Project): Promise<void> {
  await run(process.execPath, ['scripts/release.ts', '--out', join(project.dir, 'vendor')]);
  // Bun does not read all of npm's settings.
  project.write('.npmrc', `registry=${await run('npm', ['config', 'get', 'registry'])}`);
  checkAnswer(await project.shell(`bun add ${zod}\n${commandOf('bun add')}`));
}

/** Runs the bundle outside the project, where it finds no installed packages. */
async function checkBundle(project: Project): Promise<void> {
  checkAnswer(await project.shell(`${commandOf('esbuild service.js --bundle')}mv service.mjs ..\nnode ../service.mjs`));
}

async function checkStandalone(project: Project): Promise<void> {
  // The build must not need a store, nor the result the project's packages.
  doesNotMatch(await project.shell('CONCLAVE_URL= next build'), /warning|ConclaveError/i);
  const deployed = `${project.dir}-standalone`;
  cpSync(join(project.dir, '.next', 'standalone'), deployed, { recursive: true });
  await project.during(['node', join(deployed, 'server.js')], async (program, request) => {
    checkAnswer(await request());
    await program.says(/version 1 leads/);
    await program.says(/version 1 reports/);
  });
}

/** Changes the code of a leader and a job twice, and expects that only the newest runs. */
async function checkReload(project: Project, words: readonly string[], loads: 'on request' | 'by itself'): Promise<void> {
  // The second version throws after it has started its work.
  const save = (version: string): void => {
    const code = fileOf('work.js').replaceAll('version 1', version);
    project.write('work.js', code.replace(/version 2 reports.*/, "$&\nthrow 'a mistake';"));
  };
  save('version 1');
  await project.during(words, async (program, request) => {
    for (const version of ['version 1', 'version 2', 'version 3']) {
      save(version);
      const isLeading = async (): Promise<boolean> => {
        if (loads === 'on request') await request();
        return program.output.includes(`${version} leads`);
      };
      await eventually(`${version} leads`, isLeading, 120_000);
      const from = program.output.length;
      await program.says(/( reports.*){3}/s, from);
      deepEqual(new Set(program.output.slice(from).match(/version \d/g)), new Set([version]));
    }
  });
}

async function checkFrozen(project: Project, conclave: Command): Promise<void> {
  await project.during(['node', 'platform.js'], async (program) => {
    await program.says(/in process \d+\n/);
    const pid = Number(/in process (\d+)/.exec(program.output)?.[1]);
    // Flags count as synced for 10 s.
    await Promise.all([conclave('flags', 'kill', 'shop', 'new-checkout', '--yes'), sleep(10_100)]).finally(() =>
      process.kill(pid, 'SIGCONT'),
    );
    await program.says(/before true true.*after false false/s);
  });
}
