import type { AppHealth, AppHolding, HiddenPart } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import type { Excerpt, HoldingRow } from '../../src/views/apps.ts';
import { AbsenceBadge } from '../absence.tsx';
import { useFeed, useIsOld, type View } from '../connection.ts';
import { Findings, Losses } from '../findings.tsx';
import { count, cut, number } from '../format.ts';
import { History } from '../history.tsx';
import { Availability, Badge, Card, Chips, Detail, Empty, Facts, Heading, Loaded, Muted, Notice, Time, type Tone } from '../parts.tsx';
import { linkTo, linkWith, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

type Summary = View<'apps'>['rows'][number];
type App = NonNullable<View<'app'>['app']>;

const example = `const identity = { application: 'cart', version: '1.4.2' };
const client = await connect('127.0.0.1:2379', { identity });
await register(client, 'cart', { address: '10.0.0.7:8080' });`;

const healths: Readonly<Record<AppHealth, readonly [Tone, string]>> = {
  critical: ['critical', 'Critical'],
  warning: ['warning', 'Warning'],
  unknown: ['plain', 'Unknown'],
  healthy: ['good', 'Healthy'],
  stopped: ['plain', 'Stopped'],
};

const kinds: Readonly<Record<AppHolding['kind'], readonly [screen: string, label: string]>> = {
  lock: ['locks', 'Lock'],
  leadership: ['leaders', 'Leadership'],
  semaphore: ['semaphores', 'Semaphore'],
  shards: ['shards', 'Shards'],
  barrier: ['barriers', 'Barrier'],
};

export const appsScreen: Screen = {
  title: 'Apps',
  icon: 'M2.5 2.5h4.25v4.25H2.5zM9.25 2.5h4.25v4.25H9.25zM2.5 9.25h4.25v4.25H2.5zM9.25 9.25h4.25v4.25H9.25z',
  Content: Apps,
};

function Apps() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('apps', {}, useWindow());
  const { total = 0, troubled = 0 } = answer.value ?? {};
  const tally = `${count(total, 'application')}${troubled > 0 ? `, ${number(troubled)} in trouble` : ''}`;
  return (
    <>
      <Heading title="Apps" badge={total > 0 && <Muted>{tally}</Muted>}>
        <Toggle label="Only with trouble" />
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={answer}>
        {(list) => (
          <>
            <Hidden {...list} />
            {list.total > 0 && (
              <Card>
                <Table
                  label="Applications"
                  rows={list.rows}
                  idOf={({ name }) => name}
                  columns={[
                    { title: 'Application', kind: 'name', cell: ({ name }) => <a href={linkTo('apps', { name })}>{name}</a> },
                    { title: 'Health', kind: 'wide', cell: (app) => <Verdict app={app} /> },
                    { title: 'Processes', kind: 'number', cell: ({ counts }) => number(counts.processes) },
                    { title: 'Instances', cell: (app) => <Available app={app} /> },
                    { title: 'Versions', cell: (app) => <Versions app={app} /> },
                    { title: 'Work', cell: workOf },
                  ]}
                />
                <Pager list={list} />
              </Card>
            )}
            {list.total === 0 && !list.isPending && list.hidden.length === 0 && (
              <Empty title="No application uses the store" code={example}>
                An application appears here when one of its processes registers, holds a lock, runs a job or consumes a queue.
              </Empty>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('app', { name }, useWindow());
  const summary = answer.value?.app;
  return (
    <>
      <Heading title={name} path={[['Apps', linkTo('apps')]]} badge={summary && <Health app={summary} />}>
        <Search label="Filter by host, version or name" />
      </Heading>
      <Loaded answer={answer}>
        {({ app, hidden, isPending }) => (
          <>
            <Hidden hidden={hidden} isPending={isPending} />
            {app === null && !isPending && hidden.every(({ area }) => area === 'changes') && (
              <Notice tone="warning">
                The store shows nothing of this application. Either all its processes have ended, or the name is wrong.
              </Notice>
            )}
            {app !== null && <Parts app={app} isPending={isPending} hidden={hidden} />}
          </>
        )}
      </Loaded>
    </>
  );
}

function Parts({ app, isPending, hidden }: { app: App; isPending: boolean; hidden: readonly HiddenPart[] }) {
  const { findings, counts, history } = app;
  const areChangesUnknown = hidden.some(({ area }) => area === 'changes');
  return (
    <>
      <Card>
        <Facts
          facts={{
            Processes: number(counts.processes),
            ...(counts.instances + app.emptyServices.rows.length > 0 && { 'Healthy instances': <Available app={app} hasService /> }),
            ...(app.versions.length > 0 && { Versions: <Versions app={app} /> }),
            'Last change': history.changes[0] ? (
              <Time at={history.changes[0].at} />
            ) : (
              <Muted>{isPending ? '…' : areChangesUnknown ? 'unknown' : 'none recently'}</Muted>
            ),
          }}
        />
      </Card>
      <Findings findings={findings} />
      <Losses notices={app.losses ?? []} />
      <Instances app={app} />
      <Processes app={app} />
      <Holdings app={app} />
      <AbsentGroups app={app} />
      <Jobs app={app} />
      <Queues app={app} />
      <Settings app={app} />
      <Card title="Latest changes" tools={<a href={linkTo('changes')}>All changes</a>}>
        {history.changes.length > 0 ? (
          <History list={history} />
        ) : (
          !isPending && (
            <p class="none">{areChangesUnknown ? 'The changes could not be read.' : 'No recent change concerns this application.'}</p>
          )
        )}
      </Card>
    </>
  );
}

/** Says which parts of the store the answer lacks. */
function Hidden({ hidden, isPending }: { hidden: readonly HiddenPart[]; isPending: boolean }) {
  const denied = hidden.filter(({ isDenied }) => isDenied);
  const unread = hidden.filter(({ isUnread }) => isUnread);
  const failed = isPending ? [] : hidden.filter(({ isDenied }) => !isDenied);
  const areasOf = (parts: readonly HiddenPart[]): string => parts.map(({ area }) => area).join(', ');
  return (
    <>
      {isPending && (
        <p class="muted" role="status">
          {unread.length > 0 ? `Still being read: ${areasOf(unread)}.` : 'Still checking…'}
        </p>
      )}
      {denied.length > 0 && <Notice tone="warning">Hidden from the dashboard’s user, in whole or in part: {areasOf(denied)}.</Notice>}
      {failed.length > 0 && (
        <Notice tone="warning">
          Not read: {areasOf(failed)} ({failed[0]?.reason}).
        </Notice>
      )}
    </>
  );
}

function Health({ app: { health, losses } }: { app: Summary }) {
  // Trouble that was last seen is still worth showing. Health that was last seen is not.
  const [tone, label] = healths[useIsOld() && health === 'healthy' ? 'unknown' : health];
  return health === 'healthy' && losses ? <Badge tone="warning">Degraded</Badge> : <Badge tone={tone}>{label}</Badge>;
}

function Verdict({ app }: { app: Summary }) {
  const { counts } = app;
  const trouble = app.trouble ?? app.losses?.[0]?.title ?? null;
  return (
    <>
      <Health app={app} />
      {trouble !== null && (
        <Detail>
          {cut(trouble, 120)}
          {counts.findings > 1 && ` (+${count(counts.findings - 1, 'finding').replace(' ', '\u00a0')})`}
        </Detail>
      )}
    </>
  );
}

function Available({ app: { counts }, hasService = false }: { app: Summary; hasService?: boolean }) {
  if (counts.instances === 0) return hasService ? <>0</> : null;
  return <Availability available={counts.available} instances={counts.instances + (counts.lostInstances ?? 0)} />;
}

function Versions({ app: { name, versions, moreVersions } }: { app: Summary }) {
  if (versions.length === 0) return null;
  const tally = versions.map(({ version, processes }) => [version, processes] as const);
  return <Chips tally={tally} hasMore={moreVersions > 0} linkOf={(q) => linkTo('apps', { name, q })} />;
}

function workOf({ counts }: Summary): string {
  const parts = [
    [counts.locks, 'lock'],
    [counts.leaderships, 'leadership'],
    [counts.jobs, 'job'],
    [counts.consumers, 'consumer'],
  ] as const;
  return parts.flatMap(([many, noun]) => (many > 0 ? count(many, noun) : [])).join(', ');
}

/** Card of a table, which is left out if it has no rows. */
function Part({ title, list, children }: { title: string; list: Excerpt<unknown>; children: ComponentChildren }) {
  if (list.rows.length === 0) return null;
  return (
    <Card title={title}>
      {children}
      {list.more > 0 && <footer class="muted">{number(list.more)} more are not shown. The filter finds them.</footer>}
    </Card>
  );
}

function Instances({ app: { instances, emptyServices } }: { app: App }) {
  const rows = [...emptyServices.rows.map(({ name, absence }) => ({ service: name, absence })), ...instances.rows];
  return (
    <Part title="Instances" list={{ rows, more: instances.more + emptyServices.more }}>
      <Table
        label="Instances"
        rows={rows}
        idOf={(row) => JSON.stringify([row.service, 'id' in row && row.id])}
        columns={[
          { title: 'Service', kind: 'name', cell: ({ service }) => <a href={linkTo('services', { name: service })}>{service}</a> },
          instances.rows.length > 0 && {
            title: 'Instance',
            cell: (row) =>
              'id' in row && (
                <>
                  {row.id}
                  {row.address !== row.id && <Detail>{row.address}</Detail>}
                </>
              ),
          },
          {
            title: 'State',
            kind: 'wide',
            cell: (row) =>
              'id' in row ? (
                <>
                  <Badge tone={row.whyNoCalls === null ? 'good' : 'warning'}>
                    {row.whyNoCalls === null ? 'Healthy' : 'Out of traffic'}
                  </Badge>
                  {row.whyNoCalls && <Detail>It {row.whyNoCalls.message}</Detail>}
                </>
              ) : row.absence !== null ? (
                <AbsenceBadge absence={row.absence} />
              ) : (
                <Badge tone="critical">No instance</Badge>
              ),
          },
          instances.rows.some(({ zone }) => zone !== null) && { title: 'Zone', cell: (row) => 'id' in row && row.zone },
        ]}
      />
    </Part>
  );
}

function Processes({ app: { processes } }: { app: App }) {
  return (
    <Card title="Processes">
      <Table
        label="Processes"
        rows={processes.rows}
        idOf={({ host, pid }) => `${pid} ${host}`}
        empty={processes.total === 0 ? 'The store shows no running process.' : 'No process matches the filter.'}
        columns={[
          { title: 'Host', kind: 'name', cell: ({ host }) => <a href={linkWith({ q: host, from: undefined })}>{host}</a> },
          { title: 'Pid', cell: ({ pid }) => pid },
          { title: 'Version', cell: ({ version }) => version ?? <Muted>unknown</Muted> },
          { title: 'Started', cell: ({ since }) => <Time at={since} /> },
        ]}
      />
      <Pager list={processes} />
    </Card>
  );
}

function Holdings({ app: { holdings, unknownLeaders } }: { app: App }) {
  const nameOf = ({ kind, name, items }: HoldingRow) => (
    <>
      <a href={linkTo(kinds[kind][0], { name })}>{name}</a>
      <Detail>
        {kinds[kind][1]}
        {items !== null && `, ${count(items, 'item')}`}
      </Detail>
    </>
  );
  return (
    <>
      <Part title="Locks and leaderships" list={holdings}>
        <Table
          label="Locks and leaderships"
          rows={holdings.rows}
          idOf={({ kind, name }) => `${kind} ${name}`}
          columns={[
            { title: 'Name', kind: 'name', cell: nameOf },
            { title: 'Held by', kind: 'wide', cell: ({ holders }) => <Holders list={holders} /> },
            { title: 'Waiting', kind: 'wide', cell: ({ waiters }) => <Holders list={waiters} /> },
          ]}
        />
      </Part>
      {unknownLeaders > 0 && (
        <p class="muted">
          No application is known for the leader of <a href={linkTo('leaders')}>{count(unknownLeaders, 'election')}</a>. To list a
          leadership here, update its process and its role, or campaign with the host name as its value.
        </p>
      )}
    </>
  );
}

function Holders({ list: { rows, more } }: { list: Excerpt<AppHolding> }) {
  return (
    <>
      {rows.map(({ process, askedAt }, at) => (
        <div key={at}>
          {process?.host ?? 'one of its processes'}{' '}
          <Muted>
            {process && `pid\u00a0${process.pid}`}
            {askedAt && ' · asked '}
            {askedAt && <Time at={askedAt} />}
          </Muted>
        </div>
      ))}
      {more > 0 && <Detail>and {number(more)} more</Detail>}
    </>
  );
}

function AbsentGroups({ app: { absentGroups } }: { app: App }) {
  return (
    <Part title="Shards without a process" list={absentGroups}>
      <Table
        label="Shards without a process"
        rows={absentGroups.rows}
        idOf={({ name }) => name}
        columns={[
          { title: 'Group', kind: 'name', cell: ({ name }) => <a href={linkTo('shards', { name })}>{name}</a> },
          { title: 'State', kind: 'wide', cell: (absence) => <AbsenceBadge absence={absence} /> },
        ]}
      />
    </Part>
  );
}

function Jobs({ app: { jobs } }: { app: App }) {
  const stateOf = ({ pause, running, isOverdue, isFailing, runs }: App['jobs']['rows'][number]): readonly [Tone, string] => {
    if (isFailing || isOverdue) return ['warning', isFailing ? 'Failing' : 'Overdue'];
    if (running !== null) return ['info', 'Running'];
    return pause !== null ? ['warning', 'Paused'] : runs.length === 0 ? ['plain', 'Not run yet'] : ['good', 'Healthy'];
  };
  return (
    <Part title="Jobs" list={jobs}>
      <Table
        label="Jobs"
        rows={jobs.rows}
        idOf={({ name }) => name}
        columns={[
          { title: 'Job', kind: 'name', cell: ({ name }) => <a href={linkTo('jobs', { name })}>{name}</a> },
          {
            title: 'State',
            kind: 'wide',
            cell: (job) => (
              <>
                {job.absence !== null ? <AbsenceBadge absence={job.absence} /> : <Badge tone={stateOf(job)[0]}>{stateOf(job)[1]}</Badge>}
                {job.runs[0]?.error && <Detail>{cut(job.runs[0].error, 160)}</Detail>}
              </>
            ),
          },
          { title: 'Last run', cell: ({ runs: [last] }) => (last ? <Time at={last.startedAt} /> : <Muted>never</Muted>) },
          {
            title: 'Next run',
            cell: ({ nextAt, pause, absence }) => pause === null && absence === null && nextAt !== null && <Time at={nextAt} />,
          },
        ]}
      />
    </Part>
  );
}

function Queues({ app: { queues } }: { app: App }) {
  return (
    <Part title="Queues" list={queues}>
      <Table
        label="Queues"
        rows={queues.rows}
        idOf={({ name }) => name}
        columns={[
          { title: 'Queue', kind: 'name', cell: ({ name }) => <a href={linkTo('queues', { name })}>{name}</a> },
          { title: 'Consumers', kind: 'number', cell: ({ consumers }) => number(consumers) },
          { title: 'Busy slots', kind: 'number', cell: ({ running, concurrency }) => `${number(running)} of ${number(concurrency)}` },
          { title: 'Waiting', kind: 'number', cell: ({ waiting }) => number(waiting) },
          {
            title: 'Dead letters',
            kind: 'number',
            cell: ({ name, dead }) =>
              dead > 0 ? (
                <a href={linkTo('queues', { name, state: 'dead' })}>
                  <Badge tone="warning">{number(dead)}</Badge>
                </a>
              ) : (
                0
              ),
          },
        ]}
      />
    </Part>
  );
}

function Settings({ app: { settings } }: { app: App }) {
  return (
    <Part title="Settings" list={settings}>
      <Table
        label="Settings"
        rows={settings.rows}
        idOf={({ service, environment }) => JSON.stringify([service, environment])}
        columns={[
          {
            title: 'Service',
            kind: 'name',
            cell: ({ service, environment }) => <a href={linkTo('settings', { environment, service })}>{service}</a>,
          },
          { title: 'Environment', cell: ({ environment }) => environment },
          {
            title: 'State',
            kind: 'wide',
            cell: ({ processes, refusing }) =>
              refusing > 0 ? (
                <Badge tone="warning">
                  Refused by {number(refusing)} of {count(processes, 'process', 'processes')}
                </Badge>
              ) : processes > 0 ? (
                `Loaded by ${count(processes, 'process', 'processes')}`
              ) : (
                <Muted>No process reports</Muted>
              ),
          },
        ]}
      />
    </Part>
  );
}
