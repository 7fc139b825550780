/**
 * Creates the files of `conclave serve` in test/product/e2e/server/testdata with an earlier commit, which it builds from the history.
 *
 *     node --conditions=@conclave/source scripts/leave-serve.ts COMMIT FOLDER [backups]
 *
 * FOLDER receives the data dir of a machine that was killed, or with `backups` a plain and an encrypted backup of it. `serve.json` has
 * the secret, the URL of a service, and the content.
 */
import { cpSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually, ScratchDir, ServeCluster } from '@conclave/testkit';
import { generateIdentity, identityToRecipient } from 'age-encryption';
import { commandOf } from '../test/faults/serve/command.ts';
import { pack } from '../test/product/e2e/server/frozen-folder.ts';
import { type FrozenServe, servedContent } from '../test/product/e2e/server/served-content.ts';
import { buildCommand } from '../test/release/upgrade/release.ts';

const [commit = '', folder = '', kind] = process.argv.slice(2);
const script = await buildCommand(commit);
if (script === undefined || folder === '') throw new Error('usage: leave-serve.ts COMMIT FOLDER [backups]');
mkdirSync(folder, { recursive: true });
// The journal of changes records the host name.
const anonymous = `${script}.anonymous.mjs`;
writeFileSync(
  anonymous,
  `process.getBuiltinModule('node:os').hostname = () => 'example';
  process.getBuiltinModule('node:module').syncBuiltinESMExports();
  await import('./main.js');`,
);
const command = commandOf(anonymous);

await using cluster = new ServeCluster();
const machine = (await cluster.add(1))[0]!;
const secret = (await command('secret')).trim();
machine.writeSecrets([secret]);
machine.script = script;
await machine.start();
await machine.until('serving');
const asRoot = ['--secret-file', machine.secretFile, '--url', machine.address];
const url = (await command('access', 'add', 'cart', ...asRoot)).trim();
await command('put', 'cart/order', 'open', '--url', url);
await command('put', 'billing/card', 'not for the cart', ...asRoot);
let frozen: FrozenServe = {
  secret,
  url,
  address: machine.address,
  memberId: `${await machine.id()}`,
  content: await servedContent(machine),
};

/** Restarts the machine with these arguments, and keeps its first backup. */
async function leaveBackup(ending: string, ...args: readonly string[]): Promise<void> {
  using dir = new ScratchDir('leave-serve');
  await machine.start(['--peers-file', machine.peersFile, '--backup-dir', dir.path, '--backup-interval', '1s', ...args]);
  const name = await eventually('there is a backup', () => readdirSync(dir.path).find((one) => one.endsWith(ending)), 60_000);
  cpSync(join(dir.path, name), join(folder, `backup${ending}`));
  await machine.stop();
}

if (kind === 'backups') {
  const identity = await generateIdentity();
  frozen = { ...frozen, identity };
  await leaveBackup('.db');
  await leaveBackup('.db.age', '--backup-recipient', await identityToRecipient(identity));
} else {
  await machine.kill();
  pack(machine.dataDir, join(folder, 'serve'));
}
writeFileSync(join(folder, 'serve.json'), `${JSON.stringify(frozen, undefined, 1)}\n`);
