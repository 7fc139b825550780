// Writes the packages that a project imports after it has installed the root package. Each only forwards to its folder in
// `packages`. docs/decisions/0017-forwarding-packages.md says why.
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, posix } from 'node:path';

const read = (file) => JSON.parse(readFileSync(file, 'utf8'));

export function writeForwardingPackages() {
  const { dependencies, bundleDependencies } = read('package.json');
  for (const bundled of bundleDependencies) {
    const folder = dependencies[bundled].slice('file:'.length);
    const files = Object.entries(filesFor(`packages/${basename(folder)}`)).map(([file, text]) => [join(folder, file), text]);
    if (!files.every(([file, text]) => existsSync(file) && readFileSync(file, 'utf8') === text)) {
      rmSync(folder, { recursive: true, force: true });
      for (const [file, text] of files) {
        mkdirSync(dirname(file), { recursive: true });
        writeFileSync(file, text);
      }
    }
    // npm would leave the package out in silence.
    if (process.env.npm_command === 'pack' && !existsSync(join('node_modules', bundled)))
      throw new Error(`${bundled} is not installed. Run "npm run build" before "npm pack".`);
  }
}

/** Returns the manifest without dependencies, and a file for each export and command. */
function filesFor(dir) {
  const { name, version, license, type, sideEffects, main, types, typesVersions, exports, bin = {} } = read(`${dir}/package.json`);
  const manifest = { name, version, license, type, sideEffects, main, types, typesVersions, exports };
  const files = { 'package.json': `${JSON.stringify(manifest, undefined, 2)}\n` };
  for (const file of Object.values(exports).flatMap(Object.values)) {
    if (!file.startsWith('./dist/')) continue;
    // yarn copies the folder, so a relative path would not lead back.
    const target = `'${posix.join('conclave', dir, file.replace(/\.d\.ts$/, '.js'))}'`;
    const hasDefault = /^export default|\bas default\b/m.test(readFileSync(join(dir, file), 'utf8'));
    const exported = `export * from ${target};\n${hasDefault ? `export { default } from ${target};\n` : ''}`;
    files[file] = file.endsWith('.cjs') ? `module.exports = require(${target});\n` : exported;
  }
  // For scripts that run a command by its path. With `bin` in the manifest, npm would link these in place of the root's commands.
  for (const file of Object.values(bin)) files[file] = `import '${posix.join('conclave', dir, file)}';\n`;
  return files;
}
