/**
 * Format of a request in the log: the data of a normal entry, or the context of an entry that changes the members. Each entry has
 * one request.
 *
 * Layout, all integers big endian, no padding:
 *
 * ```
 *  0  u8   format version, 1
 *  1  u8   kind
 *  2  u16  reserved, 0
 *  4  u32  length of the user name in bytes
 *  8  u64  member that received the request and answers the client
 * 16  u64  epoch: a random number for each start of that member
 * 24  u64  counter within the epoch
 * 32  u64  raft term the member was in when it proposed
 * 40  u64  auth revision at which the credentials were checked; 0 in the server's own requests
 * 48  ..   user name, UTF-8; empty without authentication
 *     ..   request: the etcdserverpb message as received, or a conclavepb message of a server; the kind determines its type
 * ```
 *
 * (member, epoch, counter) is the request id. After a restart, a member replays entries that it proposed before: their epoch
 * differs, so they do not answer new requests.
 *
 * A newer release may have written entries of a version or kind that is unknown here. Skipping them would make the state of this
 * member differ from that of the others, so {@link EntryFormatError} halts it.
 */

/**
 * The kinds of request in the log. `number` is stored: numbers start at 1, have no gaps and are never reused. `since` is the
 * entry version that introduced the kind: it is proposed only once all members support that version.
 */
const kinds = {
  put: { number: 1, since: 1 },
  deleteRange: { number: 2, since: 1 },
  txn: { number: 3, since: 1 },
  compaction: { number: 4, since: 1 },
  leaseGrant: { number: 5, since: 1 },
  leaseRevoke: { number: 6, since: 1 },
  memberAdd: { number: 7, since: 1 },
  memberPromote: { number: 8, since: 1 },
  memberRemove: { number: 9, since: 1 },
  memberUpdate: { number: 10, since: 1 },
  memberPublish: { number: 11, since: 1 },
  clusterVersion: { number: 12, since: 1 },
  alarm: { number: 13, since: 2 },
  authChange: { number: 14, since: 3 },
  authLogin: { number: 15, since: 3 },
  memberLimits: { number: 16, since: 3 },
  downgrade: { number: 17, since: 3 },
  diskAlarm: { number: 18, since: 3 },
  leaseCheckpoint: { number: 19, since: 4 },
  formatDowngrade: { number: 20, since: 4 },
} as const;

/**
 * Determines the type of the request message: a PutRequest for `put`, and so on. `memberAdd` has a MemberAddition, which includes
 * the id that the receiving member has chosen; `memberPublish` has a MemberPublication. `auth/auth-changes.ts` describes
 * `authChange`; `authLogin` has the SHA-256 digest of a simple token.
 * `downgrade` and `formatDowngrade` have no message, and only 0.8.0 and earlier propose them.
 * `diskAlarm` has the AlarmRequest of a member whose disk is full.
 * `lease/checkpoint.ts` describes `leaseCheckpoint`.
 */
export type RequestKind = keyof typeof kinds;

/** Kinds that change the members. They are the context of confChange entries; all others are normal entries. */
export type MembershipKind = 'memberAdd' | 'memberPromote' | 'memberRemove' | 'memberUpdate';

/** Entry version of this release: it can apply every kind up to this version. A release with new kinds raises it by one. */
export const entryVersion = 4;

/** Entry version that may be proposed before the members have decided on a cluster version. */
export const firstEntryVersion = 1;

/** Returns the entry version that introduced a kind. */
export function versionOf(kind: RequestKind): number {
  return kinds[kind].since;
}

/** Kinds by their number. */
const kindNames: readonly (RequestKind | undefined)[] = [undefined, ...(Object.keys(kinds) as RequestKind[])];

/** A request in the log. */
export interface LoggedRequest {
  readonly kind: RequestKind;
  /** The member that received the request. */
  readonly member: bigint;
  /** 0 to 2^53-1. */
  readonly epoch: number;
  /** 0 to 2^53-1. */
  readonly counter: number;
  /** Raft term in which it was proposed. A revoke or checkpoint of leases that is appended in a later term is refused. */
  readonly term: number;
  /** User name; empty without authentication. */
  readonly user: string;
  /** Auth revision at which the credentials were checked; 0 in the server's own requests. */
  readonly authRevision: number;
  /** Encoded request message. In a decoded entry, a view of the entry's bytes. */
  readonly body: Uint8Array;
}

/** Thrown for an entry that this release cannot apply. Ends the member. */
export class EntryFormatError extends Error {
  constructor(message: string) {
    super(message);
    this.name = 'EntryFormatError';
  }
}

const formatVersion = 1;
const headerBytes = 48;
const twoTo32 = 2 ** 32;

const textEncoder = new TextEncoder();
const textDecoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const noUser = new Uint8Array(0);

/**
 * Encodes an entry. The bytes may share a buffer with other entries.
 *
 * @throws RangeError for a number outside 0 to 2^53-1
 */
