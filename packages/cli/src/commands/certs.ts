import type { X509Certificate } from 'node:crypto';
import { chmod, chown, stat } from 'node:fs/promises';
import { isIP } from 'node:net';
import { basename } from 'node:path';
import type { Authority } from '@conclave/server/internal/certificate';
import { type Command, confirmOptions, dryRunOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { writeWhole } from '../files.ts';
import { parseCount } from '../values.ts';

const dayMs = 86_400_000;
/** Allows for the clock of another machine. */
const backdatedMs = 3_600_000;

const nameArgument = {
  '<name>': { help: 'Common name, and the name of the files NAME.pem and NAME.key. It may begin with a folder', parse: parseName },
};

const authority: Command<{ name: string; days: number }> = {
  name: 'authority',
  summary: 'Make a certificate authority (CA) that signs certificates',
  details: ['Keep its key on your own machine: whoever has it can act as any user or member. A CA is never overwritten.'],
  examples: [['Make the CA for clients', 'conclave certs authority client-ca']],
  arguments: nameArgument,
  options: { '--days <days>': { help: 'Days for which it is valid', default: '3650', parse: parseDays }, ...dryRunOption },
  async run({ name, days }, cli) {
    const [existing] = await existingFiles(name);
    if (existing !== undefined) throw new Failure('conflict', `${existing} exists already: choose another name, or delete it`);
    if (cli.isDryRun(`This writes ${name}.pem and ${name}.key.`, { name })) return;
    await write({ name, days, hosts: [], signer: undefined }, cli);
  },
};

const issue: Command<{ name: string; authority?: string; host?: string[]; days: number }> = {
  name: 'issue',
  summary: 'Make or renew the certificate of a member or a user',
  details: [
    'A member needs --host for each address and name by which it is reached. The common name of a client is its user name.',
    'A renewal keeps the owner and the group of the files, and what the group may do.',
  ],
  examples: [
    ['For a member', 'conclave certs issue m1 --authority client-ca --host 10.0.0.1'],
    ['For a user', 'conclave certs issue root --authority client-ca'],
  ],
  arguments: nameArgument,
  options: {
    '--authority <name>': 'CA that signs, from the files NAME.pem and NAME.key. Required',
    '--host <host>': { help: 'IP address or host name of a member', isRepeatable: true, parse: parseHost },
    '--days <days>': { help: 'Days for which it is valid, at most those of the CA', default: '365', parse: parseDays },
    ...confirmOptions,
  },
  async run({ name, authority: signerName, host: hosts = [], days }, cli) {
    if (signerName === undefined) throw new Failure('usage', 'pass --authority', '"conclave certs authority NAME" makes one.');
    const signer = await readAuthority(signerName.replace(/\.(pem|key)$/, ''), cli);
    const existing = await existingFiles(name);
    const earlier = existing.includes(`${name}.pem`) ? await readCertificate(`${name}.pem`, cli).catch(() => undefined) : undefined;
    if (earlier?.ca === true) throw new Failure('conflict', `${name}.pem is an authority, which is never overwritten: choose another name`);
    const plan = [
      `This ${existing.length === 0 ? 'writes' : 'replaces'} ${name}.pem and ${name}.key, for ${hosts.join(', ') || 'a client'}.`,
      earlier?.subjectAltName !== undefined && `The present certificate is for ${earlier.subjectAltName}.`,
    ];
    if ((existing.length > 0 || cli.options.dryRun === true) && !(await cli.confirm('Replace them?', plan, { name, hosts }))) return;
    await write({ name, days, hosts, signer }, cli);
  },
};

export const certs: Command = {
  name: 'certs',
  summary: 'Make CAs and certificates for TLS',
  details: ['It works on files, and needs no store. Keys are P-256, have no passphrase, and can be read only by their owner.'],
  examples: [
    ['Make a CA', 'conclave certs authority client-ca'],
    ['Make or renew a certificate', 'conclave certs issue m1 --authority client-ca --host 10.0.0.1'],
  ],
  verbs: [authority, issue],
};

interface Order {
  readonly name: string;
  readonly days: number;
  readonly hosts: readonly string[];
  readonly signer: Authority | undefined;
}

async function write({ name, days, hosts, signer }: Order, cli: Context): Promise<void> {
  const { issueCertificate } = await import('@conclave/server/internal/certificate');
  // A certificate holds whole seconds, and the output must name the same time.
  const now = Math.floor(Date.now() / 1_000) * 1_000;
  const notAfter = new Date(
    Math.min(now + days * dayMs, signer === undefined ? Number.POSITIVE_INFINITY : Date.parse(signer.certificate.validTo)),
  );
  if (notAfter.getTime() <= now) throw new Failure('usage', 'the authority has expired: make a new one');
  const { cert, key } = issueCertificate({
    commonName: basename(name),
    hosts,
    isAuthority: signer === undefined,
    notBefore: new Date(now - backdatedMs),
    notAfter,
    authority: signer,
  });
  const certFile = `${name}.pem`;
  const keyFile = `${name}.key`;
  const expiresAt = notAfter.toISOString();
  // Both files are complete before either gets its name, so that a failure leaves the earlier pair.
  await writeWhole(keyFile, [key], async (written) => {
    await keepAccess(written, keyFile, 0o600);
    await writeWhole(certFile, [cert], (other) => keepAccess(other, certFile, 0o644));
  });
  cli.show({ certFile, keyFile, hosts, expiresAt }, `Wrote ${certFile} and ${keyFile}, valid until ${expiresAt.slice(0, 10)}.`);
}

/** Lets the server that could read a file also read its replacement. */
async function keepAccess(written: string, path: string, mode: number): Promise<void> {
  const earlier = await stat(path).catch(() => undefined);
  const own = await stat(written);
  await chmod(written, mode | ((earlier?.mode ?? 0) & 0o060)).catch((error: NodeJS.ErrnoException) => {
    // The file is our own, so these codes mean a file system without modes.
    if (!['EPERM', 'ENOTSUP', 'ENOSYS'].includes(error.code ?? '')) throw error;
  });
  if (earlier === undefined || (earlier.uid === own.uid && earlier.gid === own.gid)) return;
  await chown(written, earlier.uid, earlier.gid).catch(() => {
    throw new Failure(
      'failed',
      `cannot keep the owner and the group of ${path}, so nothing was changed: run this as root, or delete the file`,
    );
  });
}

async function readAuthority(name: string, cli: Context): Promise<Authority> {
  const certificate = await readCertificate(`${name}.pem`, cli);
  const text = await cli.readText(`${name}.key`);
  if (!certificate.ca) throw new Failure('usage', `${name}.pem is not the certificate of an authority`);
  try {
    // The empty passphrase keeps OpenSSL from asking for one.
    const key = (await import('node:crypto')).createPrivateKey({ key: text, passphrase: '' });
    if (certificate.checkPrivateKey(key)) return { certificate, key };
  } catch {
    throw new Failure('usage', `${name}.key is not a private key in PEM without a passphrase`);
  }
  throw new Failure('usage', `${name}.key does not belong to ${name}.pem`);
}

async function readCertificate(path: string, cli: Context): Promise<X509Certificate> {
  const text = await cli.readText(path);
  try {
    return new (await import('node:crypto')).X509Certificate(text);
  } catch {
    throw new Failure('usage', `${path} is not a certificate in PEM`);
  }
}

async function existingFiles(name: string): Promise<string[]> {
  const found = await Promise.all(
    [`${name}.pem`, `${name}.key`].map((path) =>
      stat(path).then(
        () => [path],
        () => [],
      ),
    ),
  );
  return found.flat();
}

function parseName(text: string): string {
  if (/^$|\/$|\.(pem|key)$/.test(text) || basename(text).length > 64)
    throw new Error('it must have 1 to 64 characters, without .pem or .key');
  return text;
}

function parseHost(text: string): string {
  if ((isIP(text) !== 0 && !text.includes('%')) || /^(?![\d.]+$)(\*\.)?[\w-]+(\.[\w-]+)*$/.test(text)) return text;
  throw new Error(`"${text}" is not one IP address or host name, without a scheme or port`);
}

function parseDays(text: string): number {
  if (parseCount(text) > 36_500) throw new Error('it must be at most 36500');
  return Number(text);
}
