import { isError } from '@conclave/wire';
import type { ClusterMember } from './member-table.ts';
import { checkUrl } from './member-url.ts';

/** Peer URLs by member name, as in `--initial-cluster`. */
export type InitialCluster = Readonly<Record<string, readonly string[]>>;

/** A member's configuration of the cluster that it bootstraps or joins. */
export interface InitialConfig {
  readonly name: string;
  readonly peerUrls: readonly string[];
  readonly initialCluster: InitialCluster;
}

/** A running cluster, as its members describe it to a new member. */
export interface ExistingCluster {
  readonly clusterId: bigint;
  readonly members: readonly Pick<ClusterMember, 'id' | 'peerUrls' | 'clientUrls'>[];
}

/** Thrown for an initial cluster that is invalid or does not match the running one. Messages begin with etcd's words. */
export class InitialClusterError extends Error {
  readonly code = 'initial-cluster-invalid';

  constructor(message: string) {
    super(message);
    this.name = 'InitialClusterError';
  }
}

/** @throws InitialClusterError when the configuration of a founder is invalid */
export function checkFounder({ name, peerUrls, initialCluster }: InitialConfig): void {
  const own = checkLocal(name, initialCluster);
  const unadvertised = own.filter((url) => !peerUrls.includes(url));
  if (unadvertised.length > 0) {
    const missing = unadvertised.map((url) => `${name}=${url}`).join();
    throw new InitialClusterError(`--initial-cluster has ${missing} but missing from --initial-advertise-peer-urls=${peerUrls.join()}`);
  }
  const unlisted = peerUrls.filter((url) => !own.includes(url));
  if (unlisted.length > 0) {
    const listed = peerUrls.map((url) => `${name}=${url}`).join();
    throw new InitialClusterError(`--initial-advertise-peer-urls has ${unlisted.join()} but missing from --initial-cluster=${listed}`);
  }
}

/**
 * Returns the ids of a new member in a running cluster, which knows it by its peer URLs.
 *
 * @throws InitialClusterError when the cluster does not match the configuration, or the member has run before and so has lost its data
 */
export function joinCluster(
  existing: ExistingCluster,
  { name, initialCluster }: InitialConfig,
): { readonly memberId: bigint; readonly clusterId: bigint } {
  const own = checkLocal(name, initialCluster);
  const described = Object.values(initialCluster);
  const fail = (why: string): never => {
    const members = existing.members.map(({ id, peerUrls }) => `{ID:${id.toString(16)} PeerURLs:[${peerUrls.join(' ')}]}`).join(' ');
    throw new InitialClusterError(`error validating peerURLs {ClusterID:${existing.clusterId.toString(16)} Members:[${members}]}: ${why}`);
  };
  if (described.length !== existing.members.length) fail('member count is unequal');
  for (const { id, peerUrls } of existing.members) {
    if (described.some((urls) => sameUrls(urls, peerUrls))) continue;
    fail(`PeerURLs: no match found for existing member (${id.toString(16)}, [${peerUrls.join(' ')}])`);
  }
  // Found: both sides have equally many members, each matches one, and no URL appears twice.
  const self = existing.members.find(({ peerUrls }) => sameUrls(own, peerUrls))!;
  refuseReturn(self);
  return { memberId: self.id, clusterId: existing.clusterId };
}

/**
 * Refuses to bootstrap a cluster again in which this member has already taken part: it has lost its data, with its votes and entries,
 * and must not return under its old id.
 *
 * @throws InitialClusterError
 */
export function refuseSecondFounding(existing: ExistingCluster, founder: { readonly memberId: bigint; readonly clusterId: bigint }): void {
  const known = existing.clusterId === founder.clusterId ? existing.members.find(({ id }) => id === founder.memberId) : undefined;
  if (known !== undefined) refuseReturn(known);
}

/** Tells how to replace a member whose data is lost, old or damaged. */
export function replacementCure(member: string): string {
  return (
    `To replace the member, run "conclave members remove ${member}" and "conclave members add NAME PEER-URL", start it on an empty ` +
    'data dir with the flags that this prints, and run "conclave members promote NAME". If no majority of the members is left, ' +
    'make a new cluster from a survivor or a backup with "conclave-server restore"'
  );
}

/** Refuses a member without data that has published its client URLs, and so has run before. */
function refuseReturn({ id, clientUrls }: ExistingCluster['members'][number]): void {
  if (clientUrls.length === 0) return;
  const member = id.toString(16);
  const cause = 'it has run before, but its data dir is empty. If its disk is not mounted or --data-dir is wrong, correct that';
  throw new InitialClusterError(`member ${member} has already been bootstrapped: ${cause}. ${replacementCure(member)}`);
}

function checkLocal(name: string, initialCluster: InitialCluster): readonly string[] {
  const urls = Object.values(initialCluster).flat();
  for (const [member, listed] of Object.entries(initialCluster)) for (const url of listed) checkInitialUrl(member, url);
  const own = Object.hasOwn(initialCluster, name) ? initialCluster[name] : undefined;
  if (own === undefined) throw new InitialClusterError(`couldn't find local name "${name}" in the initial cluster configuration`);
  if (new Set(urls).size !== urls.length) throw new InitialClusterError(`initial cluster ${shown(initialCluster)} has duplicate url`);
  return own;
}

function checkInitialUrl(member: string, url: string): void {
  try {
    checkUrl(url);
  } catch (error) {
    const remedy = url === '' ? `. Write the entry ${JSON.stringify(member)} as NAME=URL` : '';
    throw new InitialClusterError(`error setting up initial cluster: ${isError(error) ? error.message : String(error)}${remedy}`);
  }
}

/** Formats the cluster as in `--initial-cluster`, sorted. */
function shown(initialCluster: InitialCluster): string {
  const listed = Object.entries(initialCluster).flatMap(([name, urls]) => urls.map((url) => `${name}=${url}`));
  return listed.sort().join();
}

function sameUrls(some: readonly string[], others: readonly string[]): boolean {
  return [...some].sort().join() === [...others].sort().join();
}