export function encodeEntry(request: LoggedRequest): Uint8Array {
  const user = request.user === '' ? noUser : textEncoder.encode(request.user);
  const bytes = allocate(headerBytes + user.length + request.body.length);
  const { high, low } = wordsOf(request.member);
  bytes[0] = formatVersion;
  bytes[1] = kinds[request.kind].number;
  writeWord(bytes, 4, user.length);
  writeWord(bytes, 8, high);
  writeWord(bytes, 12, low);
  writeNumber(bytes, 16, request.epoch);
  writeNumber(bytes, 24, request.counter);
  writeNumber(bytes, 32, request.term);
  writeNumber(bytes, 40, request.authRevision);
  bytes.set(user, headerBytes);
  bytes.set(request.body, headerBytes + user.length);
  return bytes;
}

/** @throws EntryFormatError for an entry that is invalid or of a newer release */
export function decodeEntry(bytes: Uint8Array): LoggedRequest {
  if (bytes.length < headerBytes) throw new EntryFormatError(`entry of ${bytes.length} bytes is shorter than its header`);
  if (bytes[0] !== formatVersion) throw new EntryFormatError(`entry has format version ${bytes[0]}, this program knows ${formatVersion}`);
  const kind = kindNames[bytes[1]!];
  if (kind === undefined) throw new EntryFormatError(`entry has kind ${bytes[1]}, which this program does not know`);
  if (bytes[2] !== 0 || bytes[3] !== 0) throw new EntryFormatError(`entry has reserved bits set: ${bytes[2]} ${bytes[3]}`);
  const bodyStart = headerBytes + readWord(bytes, 4);
  if (bodyStart > bytes.length) throw new EntryFormatError(`entry of ${bytes.length} bytes ends inside its user name`);
  return {
    kind,
    member: memberOf(readWord(bytes, 8), readWord(bytes, 12)),
    epoch: readNumber(bytes, 16, 'epoch'),
    counter: readNumber(bytes, 24, 'counter'),
    term: readNumber(bytes, 32, 'term'),
    user: readUser(bytes, bodyStart),
    authRevision: readNumber(bytes, 40, 'auth revision'),
    body: bytes.subarray(bodyStart),
  };
}

function readUser(bytes: Uint8Array, end: number): string {
  if (end === headerBytes) return '';
  try {
    return textDecoder.decode(bytes.subarray(headerBytes, end));
  } catch (cause) {
    throw new EntryFormatError(`user name of the entry is not UTF-8: ${String(cause)}`);
  }
}

function writeNumber(bytes: Uint8Array, offset: number, value: number): void {
  if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`${value} does not fit an entry's 53-bit field`);
  writeWord(bytes, offset, Math.floor(value / twoTo32));
  writeWord(bytes, offset + 4, value);
}

function readNumber(bytes: Uint8Array, offset: number, name: string): number {
  const value = readWord(bytes, offset) * twoTo32 + readWord(bytes, offset + 4);
  if (value > Number.MAX_SAFE_INTEGER) throw new EntryFormatError(`${name} of the entry exceeds 2^53-1`);
  return value;
}

// Reads and writes single bytes, and caches the last member id: a DataView and a bigint for each entry would cost more than the
// rest of the header.

/** Writes the low 32 bits of a whole number. */
function writeWord(bytes: Uint8Array, offset: number, value: number): void {
  const word = value | 0;
  bytes[offset] = word >>> 24;
  bytes[offset + 1] = word >>> 16;
  bytes[offset + 2] = word >>> 8;
  bytes[offset + 3] = word;
}

function readWord(bytes: Uint8Array, offset: number): number {
  return ((bytes[offset]! << 24) | (bytes[offset + 1]! << 16) | (bytes[offset + 2]! << 8) | bytes[offset + 3]!) >>> 0;
}

let lastMember = { id: 0n, high: 0, low: 0 };

function wordsOf(id: bigint): { readonly high: number; readonly low: number } {
  if (lastMember.id !== id) lastMember = { id, high: Number(id >> 32n), low: Number(id & 0xffffffffn) };
  return lastMember;
}

function memberOf(high: number, low: number): bigint {
  if (lastMember.high !== high || lastMember.low !== low) lastMember = { id: (BigInt(high) << 32n) | BigInt(low), high, low };
  return lastMember.id;
}

/** Bytes of a buffer that small entries share. A buffer for each entry would cost more than its encoding. */
const slabBytes = 64 * 1024;
const maxSharedBytes = 4 * 1024;
let slab = new Uint8Array(0);
let slabUsed = 0;

function allocate(length: number): Uint8Array {
  if (length > maxSharedBytes) return new Uint8Array(length);
  if (slabUsed + length > slab.length) {
    slab = new Uint8Array(slabBytes);
    slabUsed = 0;
  }
  slabUsed += length;
  return slab.subarray(slabUsed - length, slabUsed);
}
