// Runs `conclave serve` on the folders and backups that earlier releases wrote. `testdata/README.md` explains how they were made.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { ServeCluster, type ServeMachine } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { command } from '../../../faults/serve/command.ts';
import { testdata, unpack } from './frozen-folder.ts';
import { type FrozenServe, servedContent } from './served-content.ts';

const frozenOf = (release: string): FrozenServe => JSON.parse(readFileSync(join(testdata, release, 'serve.json'), 'utf8'));

async function checkServes(machine: ServeMachine, { secret, url, address, content }: FrozenServe): Promise<void> {
  machine.writeSecrets([secret]);
  await machine.start();
  await machine.until('serving');
  expect(await servedContent(machine)).toEqual(content);
  await using service = await connect(url.replace(address, machine.address));
  expect((await service.get('cart/order'))?.value).toBe('open');
  await service.put('cart/order', 'paid');
  await expect(service.get('billing/card')).rejects.toMatchObject({ code: 'permission-denied' });
}

it.each(['0.3.0', '0.8.0'])('serves the folder of %s as the same member, with its secret, URL and role', async (release) => {
  const frozen = frozenOf(release);
  await using cluster = new ServeCluster();
  const machine = (await cluster.add(1))[0]!;
  unpack(join(testdata, release, 'serve'), machine.dataDir);
  await checkServes(machine, frozen);
  expect(`${await machine.id()}`).toBe(frozen.memberId);
});

it.each(['backup.db', 'backup.db.age'])('restores %s of 0.4.0, with its secret, URL and role', async (name) => {
  const frozen = frozenOf('0.4.0');
  await using cluster = new ServeCluster();
  const machine = (await cluster.add(1))[0]!;
  const identityFile = `${machine.secretFile}.identity`;
  writeFileSync(identityFile, frozen.identity!);
  const key = name.endsWith('.age') ? ['--identity-file', identityFile] : [];
  await command('serve', 'restore', join(testdata, '0.4.0', name), ...key, '--data-dir', machine.dataDir, '--yes');
  await checkServes(machine, frozen);
});
