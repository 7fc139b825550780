import { Charts } from '../charts.tsx';
import { useFeed, type View } from '../connection.ts';
import { FindingsAbout } from '../findings.tsx';
import { count, elapsed, number, size } from '../format.ts';
import { Badge, Card, Detail, Facts, Heading, Loaded, Meter, Muted, Time } from '../parts.tsx';
import { linkTo } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Table } from '../table.tsx';
import { TimeLeft } from '../time-left.tsx';

export const clusterScreen: Screen = {
  title: 'Cluster',
  icon: 'M8 1.5l5.5 3.2v6.6L8 14.5l-5.5-3.2V4.7zM8 8v6.5M8 8l5.5-3.3M8 8 2.5 4.7',
  Content: Cluster,
};

function Cluster() {
  const answer = useFeed('cluster', {});
  const leases = useFeed('leases', {});
  return (
    <>
      <Heading title="Cluster" badge={answer.value?.clusterId && <Muted>id {answer.value.clusterId}</Muted>} />
      <FindingsAbout area="cluster" />
      <Loaded answer={answer}>
        {(cluster) => (
          <>
            <Summary cluster={cluster} />
            <Members cluster={cluster} />
            <Machines cluster={cluster} />
          </>
        )}
      </Loaded>
      <Charts kind="cluster" />
      <Card
        title="Leases"
        note={
          leases.value &&
          (leases.value.count > leases.value.leases.length
            ? `${leases.value.leases.length} of ${number(leases.value.count)}`
            : number(leases.value.count))
        }
      >
        <Loaded answer={leases}>{(list) => <Leases list={list} />}</Loaded>
      </Card>
    </>
  );
}

function Summary({ cluster: { members, quotaBytes, alarms, revision, compactRevision } }: { cluster: View<'cluster'> }) {
  const used = Math.max(0, ...members.map(({ quotaUsedBytes }) => quotaUsedBytes ?? 0));
  const isKnown = members.some(({ revision }) => revision !== null);
  const share = used / (quotaBytes ?? Number.POSITIVE_INFINITY);
  return (
    <Card>
      <Facts
        facts={{
          Members: `${members.filter(({ isReachable }) => isReachable).length} of ${members.length} reachable`,
          Quota:
            quotaBytes === null ? (
              <Muted>not reported</Muted>
            ) : (
              <Meter total={quotaBytes} parts={[[share > 0.9 ? 'critical' : share > 0.7 ? 'warning' : 'info', used]]}>
                {size(used)} of {size(quotaBytes)}
              </Meter>
            ),
          Revision: isKnown ? number(Number(revision)) : <Muted>unknown</Muted>,
          'Compacted up to':
            compactRevision === null ? (
              <Muted>unknown</Muted>
            ) : Number(compactRevision) > 0 ? (
              number(Number(compactRevision))
            ) : (
              'never compacted'
            ),
          Alarms:
            alarms.length === 0 ? (
              isKnown ? (
                'none'
              ) : (
                <Muted>unknown</Muted>
              )
            ) : (
              <Badge tone="critical">{[...new Set(alarms.map(({ type }) => type))].join(', ')}</Badge>
            ),
        }}
      />
    </Card>
  );
}

function Members({ cluster: { members } }: { cluster: View<'cluster'> }) {
  const known = (value: number | null, format: (value: number) => string) => (value === null ? <Muted>unknown</Muted> : format(value));
  return (
    <Card title="Members">
      <Table
        label="Members"
        rows={members}
        idOf={({ id, clientUrls }) => `${id} ${clientUrls}`}
        empty="No member is reachable."
        columns={[
          {
            title: 'Member',
            kind: 'name',
            cell: ({ id, name, clientUrls }) => (
              <>
                {name || 'not started'} <Muted>{id}</Muted>
                <Detail>{clientUrls.join(', ')}</Detail>
              </>
            ),
          },
          {
            title: 'Role',
            cell: ({ role, isReachable, error }) => (
              <>
                {isReachable ? (
                  <Badge tone={role === 'leader' ? 'good' : 'plain'}>{role}</Badge>
                ) : (
                  <Badge tone="critical">unreachable</Badge>
                )}
                {error && <Detail>{error}</Detail>}
              </>
            ),
          },
          { title: 'Lag', kind: 'number', cell: ({ lag }) => known(lag, (entries) => count(entries, 'entry', 'entries')) },
          { title: 'Size', kind: 'number', cell: ({ sizeBytes }) => known(sizeBytes, size) },
          { title: 'In use', kind: 'number', cell: ({ sizeInUseBytes }) => known(sizeInUseBytes, size) },
          { title: 'Latency', kind: 'number', cell: ({ latencyMs }) => known(latencyMs, elapsed) },
          members.some(({ release }) => release) && { title: 'Release', cell: ({ release }) => release },
          { title: 'etcd version', cell: ({ version }) => version },
          members.some(({ certificateExpiresAt }) => certificateExpiresAt) && {
            title: 'Certificate expires',
            cell: ({ certificateExpiresAt }) => <Time at={certificateExpiresAt} />,
          },
        ]}
      />
    </Card>
  );
}

function Machines({ cluster: { machines = [] } }: { cluster: View<'cluster'> }) {
  if (machines.length === 0) return null;
  return (
    <Card title="Machines">
      <Table
        label="Machines"
        rows={machines}
        idOf={({ address }) => address}
        empty="No machine is reachable."
        columns={[
          { title: 'Machine', kind: 'name', cell: ({ address }) => address },
          {
            title: 'State',
            cell: ({ state, message }) => (
              <>
                <Badge tone={state === 'serving' ? 'good' : state === null || state === 'stopped' ? 'critical' : 'warning'}>
                  {state ?? 'unreachable'}
                </Badge>
                {state !== 'serving' && <Detail>{message}</Detail>}
              </>
            ),
          },
          { title: 'Release', cell: ({ release }) => release },
          {
            title: 'Latest backup',
            cell: ({ backup }) => (
              <>
                {backup?.latestAt ? <Time at={backup.latestAt} /> : <Muted>none</Muted>}
                {backup?.failure && <Detail>{backup.failure}</Detail>}
              </>
            ),
          },
        ]}
      />
    </Card>
  );
}

function Leases({ list: { leases, at } }: { list: View<'leases'> }) {
  return (
    <Table
      label="Leases"
      rows={leases}
      idOf={({ id }) => id}
      empty="No leases. Locks, elections and registrations take one."
      columns={[
        { title: 'Lease', kind: 'name', cell: ({ id }) => <code>{id}</code> },
        { title: 'Expires in', cell: (lease) => <TimeLeft {...lease} at={at} /> },
        {
          title: 'Keys',
          cell: ({ keys: [first], keyCount }) =>
            first === undefined ? (
              <Muted>none</Muted>
            ) : (
              <>
                <a href={linkTo('keys', { key: first })}>{first}</a> {keyCount > 1 && <Muted>and {number(keyCount - 1)} more</Muted>}
              </>
            ),
        },
      ]}
    />
  );
}
