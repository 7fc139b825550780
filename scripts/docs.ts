// `npm run docs`: builds the manual and the API reference into a site with search, in .cache/site or the folder given as argument.
// Installs its tools in docs/site. Fails on a dead link, and on every warning of TypeDoc.
import { spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join, posix, resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { Application, type TypeDocOptions } from 'typedoc';
import ts from 'typescript';
import { headingsOf, indexPage, linksOf, pagesIn, proseOf } from '../test/docs/markdown.ts';
import { entryPointsOf } from '../test/docs/public-symbols.ts';

const [out = '.cache/site'] = process.argv.slice(2);
const tools = 'docs/site';
/** Sources of the site. They lie below the tools, because each page imports Vue. */
const staged = `${tools}/.cache/pages`;
/** Entry points that users import. The other packages serve only these. */
const entryPoints = ['sdk', 'recipes', 'frameworks', 'dashboard', 'server', 'testing'].flatMap(entryPointsOf);

function run(command: string, args: readonly string[]): void {
  const { status } = spawnSync(command, args, { cwd: tools, stdio: 'inherit', shell: command === 'npm' && process.platform === 'win32' });
  if (status !== 0) process.exit(status ?? 1);
}

function write(file: string, text: string): void {
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, text);
}

function install(): void {
  const lockfile = readFileSync(`${tools}/package-lock.json`, 'utf8');
  const stamp = `${tools}/node_modules/.installed`;
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === lockfile) return;
  run('npm', ['ci', '--include=dev', '--ignore-scripts', '--loglevel=error']);
  writeFileSync(stamp, lockfile);
}

/** Copies a page. Its links to other files lead to copies, which a browser shows as text. */
function stage(page: string, isSearched: boolean): void {
  const text = readFileSync(page, 'utf8').replaceAll(/(?<=\]\()(?![a-z]+:)[\w./-]+(?=[)#])/g, (target) => {
    const file = posix.join(posix.dirname(page), target);
    if (!existsSync(file)) return target;
    if (file.endsWith('.md')) return `/${file}`;
    if (statSync(file).isDirectory()) throw new Error(`${page} links to the folder ${target}, which the site cannot show. Link to a file`);
    const copy = file.endsWith('.png') ? file : `${file.replace(/^\./, '')}.txt`;
    cpSync(file, join(staged, 'public', copy));
    return `/${copy}`;
  });
  write(join(staged, page), isSearched ? text : `---\nsearch: false\n---\n${text}`);
}

