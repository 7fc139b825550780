import { describe, expect, it } from 'vitest';
import { checkFounder, type InitialCluster, InitialClusterError, joinCluster, refuseSecondFounding } from './initial-cluster.ts';

const url = (port: number): string => `http://127.0.0.1:${port}`;

// Messages are those of etcd.
describe('a founder', () => {
  const cases: readonly [InitialCluster, readonly string[], string][] = [
    [{ b: [url(1)] }, [url(1)], 'couldn\'t find local name "a" in the initial cluster configuration'],
    [{}, [url(1)], 'couldn\'t find local name "a" in the initial cluster configuration'],
    [{ a: [url(9)] }, [url(1)], `--initial-cluster has a=${url(9)} but missing from --initial-advertise-peer-urls=${url(1)}`],
    [
      { a: [url(1)] },
      [url(1), url(5)],
      `--initial-advertise-peer-urls has ${url(5)} but missing from --initial-cluster=a=${url(1)},a=${url(5)}`,
    ],
    [{ b: [url(1)], a: [url(1)] }, [url(1)], `initial cluster a=${url(1)},b=${url(1)} has duplicate url`],
    [{ a: [url(1)], b: ['foo'] }, [url(1)], 'error setting up initial cluster: URL scheme must be http, https, unix, or unixs: foo'],
    [
      { a: [''] },
      [url(1)],
      'error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "". Write the entry "a" as NAME=URL',
    ],
  ];

  it.each(cases)('of the cluster %j with the URLs %j is refused with etcd’s error', (initialCluster, peerUrls, message) => {
    expect(() => checkFounder({ name: 'a', peerUrls, initialCluster })).toThrow(new InitialClusterError(message));
  });

  it('named like a property of every object is refused', () => {
    expect(() => checkFounder({ name: 'constructor', peerUrls: [], initialCluster: {} })).toThrow(InitialClusterError);
  });

  it('may list its URLs in any order', () => {
    checkFounder({ name: 'a', peerUrls: [url(1), url(2)], initialCluster: { a: [url(2), url(1)], b: [url(3)] } });
  });
});

describe('a member that joins', () => {
  const existing = {
    clusterId: 7n,
    members: [
      { id: 1n, peerUrls: [url(1)], clientUrls: [] },
      { id: 2n, peerUrls: [url(2), url(3)], clientUrls: [] },
    ],
  };
  const join = (name: string, initialCluster: InitialCluster) => joinCluster(existing, { name, peerUrls: [], initialCluster });

  it('gets the id that the cluster has for its peer URLs, in any order', () => {
    expect(join('new', { old: [url(1)], new: [url(3), url(2)] })).toEqual({ memberId: 2n, clusterId: 7n });
  });

  it('is refused with the cure if it has run before, and so has lost its data', () => {
    const members = [{ id: 10n, peerUrls: [url(1)], clientUrls: [url(9)] }];
    expect(() => joinCluster({ clusterId: 7n, members }, { name: 'a', peerUrls: [], initialCluster: { a: [url(1)] } })).toThrow(
      /^member a has already been bootstrapped: .*"conclave members remove a"/,
    );
  });

  it.each([
    ['a cluster of another size', 'new', { new: [url(2), url(3)] }, /^error validating peerURLs .*: member count is unequal$/],
    ['other URLs', 'new', { old: [url(1)], new: [url(2), url(4)] }, /: PeerURLs: no match found for existing member \(2, \[http:/],
    ['no member of its name', 'other', { old: [url(1)], new: [url(2), url(3)] }, /^couldn't find local name "other"/],
    ['URLs that stand twice', 'new', { old: [url(1)], new: [url(1)] }, /has duplicate url$/],
  ])('is refused with %s', (_, name, initialCluster: InitialCluster, message) => {
    expect(() => join(name, initialCluster)).toThrow(message);
  });
});

describe('a founder without data', () => {
  const member = (clientUrls: string[]) => ({ id: 10n, peerUrls: [], clientUrls });
  const founder = { memberId: 10n, clusterId: 7n };

  it('is refused by a cluster in which it has taken part', () => {
    expect(() => refuseSecondFounding({ clusterId: 7n, members: [member([url(1)])] }, founder)).toThrow(
      'member a has already been bootstrapped',
    );
  });

  it.each([
    ['that it has not joined yet', { clusterId: 7n, members: [member([])] }],
    ['of another id', { clusterId: 8n, members: [member([url(1)])] }],
    ['that has no member of its id', { clusterId: 7n, members: [{ id: 11n, peerUrls: [], clientUrls: [url(1)] }] }],
  ])('is accepted despite a cluster %s', (_, existing) => {
    expect(() => refuseSecondFounding(existing, founder)).not.toThrow();
  });
});
