import { createPrivateKey, createSecretKey, generateKeyPairSync, type KeyObject, randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';
import { VirtualRuntime } from '@conclave/testing';
import { ScratchDir } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { startServer } from '../member/server.ts';
import { defaultSettings } from '../settings.ts';
import { openTokens } from './open-tokens.ts';
import { SignedTokens } from './signed-tokens.ts';

const dir = new ScratchDir('jwt');
afterAll(() => dir[Symbol.dispose]());

function write(name: string, content: string | Uint8Array): string {
  writeFileSync(join(dir.path, name), content);
  return join(dir.path, name);
}

/** Saves the private key as a Windows editor may. */
function files(name: string, { privateKey, publicKey }: { readonly privateKey: KeyObject; readonly publicKey: KeyObject }) {
  const pem = `\ufeff${privateKey.export({ type: 'pkcs8', format: 'pem' })}`.replaceAll('\n', '\r\n');
  return {
    key: write(`${name}.key`, Buffer.from(`\ufeff${pem}`, 'utf16le')),
    pub: write(`${name}.pub`, publicKey.export({ type: 'spki', format: 'pem' })),
  };
}

const rsa = files('rsa', generateKeyPairSync('rsa', { modulusLength: 2048 }));
const ec = (namedCurve: string) => files(namedCurve, generateKeyPairSync('ec', { namedCurve }));
const ed = files('ed', generateKeyPairSync('ed25519'));
const keysByMethod = { RS256: rsa, PS384: rsa, ES256: ec('P-256'), ES384: ec('P-384'), ES512: ec('P-521'), EdDSA: ed };

test('a pair of keys of two types does not fail the next import of a key in the process', () => {
  const pem = generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' });
  const options = { signMethod: 'RS256', privateKeyFile: ed.key, publicKeyFile: rsa.pub, ttlMs: 60_000, unknown: [] };
  expect(() => new SignedTokens(new VirtualRuntime(), options)).toThrow('is not the public key of');
  expect(createPrivateKey(pem).asymmetricKeyType).toBe('ed25519');
});

test.each(Object.entries(keysByMethod))(
  '%s: the public key verifies a token until it expires, and issues none',
  async (signMethod, { key, pub }) => {
    const time = new VirtualRuntime();
    const options = { signMethod, privateKeyFile: '', publicKeyFile: '', ttlMs: 60_000, unknown: [] };
    const identity = { user: 'ann', authRevision: 7 };
    const token = await new SignedTokens(time, { ...options, privateKeyFile: key }).issue(identity);
    const verifier = new SignedTokens(time, { ...options, publicKeyFile: pub });
    const forged = await new SignedTokens(time, { ...options, signMethod: 'HS256', privateKeyFile: pub }).issue(identity);
    expect([await verifier.verify(token), await verifier.verify(forged)]).toEqual([true, false]);
    time.stepWall(58_000);
    expect(verifier.identify(token)).toMatchObject(identity);
    time.stepWall(2_000);
    expect([verifier.identify(token), await verifier.verify(token)]).toEqual([undefined, false]);
    await expect(verifier.issue(identity)).rejects.toThrow('verify-only key');
  },
);

test.each([
  ['use simple or jwt', 'oauth'],
  ['as name=value', 'jwt,RS256'],
  ['ttl is given twice', 'jwt,ttl=1s,ttl=2s'],
  ['set sign-method to one of', `jwt,priv-key=${rsa.key},sign-method=none`],
  ['set priv-key', 'jwt,sign-method=RS256'],
  ['needs priv-key', `jwt,pub-key=${rsa.pub},sign-method=HS256`],
  ['is not a duration', `jwt,priv-key=${rsa.key},sign-method=RS256,ttl=5`],
  ['no such file', `jwt,priv-key=${rsa.key}.missing,sign-method=RS256`],
  ['the file is empty', `jwt,priv-key=${write('empty', '')},sign-method=HS256`],
  ['cannot read an unencrypted private key', `jwt,priv-key=${rsa.pub},sign-method=RS256`],
  ['needs a key on the curve prime256v1', `jwt,priv-key=${keysByMethod.ES384.key},sign-method=ES256`],
  ['needs an RSA key', `jwt,priv-key=${ed.key},sign-method=RS256`],
  ['is not the public key of', `jwt,priv-key=${ed.key},pub-key=${rsa.pub},sign-method=RS256`],
])('a server refuses to start with an unusable --auth-token: %s', async (reason, authToken) => {
  await expect(startServer({ authToken })).rejects.toThrow(reason);
});

test.each([
  'SECRET',
  'jwt,SECRET',
  'jwt,SECRET=,SECRET=',
  'jwt,sign-method=HS256,priv-key=SECRET',
  'jwt,sign-method=ES256,pub-key=SECRET',
  `jwt,sign-method=ES256,priv-key=${'SECRET'.repeat(50)}`,
  'jwt,sign-method=HS256,priv-key=a,ttl=1m SECRET',
])('an error about --auth-token shows no value: %#', async (authToken) => {
  const shown = inspect(await startServer({ authToken }).catch((error: unknown) => error));
  expect(shown).toContain('TypeError: --auth-token');
  expect(shown).not.toContain('SECRET');
});

async function withChangingKeys() {
  const time = new VirtualRuntime();
  const older = createSecretKey(randomBytes(32));
  const newer = createSecretKey(randomBytes(32));
  const keys = { signing: older, verifying: [newer, older] };
  const tokens = await openTokens(time, {} as Parameters<typeof openTokens>[1], defaultSettings, () => ({ ...keys }));
  const issue = () => tokens.issue({ user: 'ann', authRevision: 7 }, () => Promise.resolve());
  return { time, newer, keys, tokens, issue };
}

test('a token of given keys lasts an hour', async () => {
  const { time, tokens, issue } = await withChangingKeys();
  const token = await issue();
  time.stepWall(3_598_000);
  expect(await tokens.verify?.(token)).toBe(true);
  time.stepWall(2_000);
  expect(tokens.identify(token)).toBeUndefined();
  expect(await tokens.verify?.(token)).toBe(false);
});

test('a token that is in use ends a second after its key was dropped', async () => {
  const { time, newer, keys, tokens, issue } = await withChangingKeys();
  const token = await issue();
  await tokens.verify?.(token);
  expect(tokens.identify(token)).toMatchObject({ user: 'ann' });
  keys.signing = newer;
  keys.verifying = [newer];
  await time.advance(1_000);
  expect(tokens.identify(token)).toBeUndefined();
  expect(await tokens.verify?.(token)).toBe(false);
  expect(await tokens.verify?.(await issue())).toBe(true);
});

test('refuses a token whose key is dropped during its verification', async () => {
  const { newer, keys, tokens, issue } = await withChangingKeys();
  const verifying = tokens.verify?.(await issue());
  keys.verifying = [newer];
  expect(await verifying).toBe(false);
});