/** Writes the logo of the dashboard, in its colours for the light and the dark theme. */
function writeLogos(): void {
  const page = 'packages/dashboard/page';
  const [, viewBox, shapes] =
    /function Logo\(.*?(viewBox="[^"]*")[^>]*>(.*?)<\/svg>/s.exec(readFileSync(`${page}/parts.tsx`, 'utf8')) ?? [];
  const [, light, dark] = /\.brand svg \{[^}]*light-dark\((#\w+), (#\w+)\)/.exec(readFileSync(`${page}/styles/frame.css`, 'utf8')) ?? [];
  if (shapes === undefined || light === undefined) throw new Error(`the logo or its colours have moved in ${page}: update writeLogos`);
  for (const [theme, fill] of Object.entries({ light, dark }))
    write(`${staged}/public/logo-${theme}.svg`, `<svg xmlns="http://www.w3.org/2000/svg" ${viewBox} fill="${fill}">${shapes}</svg>`);
}

/** Writes a page for each entry point, and returns their entries for the sidebar. */
async function writeApi(): Promise<readonly { text: string; link: string }[]> {
  const markdown = {
    router: 'module',
    flattenOutputFiles: true,
    excludeScopesInPaths: true,
    hidePageHeader: true,
    hideBreadcrumbs: true,
    useCodeBlocks: true,
    useCustomAnchors: true,
    customAnchorsFormat: 'curlyBrace',
    expandParameters: true,
    sanitizeComments: true,
    parametersFormat: 'table',
    interfacePropertiesFormat: 'table',
    classPropertiesFormat: 'table',
    typeAliasPropertiesFormat: 'table',
    typeDeclarationFormat: 'table',
    propertyMembersFormat: 'table',
    tableColumnSettings: { hideInherited: true, hideModifiers: true, hideOverrides: true, hideSources: true },
  };
  const options: TypeDocOptions = {
    name: 'API reference',
    plugin: [pathToFileURL(createRequire(resolve(tools, 'package.json')).resolve('typedoc-plugin-markdown')).href],
    out: `${staged}/api`,
    readme: 'none',
    groupOrder: ['Functions', 'Classes', 'Interfaces', '*'],
    sortEntryPoints: false,
    excludeInternal: true,
    excludeProtected: true,
    excludeExternals: true,
    disableSources: true,
    // Signatures may name types that are hidden, or belong to a package that is not in the site.
    validation: { notExported: false },
    logLevel: 'Warn',
  };
  const app = await Application.bootstrapWithPlugins({ ...options, ...markdown }, []);
  // TypeDoc finds each comment of `Partial<T> & Pick<T, …>` twice, as in the server's MemberSettings, and has no option for this warning.
  const warn = app.logger.warn.bind(app.logger);
  app.logger.warn = (text: string, ...place: unknown[]) => {
    if (!text.includes('has multiple declarations with a comment')) Reflect.apply(warn, undefined, [text, ...place]);
  };

  // Compiles all sources as one program, so that links between packages resolve and nothing has to be built.
  const base = ts.convertCompilerOptionsFromJson(ts.readConfigFile('tsconfig.base.json', ts.sys.readFile).config.compilerOptions, '.');
  const program = ts.createProgram(
    entryPoints.map(({ file }) => resolve(file)),
    base.options,
  );
  const project = app.converter.convert(
    entryPoints.map(({ specifier, file }) => ({ displayName: specifier, program, sourceFile: program.getSourceFile(resolve(file))! })),
  );
  app.validate(project);
  await app.generateOutputs(project);
  if (app.logger.hasErrors() || app.logger.hasWarnings()) process.exit(1);

  for (const page of pagesIn(`${staged}/api`)) {
    const text = readFileSync(page, 'utf8')
      // The search goes by headings, so parts such as "Returns" must not have one. Only symbols have an anchor.
      .replaceAll(/^###+ ((?:(?!\{#).)*)$/gm, '**$1**')
      .replaceAll(/^(#+ .*) \{(#\S+)\}$/gm, '$1 {:$2:}')
      // The title's own anchor could be that of a symbol.
      .replace(/^# .*/, '$& {:#top:}');
    writeFileSync(page, text);
  }
  return entryPoints.map(({ specifier }) => ({
    text: specifier,
    link: `/api/${specifier.replace('@conclave/', '').replaceAll('/', '.')}`,
  }));
}

install();
rmSync(staged, { recursive: true, force: true });

// The sidebar has the sections of the index.
const listed = new Set([indexPage, 'README.md']);
const sections = proseOf(indexPage)
  .split(/^## /m)
  .slice(1)
  .map((section) => {
    const linked = linksOf(indexPage, section).map(({ file }) => file);
    const own = [...new Set(linked)].filter((file) => file.endsWith('.md') && !listed.has(file));
    for (const page of own) listed.add(page);
    return { text: section.split('\n')[0], items: own.map((page) => ({ text: headingsOf(page)[0], link: `/${page}` })) };
  });

// The loop also visits the pages that it adds, such as the designs.
const pages = new Set(listed);
for (const page of pages) {
  for (const { file } of linksOf(page)) if (file.endsWith('.md') && existsSync(file)) pages.add(file);
  stage(page, listed.has(page) && page !== indexPage);
}
const [, program] = /^(```ts\n.*?^```)/ms.exec(readFileSync('README.md', 'utf8')) ?? [];
write(
  `${staged}/index.md`,
  `---\n${readFileSync(`${tools}/home.yaml`, 'utf8')}---\n\n## A lock, with a server in your process\n\n${program}\n`,
);
cpSync(`${tools}/node_modules/mermaid/dist/mermaid.min.js`, `${staged}/public/mermaid.js`);
writeLogos();
sections.splice(-1, 0, { text: 'API reference', items: [...(await writeApi())] });
write(`${staged}/sidebar.json`, JSON.stringify(sections.map((section, at) => ({ ...section, collapsed: at > 1 }))));

run(process.execPath, ['node_modules/vitepress/bin/vitepress.js', 'build', '--outDir', resolve(out)]);
console.log(`The site is in ${out}. It needs a web server, such as: npm --prefix ${tools} run preview`);
