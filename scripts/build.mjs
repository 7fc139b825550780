// Builds the packages and the tour. tsc checks types and emits declarations and JavaScript. For packages with
// `emitDeclarationOnly` in tsconfig.json, rolldown bundles the JavaScript into a few files: applications load them at startup,
// and Node needs about a millisecond per file.
import { spawnSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { builtinModules, createRequire } from 'node:module';
import { basename, join } from 'node:path';
import { writeForwardingPackages } from './forwarding-packages.mjs';
import './node-version.mjs';

process.chdir(join(import.meta.dirname, '..'));
const tsc = join('node_modules', '@typescript', 'native', 'bin', 'tsc');
// In a clone, npx runs `prepare` before anything is installed. The command then installs and builds, with first-run.mjs.
if (process.env.npm_command === 'exec' && !existsSync(tsc)) process.exit();
const { status } = spawnSync(process.execPath, [tsc, '-b', 'tsconfig.build.json'], { stdio: 'inherit' });
if (status !== 0) process.exit(status ?? 1);

/**
 * Libraries that a package gets as ES modules in its `dist/libraries`. As published, they `require` modules of Node, which fails in a
 * user's ES bundle. They remain dependencies, so that `npm audit` sees them.
 */
const convertedLibraries = { recipes: ['@openfeature/flagd-core', 'dotenv', 'jsonc-parser', 'semver', 'yaml'] };

const read = (file) => JSON.parse(readFileSync(file, 'utf8'));
/** Lists a folder without hidden files, such as Finder's `.DS_Store`. */
const list = (folder, options) => readdirSync(folder, options).filter((path) => !/(^|[\\/])\./.test(path));
for (const name of list('packages')) {
  const dir = join('packages', name);
  if (read(join(dir, 'tsconfig.json')).compilerOptions.emitDeclarationOnly && isOutdated(dir)) await bundle(dir);
}
await bundlePage(join('packages', 'dashboard'));
for (const name of list('packages')) await bundleCommonJs(join('packages', name));
writeForwardingPackages();

/** Compares the bundle's age with tsc's build info, which changes with every source file. */
function isOutdated(dir) {
  const built = join(dir, 'dist', `${Object.keys(entriesOf(dir))[0]}.js`);
  const inputs = [join(dir, 'dist', 'tsconfig.tsbuildinfo'), join(dir, 'package.json'), 'package.json', join('scripts', 'build.mjs')];
  return !existsSync(built) || inputs.some((input) => statSync(input).mtimeMs > statSync(built).mtimeMs);
}

/** Returns the sources of the exports of a package, and of its programs, which are called main.ts. */
function entriesOf(dir) {
  const exported = Object.values(read(join(dir, 'package.json')).exports).filter((entry) => typeof entry === 'object');
  const programs = list(join(dir, 'src'), { recursive: true }).filter((file) => basename(file) === 'main.ts');
  return Object.fromEntries([
    ...exported.map((entry) => [
      (entry.import ?? entry.default).slice('./dist/'.length, -'.js'.length),
      join(dir, entry['@conclave/source']),
    ]),
    ...programs.map((file) => [file.replaceAll('\\', '/').slice(0, -'.ts'.length), join(dir, 'src', file)]),
  ]);
}

/** Writes one file per export and program of the package, plus files for shared code and for modules loaded on demand. */
async function bundle(dir) {
  const { rolldown } = await import('rolldown');
  // Other packages are external: every import that is not a path such as ./a, /a or C:\a.
  const bundled = await rolldown({ input: entriesOf(dir), platform: 'node', external: /^(?!\w:)[^./]/ });
  // The entries of the recipes, and those of the SDK, share different parts of their package, each of which would become a file.
  const codeSplitting = {
    groups: [{ name: 'core', test: /recipes[\\/]src[\\/](core|flags[\\/]definition)[\\/]|[\\/]sdk[\\/]src[\\/]/, minShareCount: 2 }],
  };
  const libraries = convertedLibraries[basename(dir)] ?? [];
  const paths = Object.fromEntries(libraries.map((name) => [name, `./libraries/${basename(name)}.js`]));
  for (const name of libraries) await convertLibrary(name, join(dir, 'dist', paths[name]));
  // No hashes in file names, so that running processes still find the modules they load on demand.
  const { output } = await bundled.write({ dir: join(dir, 'dist'), sourcemap: true, chunkFileNames: '[name].js', codeSplitting, paths });
  const written = new Set([...output.map(({ fileName }) => fileName), ...Object.values(paths)].map((file) => join(file)));
  for (const file of list(join(dir, 'dist'), { recursive: true }))
    if (/\.js(\.map)?$/.test(file) && !written.has(file) && file !== 'page.js') rmSync(join(dir, 'dist', file));
}

/** Writes a library with its dependencies and their licences as one ES module. */
async function convertLibrary(name, file) {
  const { rolldown } = await import('rolldown');
  const { esmExternalRequirePlugin } = await import('rolldown/plugins');
  // Converted by itself, a CommonJS module would have only a default export.
  const source = `export { ${Object.keys(createRequire(import.meta.url)(name))} } from '${name}';`;
  const entry = { name: 'entry', resolveId: (id) => (id === file ? id : null), load: (id) => (id === file ? source : null) };
  const bundled = await rolldown({
    input: file,
    platform: 'neutral',
    resolve: { conditionNames: ['node', 'module', 'import', 'default'], mainFields: ['module', 'main'] },
    external: ['@openfeature/core'],
    plugins: [entry, esmExternalRequirePlugin({ external: builtinModules })],
  });
  const paths = Object.fromEntries(builtinModules.map((builtin) => [builtin, `node:${builtin}`]));
  await bundled.write({ file, paths, postFooter: ({ moduleIds }) => licencesOf(moduleIds) });
}

/** Writes the page of the dashboard, with its libraries and their licences, as a module that exports its script and its style. */
async function bundlePage(dir) {
  const built = join(dir, 'dist', 'page.js');
  const sources = list(join(dir, 'page'), { recursive: true }).map((file) => join(dir, 'page', file));
  const inputs = [...sources, join('packages', 'wire', 'src', 'wording.ts'), 'package.json', join('scripts', 'build.mjs')];
  if (existsSync(built) && inputs.every((input) => statSync(input).mtimeMs <= statSync(built).mtimeMs)) return;
  const { rolldown } = await import('rolldown');
  const bundled = await rolldown({
    input: join(dir, 'page', 'main.tsx'),
    platform: 'browser',
    tsconfig: join(dir, 'page', 'tsconfig.json'),
  });
  const [{ code, moduleIds }] = (await bundled.generate({ minify: true, codeSplitting: false })).output;
  const script = `${code}${licencesOf(moduleIds)}`;
  const readStyle = (file) => readFileSync(join(dir, 'page', file), 'utf8');
  const style = readStyle('style.css').replace(/@import "(.*)";/g, (_, file) => readStyle(file));
  writeFileSync(built, `export const script = ${JSON.stringify(script)};\nexport const style = ${JSON.stringify(style)};\n`);
}

/**
 * Converts a built package to CommonJS, for Jest, whose `require` cannot load ES modules. Node and bundlers never choose these
 * files, because they know the condition `module-sync` or `module`.
 */
async function bundleCommonJs(dir) {
  const entries = Object.values(read(join(dir, 'package.json')).exports).filter((entry) => entry.default?.endsWith('.cjs'));
  if (entries.length === 0) return;
  const built = join(dir, entries[0].default);
  const modules = list(join(dir, 'dist'), { recursive: true }).filter((file) => file.endsWith('.js'));
  const inputs = [...modules.map((file) => join(dir, 'dist', file)), 'package.json', join('scripts', 'build.mjs')];
  if (existsSync(built) && inputs.every((input) => statSync(input).mtimeMs <= statSync(built).mtimeMs)) return;
  const { rolldown } = await import('rolldown');
  const input = Object.fromEntries(entries.map((entry) => [basename(entry.default, '.cjs'), `./${join(dir, entry.import)}`]));
  // Libraries that exist only as ES modules are converted too.
  const bundled = await rolldown({
    input,
    platform: 'node',
    external: /^(?!\w:|(cborg|cockatiel|jose|tinyqueue|asn1js|@peculiar)(\/|$))[^./#]/,
  });
  await bundled.write({
    dir: join(dir, 'dist', 'cjs'),
    format: 'cjs',
    exports: 'named',
    esModule: true,
    strict: true,
    dynamicImportInCjs: false,
    entryFileNames: '[name].cjs',
    chunkFileNames: '[name].cjs',
    postFooter: ({ moduleIds }) => licencesOf(moduleIds),
  });
}

/** Returns a comment with the licences of the libraries among these modules. */
function licencesOf(moduleIds) {
  const libraries = new Set(moduleIds.flatMap((id) => /^.*node_modules[\\/](?:@[^\\/]+[\\/])?[^\\/]+/.exec(id) ?? []));
  const licences = [...libraries].map((folder) => `${read(join(folder, 'package.json')).name}\n\n${licenceIn(folder)}`);
  return licences.length === 0 ? '' : `/*! ${licences.join('\n')} */\n`;
}

/** Returns the licence of a library, from its own file or from the end of its README. */
function licenceIn(folder) {
  const file = list(folder).find((name) => name.startsWith('LICENSE'));
  if (file !== undefined) return readFileSync(join(folder, file), 'utf8');
  const section = /^License\b.*/ms.exec(readFileSync(join(folder, 'README.md'), 'utf8'));
  if (section === null) throw new Error(`${folder} has no licence`);
  return section[0];
}
