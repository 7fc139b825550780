import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { etcdBinary } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import type { Setting } from '../settings.ts';
import { knownFlags, parseConfig } from './config.ts';
import { settingNamed } from './flag.ts';
import { rowsOf, unsupportedFlags } from './unsupported-flags.ts';

const samples = {
  text: 'x',
  switch: 'x',
  list: 'x',
  urls: 'http://127.0.0.1:1',
  boolean: 'true',
  count: '7',
  integer: '-7',
  duration: '7s',
};
const namesIn = (help: string): string[] => [...help.matchAll(/^\s*--([a-z\d-]+)/gm)].map(([, name = '']) => name);
const namesOf = ({ flag, alias }: Setting): string[] => (alias === undefined ? [flag] : [flag, alias]);

test('knows every flag in the help texts of etcd, from release 3.5 to 3.7, once', () => {
  const documented = namesIn(readFileSync(new URL('../../test/testdata/etcd-flags.txt', import.meta.url), 'utf8'));
  const known = knownFlags.flatMap(namesOf);
  expect(documented.length).toBeGreaterThan(100);
  expect(documented.filter((name) => !known.includes(name))).toEqual([]);
  expect(known.filter((name, at) => known.indexOf(name) !== at)).toEqual([]);
});

test.for(unsupportedFlags)('says why a flag or its variable is $verdict: $reason', (group) => {
  for (const row of rowsOf(group)) {
    const starts = namesOf(row).flatMap((name) => [
      () => parseConfig([`--${name}=${samples[row.type]}`], {}),
      () => parseConfig([], { [`ETCD_${name.toUpperCase().replaceAll('-', '_')}`]: samples[row.type] }),
    ]);
    for (const start of starts) {
      if (group.verdict === 'refused') expect(start).toThrow(`--${row.flag} is not supported. ${group.reason}`);
      else expect(start()).toEqual({ ...parseConfig([], {}), warnings: [`--${row.flag} has no effect. ${group.reason}`] });
    }
  }
});

test('accepts refused flags that are turned off', () => {
  expect(parseConfig(['--proxy=off', '--force-new-cluster=false', '--discovery='], {})).toEqual(parseConfig([], {}));
});

test('applies, ignores or refuses each feature gate', () => {
  expect(parseConfig(['--feature-gates', 'InitialCorruptCheck=true, LeaseCheckpoint=true'], {})).toMatchObject({
    options: { initialCorruptCheck: true },
    warnings: [expect.stringContaining('feature gate LeaseCheckpoint has no effect')],
  });
  expect(() => parseConfig(['--feature-gates=Nope=true'], {})).toThrow('unrecognized feature gate: Nope');
  expect(() => parseConfig(['--feature-gates=LeaseCheckpoint'], {})).toThrow('Write LeaseCheckpoint=true');
  expect(() => parseConfig(['--feature-gates=LeaseCheckpoint=maybe'], {})).toThrow('invalid value "maybe"');
});

test("refers to etcd for etcd's proxies", () => {
  expect(() => parseConfig(['grpc-proxy', 'start'], {})).toThrow('Run "etcd grpc-proxy"');
});

describe.for(['3.5', '3.7'] as const)('etcd %s', (line) => {
  const binary = etcdBinary(line, 'etcd');
  // With --version, etcd parses the flags and ends.
  const run = (args: readonly string[]) => spawnSync(binary ?? '', [...args, '--version'], { encoding: 'utf8' });
  /** Values for flags that etcd checks while it parses them. */
  const choices: Readonly<Record<string, string>> = {
    cors: '*',
    proxy: 'off',
    'discovery-fallback': 'exit',
    'v2-deprecation': 'write-only',
    'feature-gates': 'InitialCorruptCheck=true',
  };

  test.skipIf(binary === undefined)('takes the same form of value for each of its flags', () => {
    const names = namesIn(run(['--help']).stdout);
    expect(names.length).toBeGreaterThan(80);
    // The help of 3.7 still lists two flags that it no longer has.
    const gone = line === '3.7' ? ['discovery', 'discovery-proxy'] : [];
    const args = names.flatMap((name) => {
      const setting = settingNamed(knownFlags, name);
      if (setting === undefined) throw new Error(`--${name} is unknown`);
      if (gone.includes(name)) return [];
      return setting.type === 'boolean' ? [`--${name}`] : [`--${name}`, choices[name] ?? setting.values?.[0] ?? samples[setting.type]];
    });
    expect(run(args)).toMatchObject({ status: 0, stderr: '', stdout: expect.stringContaining('etcd Version') });
    expect(parseConfig([...args, '--version'], {})).toEqual({ kind: 'version' });
  });
});

test('starts with the flags of etcd 3.4 and those that etcd ignores, and reads the flag after them', () => {
  const old = ['--debug', '--log-package-levels', 'etcdmain=DEBUG', '--log-output', 'stdout', '--v=2', '--force'];
  expect(parseConfig([...old, '--name', 'a'], {})).toMatchObject({ options: { name: 'a' }, warnings: { length: 5 } });
});
