// `npm run api`: writes a report of the public types of each entry point, with API Extractor. `--check` only compares them.
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { CompilerState, Extractor, ExtractorConfig, ExtractorLogLevel, type IConfigFile } from '@microsoft/api-extractor';
import { listFolder } from '../packages/testkit/src/list-folder.ts';

interface Manifest {
  readonly private?: boolean;
  readonly exports: Readonly<Record<string, string | { readonly types: string }>>;
}

interface EntryPoint {
  readonly packageDir: string;
  /** The built declarations. */
  readonly types: string;
  readonly report: string;
}

const isCheck = process.argv.includes('--check');
const scratch = resolve('.cache', 'api');
const packageDirs = listFolder('packages').map((name) => join('packages', name));

function entryPointsOf(packageDir: string): readonly EntryPoint[] {
  const manifest = JSON.parse(readFileSync(join(packageDir, 'package.json'), 'utf8')) as Manifest;
  if (manifest.private === true) return [];
  return Object.entries(manifest.exports).flatMap(([path, target]) => {
    if (typeof target === 'string' || path.startsWith('./internal')) return [];
    const name = path === '.' ? 'index' : basename(path);
    return [{ packageDir, types: resolve(packageDir, target.types), report: join(packageDir, 'api', `${name}.api.md`) }];
  });
}

function configOf({ packageDir, types, report }: EntryPoint): ExtractorConfig {
  const compilerOptions = { module: 'nodenext', target: 'esnext', lib: ['esnext'], types: ['node'], strict: true, skipLibCheck: true };
  const configObject: IConfigFile = {
    projectFolder: resolve('.'),
    mainEntryPointFilePath: types,
    compiler: { overrideTsconfig: { compilerOptions, files: [types] } },
    newlineKind: 'lf',
    apiReport: {
      enabled: true,
      reportFileName: basename(report),
      reportFolder: scratch,
      reportTempFolder: join(scratch, 'temp'),
      // Users depend on the types that a signature names, even if this entry point does not export them.
      includeForgottenExports: true,
    },
    messages: { compilerMessageReporting: { default: { logLevel: ExtractorLogLevel.Error } } },
  };
  const packageJsonFullPath = resolve(packageDir, 'package.json');
  return ExtractorConfig.prepare({ configObject, configObjectFullPath: undefined, packageJsonFullPath });
}

const entryPoints = packageDirs.flatMap(entryPointsOf);
// All entry points share one compiler, which takes most of the time.
const compilerState = CompilerState.create(configOf(entryPoints[0]!), { additionalEntryPoints: entryPoints.map(({ types }) => types) });

function reportOf(entryPoint: EntryPoint): string {
  const { errorCount } = Extractor.invoke(configOf(entryPoint), {
    compilerState,
    localBuild: true,
    messageCallback(message) {
      message.handled = message.logLevel !== ExtractorLogLevel.Error;
    },
  });
  if (errorCount > 0) throw new Error(`API Extractor cannot read ${entryPoint.types}`);
  return readFileSync(join(scratch, 'temp', basename(entryPoint.report)), 'utf8');
}

/** Finds the classes that no entry point of the package exports. Base classes of exported ones are public through their members. */
function internalClassesOf(text: string, packageText: string): readonly string[] {
  const names = text.match(/(?<=^(abstract )?class )\w+/gm) ?? [];
  return names.filter((name) => !new RegExp(`^export (abstract )?class (.* extends )?${name}\\b`, 'm').test(packageText));
}

/** Finds the types that only protected members and constructors name, and that the package does not export. */
function internalTypesOf(text: string, packageText: string): readonly string[] {
  const names = text.match(/(?<=^(interface|type) )\w+/gm) ?? [];
  return names.filter((name) => {
    const uses = packageText.match(new RegExp(`^(?!(interface|type) ${name}\\b).*\\b${name}\\b`, 'gm')) ?? [];
    return uses.length > 0 && uses.every((line) => /^ +(protected |constructor\()/.test(line));
  });
}

mkdirSync(scratch, { recursive: true });
const reports = entryPoints.map((entryPoint) => ({ ...entryPoint, text: reportOf(entryPoint) }));

const leaks = reports.flatMap(({ packageDir, report, text }) => {
  const packageText = reports.flatMap((other) => (other.packageDir === packageDir ? [other.text] : [])).join('\n');
  return [...internalClassesOf(text, packageText), ...internalTypesOf(text, packageText)].map((name) => `${report}: ${name}`);
});
if (leaks.length > 0) {
  console.error(
    `The public types name these internals:\n${leaks.join('\n')}\nTag the members that name them with @internal, or export them.`,
  );
  process.exitCode = 1;
}

const stale: string[] = [];
for (const { report, text } of reports) {
  if (existsSync(report) && readFileSync(report, 'utf8').replaceAll('\r\n', '\n') === text) continue;
  stale.push(report);
  if (isCheck) continue;
  mkdirSync(dirname(report), { recursive: true });
  writeFileSync(report, text);
}

const folders = packageDirs.map((dir) => join(dir, 'api')).filter(existsSync);
for (const file of folders.flatMap((folder) => listFolder(folder).map((name) => join(folder, name)))) {
  if (entryPoints.some(({ report }) => report === file)) continue;
  stale.push(file);
  if (!isCheck) rmSync(file);
}

if (isCheck && stale.length > 0) {
  console.error(`The public types differ from these reports:\n${stale.join('\n')}\nRun npm run api, and review its changes.`);
  process.exit(1);
}
console.log(`${entryPoints.length} reports, ${stale.length} changed`);
