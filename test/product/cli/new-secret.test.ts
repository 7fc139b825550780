// Tests of `conclave secret`. secrets.test.ts is about values that the output hides.
import { chmodSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { openSecretFile, Secret } from '@conclave/server/internal/secret';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { expect, test } from 'vitest';
import { inProcess, shell } from './conclave.ts';

test('prints one secret, also as JSON', async () => {
  expect((await inProcess(['secret']).ended).stdout).toMatch(/^conclave-secret-[\w-]{56}\n$/);
  const { secret, id } = JSON.parse((await inProcess(['secret', '--json']).ended).stdout);
  expect(id).toBe(new Secret(secret).id);
});

test.runIf(systemHas('posix'))('makes its output file private, but leaves the group of a file in use', async () => {
  using dir = new ScratchDir('secret');
  const file = join(dir.path, 'cluster.secret');
  const modeOfFile = (): number => statSync(file).mode & 0o777;
  expect(await shell(`umask 022; conclave secret > '${file}'`)).toMatchObject({ code: 0, stderr: '' });
  expect(modeOfFile()).toBe(0o600);
  const first = readFileSync(file, 'utf8').trim();

  writeFileSync(file, first);
  chmodSync(file, 0o640);
  expect(await shell(`conclave secret >> '${file}'`)).toMatchObject({ code: 0, stderr: '' });
  expect(modeOfFile()).toBe(0o640);
  expect(openSecretFile(silentLog, file)().map(({ id }) => id)).toEqual([new Secret(first).id, expect.any(String)]);
});
