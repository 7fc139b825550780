import { isError } from '@conclave/wire';
import { type FoundingConfig, foundersOf, type MemberIdentity } from './founders.ts';
import { type ExistingCluster, InitialClusterError, type InitialConfig, joinCluster, refuseSecondFounding } from './initial-cluster.ts';

export interface FirstStart extends FoundingConfig {
  /** `new`: the member is a founder. `existing`: it was added to a running cluster. */
  readonly initialClusterState: 'new' | 'existing';
}

/** Asks the members at these peer URLs for their cluster. Rejects if none answers. */
export type DescribeCluster = (peerUrls: readonly string[]) => Promise<ExistingCluster>;

/**
 * Returns the ids of a member that has no data yet: those of a founder, or those that the cluster gave it when it was added.
 *
 * @param describeCluster undefined: the member cannot reach others
 * @throws InitialClusterError when the configuration does not fit the cluster; TypeError when a member that joins has no network
 */
export async function firstIdentity(config: FirstStart, describeCluster: DescribeCluster | undefined): Promise<MemberIdentity> {
  const others = Object.entries(config.initialCluster).flatMap(([name, urls]) => (name === config.name ? [] : urls));
  if (config.initialClusterState === 'existing') {
    if (describeCluster === undefined) throw new TypeError('a member that joins a cluster needs the option listenPeers');
    return joinFirst(describeCluster, others, config);
  }
  const { identity } = foundersOf(config);
  const cluster = others.length === 0 ? undefined : await describeCluster?.(others).catch(() => undefined);
  if (cluster !== undefined) refuseSecondFounding(cluster, identity);
  return identity;
}

/** Asks one member after the other: members that lag behind may not know of the new member yet. */
async function joinFirst(describeCluster: DescribeCluster, urls: readonly string[], config: InitialConfig): Promise<MemberIdentity> {
  const failures = ['cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs'];
  let problem: InitialClusterError | undefined;
  for (const url of urls) {
    const existing = await describeCluster([url]).catch(
      (error: unknown) => void failures.push(isError(error) ? error.message : String(error)),
    );
    if (existing === undefined) continue;
    try {
      return joinCluster(existing, config);
    } catch (error) {
      if (!(error instanceof InitialClusterError)) throw error;
      problem = error;
    }
  }
  throw problem ?? new InitialClusterError(failures.join('; '));
}
