// `npm run set-version -- 1.2.3`: sets the version in the manifests, the lockfile, the source, the manual and the changelog.
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';

function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

const [version = ''] = process.argv.slice(2);
const { version: old } = JSON.parse(readFileSync('package.json', 'utf8'));
const unreleased = /^## Unreleased$/m;
const changelog = readFileSync('CHANGELOG.md', 'utf8');
if (!/^(0|[1-9]\d*)(\.(0|[1-9]\d*)){2}$/.test(version)) refuse('Give the version as three numbers: npm run set-version -- 1.2.3');
if (version.localeCompare(old, 'en', { numeric: true }) <= 0) refuse(`The version is ${old} already. Choose a higher one.`);
if (!unreleased.test(changelog)) refuse('CHANGELOG.md has no section "## Unreleased". Describe the changes there first.');

// Matches only where the current version is meant. A sentence about that release stays true.
const before = [
  /"name": "(conclave|@conclave\/\w+)",\s+("private": true,\s+)?"version": "/,
  /"@conclave\/[\w-]+": "/,
  /conclaveVersion = ['"]/,
  /\bconclave[-:]/,
];
const current = new RegExp(`(?<=${before.map(({ source }) => source).join('|')})${old.replaceAll('.', '\\.')}\\b`, 'g');
const files = execFileSync('git', ['grep', '-lIF', old, '--', '.', ':!CHANGELOG.md'], { encoding: 'utf8' }).trim().split('\n');
for (const file of files) writeFileSync(file, readFileSync(file, 'utf8').replace(current, version));
writeFileSync('CHANGELOG.md', changelog.replace(unreleased, `## ${version}`));
console.log(`The version is ${version}. Review the changes with "git diff".`);
