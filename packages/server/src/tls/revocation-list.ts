import { pemBlocks } from './pem.ts';

/**
 * The serial numbers in a file of certificate revocation lists (RFC 5280, section 5.1), as DER or PEM. As in etcd, the file is
 * trusted: neither its signature nor its dates are checked.
 */
export class RevocationList {
  readonly #serials = new Set<string>();

  /** @throws Error if the file is anything else, or incomplete */
  constructor(file: Buffer) {
    const blocks = pemBlocks(file, 'X509 CRL');
    const lists = elementsOf(blocks.length > 0 ? Buffer.concat(blocks) : file);
    if (lists.length === 0) throw malformed();
    for (const list of lists) {
      for (const entry of entriesOf(list)) {
        const [serial] = fieldsOf(entry);
        if (serial?.tag !== integerTag) throw malformed();
        this.#serials.add(serial.contents.toString('hex').replace(/^0+/, ''));
      }
    }
  }

  /** @param serial in hexadecimal, as Node shows it */
  has(serial: string): boolean {
    if (!serial.startsWith('-')) return this.#serials.has(serial.toLowerCase().replace(/^0+/, ''));
    // Some old CAs issue negative numbers, which DER stores as the shortest two's complement.
    const value = -BigInt(`0x${serial.slice(1)}`);
    const bytes = Math.floor((~value).toString(2).length / 8) + 1;
    return this.#serials.has(BigInt.asUintN(8 * bytes, value).toString(16));
  }
}

interface Element {
  readonly tag: number;
  readonly contents: Buffer;
}

const integerTag = 0x02;
const sequenceTag = 0x30;
const timeTags = [0x17, 0x18];

/** Returns the revoked certificates: the only sequence after the time of issue, which an empty list omits. */
function entriesOf(list: Element): readonly Element[] {
  const fields = fieldsOf(fieldsOf(list)[0]);
  const issuedAt = fields.findIndex(({ tag }) => timeTags.includes(tag));
  if (issuedAt < 0) throw malformed();
  const entries = fields.slice(issuedAt).find(({ tag }) => tag === sequenceTag);
  return entries === undefined ? [] : fieldsOf(entries);
}

function fieldsOf(element: Element | undefined): readonly Element[] {
  if (element?.tag !== sequenceTag) throw malformed();
  return elementsOf(element.contents);
}

/** Splits DER into its elements. A general ASN.1 parser would block the member for seconds on a long list. */
function elementsOf(bytes: Buffer): readonly Element[] {
  const elements: Element[] = [];
  for (let at = 0; at < bytes.length;) {
    const size = bytes[at + 1] ?? 0;
    const sizeBytes = Math.max(0, size - 0x80);
    const start = at + 2 + sizeBytes;
    if (size === 0x80 || sizeBytes > 4 || start > bytes.length) throw malformed();
    const end = start + (sizeBytes === 0 ? size : bytes.readUIntBE(at + 2, sizeBytes));
    if (end > bytes.length) throw malformed();
    elements.push({ tag: bytes.readUInt8(at), contents: bytes.subarray(start, end) });
    at = end;
  }
  return elements;
}

function malformed(): Error {
  return new Error('expected a whole certificate revocation list, as DER or as PEM with the line "-----BEGIN X509 CRL-----"');
}
