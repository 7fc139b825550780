/**
 * The start of a connection between members. The side that dials sends a hello with the purpose of the connection. The other side
 * answers with a welcome, or refuses with a reason and ends the connection. Both are bodies of frames. Data of another protocol,
 * such as HTTP or TLS, is not a frame of this size.
 *
 * Encryption and authentication are left to TLS, which comes before the hello at an https URL. The ids in a hello protect
 * from mistakes, such as a member of another cluster or a reassigned address, but not from intruders.
 */
import type { MemberId } from '@conclave/raft';
import { BinaryReader, type BinaryWriter, PeerFormatError } from './binary.ts';
import type { ClusterDescription, MemberDescription } from './network.ts';

/**
 * Increased when frames change. New kinds and types within packets depend on the cluster version instead. Hello
 * and welcome may get new fields at their end but never lose any, so that members of different versions can still
 * tell each other why they refuse.
 */
const protocolVersion = 1;
const magic = 0x636e_636c_7665_7072n;

/** Maximum length of a hello or a welcome. */
export const handshakeBytesMax = 64;
/** Maximum length of the description of a cluster. */
export const descriptionBytesMax: number = 1024 * 1024;
const membersMax = 1024;
const urlsMax = 64;

const purposes = ['control', 'bulk', 'describe'] as const;
/** The purpose of a connection: one of the two channels for packets, or a request for the description of the cluster. */
export type Purpose = (typeof purposes)[number];

const verdicts = ['welcome', 'anotherVersion', 'anotherCluster', 'anotherMember', 'full'] as const;
export type Verdict = (typeof verdicts)[number];

export interface Hello {
  readonly version: number;
  readonly purpose: Purpose;
  /** 0 if the purpose is `describe`, like the ids. */
  readonly clusterId: bigint;
  readonly from: MemberId;
  /** The member that the dialling side wants to reach. */
  readonly to: MemberId;
}

export interface Welcome {
  readonly version: number;
  readonly verdict: Verdict;
  /** Cluster and id of the member that was dialled. */
  readonly clusterId: bigint;
  readonly member: MemberId;
}

export function writeHello(writer: BinaryWriter, hello: Omit<Hello, 'version'>): void {
  writer.id(magic);
  writer.byte(protocolVersion);
  writer.byte(purposes.indexOf(hello.purpose));
  writer.id(hello.clusterId);
  writer.id(hello.from);
  writer.id(hello.to);
}

/** @throws PeerFormatError */
export function readHello(body: Uint8Array): Hello {
  const reader = opened(body);
  const hello: Hello = {
    version: reader.byte(),
    purpose: named(purposes, reader.byte()),
    clusterId: reader.id(),
    from: reader.id(),
    to: reader.id(),
  };
  return hello;
}

export function writeWelcome(writer: BinaryWriter, welcome: Omit<Welcome, 'version'>): void {
  writer.id(magic);
  writer.byte(protocolVersion);
  writer.byte(verdicts.indexOf(welcome.verdict));
  writer.id(welcome.clusterId);
  writer.id(welcome.member);
}

/** @throws PeerFormatError */
export function readWelcome(body: Uint8Array): Welcome {
  const reader = opened(body);
  const welcome: Welcome = {
    version: reader.byte(),
    verdict: named(verdicts, reader.byte()),
    clusterId: reader.id(),
    member: reader.id(),
  };
  return welcome;
}

/** Returns the verdict of the member `self` on a hello. */
export function verdictOn(hello: Hello, self: MemberId, clusterId: bigint): Verdict {
  if (hello.version !== protocolVersion) return 'anotherVersion';
  if (hello.purpose === 'describe') return 'welcome';
  if (hello.clusterId !== clusterId) return 'anotherCluster';
  return hello.to === self && hello.from !== self ? 'welcome' : 'anotherMember';
}

function opened(body: Uint8Array): BinaryReader {
  const reader = new BinaryReader(body);
  if (reader.id() !== magic) throw new PeerFormatError('this is not the protocol between members');
  return reader;
}

function named<T>(names: readonly T[], at: number): T {
  const name = names[at];
  if (name === undefined) throw new PeerFormatError(`a handshake has the unknown value ${at}`);
  return name;
}

export function writeDescription(writer: BinaryWriter, { clusterId, members }: ClusterDescription): void {
  writer.id(clusterId);
  writer.count(membersMax, members.length);
  for (const { id, name, peerUrls, clientUrls, isLearner } of members) {
    writer.id(id);
    writer.text(name);
    for (const urls of [peerUrls, clientUrls]) {
      writer.count(urlsMax, urls.length);
      for (const url of urls) writer.text(url);
    }
    writer.flag(isLearner);
  }
}

/** @throws PeerFormatError */
export function readDescription(body: Uint8Array): ClusterDescription {
  const reader = new BinaryReader(body);
  const readUrls = (): string[] => reader.list(urlsMax, () => reader.text());
  const readMember = (): MemberDescription => ({
    id: reader.id(),
    name: reader.text(),
    peerUrls: readUrls(),
    clientUrls: readUrls(),
    isLearner: reader.flag(),
  });
  const description: ClusterDescription = { clusterId: reader.id(), members: reader.list(membersMax, readMember) };
  reader.end();
  return description;
}
