import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { ScratchDir } from '@conclave/testkit';
import { armor, Encrypter, generateHybridIdentity, generateX25519Identity, identityToRecipient } from 'age-encryption';
import { expect, test } from 'vitest';
import { decrypted, isEncryptedFile, parseRecipients } from './backup-encryption.ts';

const identity = await generateX25519Identity();
const classic = await identityToRecipient(identity);
const hybrid = await identityToRecipient(await generateHybridIdentity());
const plugin = 'AGE-PLUGIN-YUBIKEY-1QQQQ';
const plain = randomBytes(300_000);
const encrypter = new Encrypter();
encrypter.addRecipient(classic);
const binary = await encrypter.encrypt(plain);
const armored = armor.encode(binary);

async function decrypt(content: string | Uint8Array, identityFiles = [identity]): Promise<Buffer> {
  using dir = new ScratchDir('age');
  const path = join(dir.path, 'backup');
  writeFileSync(path, content);
  expect(await isEncryptedFile(path)).toBe(true);
  const identities = identityFiles.map((text) => Buffer.from(text));
  return await buffer(decrypted(path, identities));
}

test.for([
  { kinds: 'post-quantum', keys: [hybrid] },
  { kinds: 'classic', keys: [classic] },
])('accepts $kinds recipients', async ({ keys }) => {
  expect(await parseRecipients(keys)).toEqual(keys);
});

test('refuses a mix of post-quantum and classic recipients, to which no backup could be encrypted', async () => {
  await expect(parseRecipients([hybrid, classic])).rejects.toThrow('Pass keys of one kind');
});

test.for([
  { form: 'as age writes it', content: armored },
  { form: 'with CRLF and blank lines', content: `\n${armored}\n`.replaceAll('\n', '\r\n') },
  { form: 'in UTF-16', content: Buffer.from(`\ufeff${armored}`, 'utf16le') },
])('decrypts an armored backup $form', async ({ content }) => {
  expect(plain.equals(await decrypt(content))).toBe(true);
});

test('refuses an armored backup that is cut short', async () => {
  await expect(decrypt(armored.slice(0, -100))).rejects.toThrow('cut short');
});

test.for([[`${plugin}\n${identity}`], [plugin, identity]])('skips the identity of a plugin (%#)', async (files) => {
  expect(plain.equals(await decrypt(binary, files))).toBe(true);
});

test('names the plugin if no other identity opens the backup', async () => {
  await expect(decrypt(binary, [plugin])).rejects.toThrow('needs a plugin');
});
