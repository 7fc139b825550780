import type { InstanceInfo } from '@conclave/recipes/operations';
import { useState } from 'preact/hooks';
import type { ServiceRow, Tally } from '../../src/views/services.ts';
import { AbsenceBadge, AbsenceNotice, Forget } from '../absence.tsx';
import { Charts } from '../charts.tsx';
import { call, hasLoaded, useFeed } from '../connection.ts';
import { Action, Dialog, Field } from '../dialog.tsx';
import { isLoss, Losses, useDiagnosis } from '../findings.tsx';
import { count, number, processName } from '../format.ts';
import {
  Author,
  Availability,
  Badge,
  Card,
  Chips,
  Detail,
  Empty,
  Facts,
  Heading,
  Loaded,
  Muted,
  Notice,
  Time,
  type Tone,
} from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { useValue } from '../state.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

const example = `import { discover, register } from '@conclave/recipes';
await register(client, 'cart', { address: '10.0.0.7:8080' });
const { address } = (await discover(client, 'cart')).pick();`;

const chipsMax = 8;
const causes: Readonly<Record<string, string>> = {
  health: 'failing a health check',
  operator: 'taken out by an operator',
  state: 'starting, draining or down',
  weight: 'with weight 0',
};

export const servicesScreen: Screen = {
  title: 'Services',
  icon: 'M2.5 2.5h11V7h-11zM2.5 9h11v4.5h-11zM5 4.75h.5M5 11.25h.5',
  Content: Services,
  changes: [
    { kind: 'override', label: 'Services', link: ({ subject }) => linkTo('services', { name: subject }) },
    { kind: 'absence', label: 'Forgotten', link: ({ subject }) => linkTo(subject.startsWith('shards/') ? 'shards' : 'services') },
  ],
};

function Services() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('services', {}, useWindow());
  return (
    <>
      <Heading title="Services" badge={answer.value && <Muted>{count(answer.value.total, 'service')}</Muted>}>
        <Toggle label="Only with trouble" />
        <Search label="Filter by name" />
      </Heading>
      <LostInstances />
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No service is registered" code={example}>
              A service appears here once an instance has registered.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Services"
                rows={list.rows}
                idOf={({ name }) => name}
                columns={[
                  { title: 'Service', kind: 'name', cell: ({ name }) => <a href={linkTo('services', { name })}>{name}</a> },
                  { title: 'Healthy', cell: (service) => <Available service={service} /> },
                  {
                    title: 'Out of traffic',
                    cell: (service) => service.causes.map(([cause, many]) => `${number(many)} ${causes[cause] ?? cause}`).join(', '),
                  },
                  { title: 'Zones', cell: ({ name, zones }) => <Spread service={name} field="zone" tally={zones} /> },
                  { title: 'Versions', cell: ({ name, versions }) => <Spread service={name} field="version" tally={versions} /> },
                  list.rows.some(({ absence }) => absence !== null) && {
                    title: 'Actions',
                    kind: 'actions',
                    cell: ({ absence, instances, unusedCount }) =>
                      absence && instances === 0 && <Forget kind="service" absence={absence} losses={[[unusedCount, 'override']]} />,
                  },
                ]}
              />
              <Pager list={list} />
            </Card>
          )
        }
      </Loaded>
      {Boolean(answer.value?.total) && <Charts kind="services" />}
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('service', { name }, useWindow());
  const absence = answer.value?.summary.absence;
  const isGone = absence && answer.value?.total === 0;
  return (
    <>
      <Heading title={name} path={[['Services', linkTo('services')]]} badge={absence && <AbsenceBadge absence={absence} />}>
        <Applications service={name} />
        {isGone ? (
          <Forget kind="service" absence={absence} losses={[[answer.value?.summary.unusedCount ?? 0, 'override']]} />
        ) : (
          <>
            <Toggle label="Only out of traffic" />
            <Search label="Filter by id, zone, version or tag" />
          </>
        )}
      </Heading>
      <LostInstances name={name} />
      <Loaded answer={answer}>
        {(list) => (
          <>
            {absence && <AbsenceNotice kind="service" absence={absence} />}
            {!absence &&
              list.summary.available === 0 &&
              (list.total === 0 ? (
                <Notice tone="warning">No instance is registered under this name.</Notice>
              ) : (
                <Notice tone="critical">This service has no healthy instance, so its calls fail.</Notice>
              ))}
            {!isGone && (
              <Card>
                <Facts
                  facts={{
                    Healthy: <Available service={list.summary} />,
                    Zones: <Spread service={name} field="zone" tally={list.summary.zones} />,
                    Versions: <Spread service={name} field="version" tally={list.summary.versions} />,
                  }}
                />
              </Card>
            )}
            <Card title="Instances">
              <Table
                label="Instances"
                rows={list.rows}
                idOf={({ id }) => id}
                empty={list.total === 0 ? 'No instance is registered.' : 'Nothing matches the filter.'}
                columns={[
                  {
                    title: 'Instance',
                    kind: 'name',
                    cell: ({ id, address, process }) => (
                      <>
                        {id}
                        {address !== id && <Detail>{address}</Detail>}
                        {process && (
                          <Detail>
                            {process.host} · pid&nbsp;{process.pid}
                          </Detail>
                        )}
                      </>
                    ),
                  },
                  { title: 'State', kind: 'wide', cell: (instance) => <State instance={instance} /> },
                  {
                    title: 'Zone',
                    cell: ({ zone }) => zone ?? <Muted>none</Muted>,
                  },
                  {
                    title: 'Version',
                    cell: ({ version, tags }) => (
                      <>
                        {version ?? <Muted>none</Muted>}
                        {tags.length > 0 && <Detail>{tags.join(', ')}</Detail>}
                      </>
                    ),
                  },
                  {
                    title: 'Weight',
                    kind: 'number',
                    cell: ({ weight, own, override }) => (
                      <>
                        {weight}
                        {override?.values.weight !== undefined && <Detail>own: {own.weight}</Detail>}
                      </>
                    ),
                  },
                  {
                    title: 'Registered',
                    kind: 'number',
                    cell: ({ since, process }) => (
                      <span title={processName(process)}>
                        <Time at={since} />
                      </span>
                    ),
                  },
                  { title: 'Actions', kind: 'actions', cell: (instance) => <Controls service={list.summary} instance={instance} /> },
                ]}
              />
              <Pager list={list} />
            </Card>
            {list.unusedOverrides.length > 0 && (
              <Card
                title="Overrides without an instance"
                note={`${number(list.summary.unusedCount)}; they apply when an instance with that id registers`}
              >
                <Table
                  label="Overrides without an instance"
                  rows={list.unusedOverrides}
                  idOf={({ id }) => id}
                  columns={[
                    { title: 'Instance', kind: 'name', cell: ({ id }) => id },
                    { title: 'Values', cell: ({ values }) => <code>{JSON.stringify(values)}</code> },
                    {
                      title: 'Actions',
                      kind: 'actions',
                      cell: ({ id, revision }) => (
                        <Action label="Restore" about={id} dialog={() => <Restore service={name} id={id} ifRevision={revision} />} />
                      ),
                    },
                  ]}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
      <Charts kind="services" name={name} />
    </>
  );
}

/** Links the applications of a service once the screen has loaded, because they take as many requests as the doctor. */
function Applications({ service }: { service: string }) {
  const apps = useFeed('apps', useValue(hasLoaded) ? {} : undefined, { search: `service=${service}` }).value?.rows ?? [];
  return apps.map((app) => (
    <a key={app.name} class="chip" href={linkTo('apps', { name: app.name })}>
      <Muted>App</Muted> {app.name}
    </a>
  ));
}

function Available({ service: { available, instances, absence } }: { service: ServiceRow }) {
  return absence ? <AbsenceBadge absence={absence} /> : <Availability available={available} instances={instances} />;
}

function Spread({ service, field, tally }: { service: string; field: 'zone' | 'version'; tally: Tally }) {
  if (tally.length === 0) return <Muted>none</Muted>;
  const linkOf = (name: string): string => linkTo('services', { name: service, q: `${field}=${name}` });
  return <Chips tally={tally.slice(0, chipsMax)} hasMore={tally.length > chipsMax} linkOf={linkOf} />;
}

function State({ instance: { state, whyNoCalls, health, override, hasLease } }: { instance: InstanceInfo }) {
  const tone: Tone = whyNoCalls === null ? 'good' : whyNoCalls.cause === 'health' && health?.state === 'failing' ? 'critical' : 'warning';
  const note = override?.notes.state ?? override?.notes.weight;
  return (
    <>
      <Badge tone={tone}>{state}</Badge> <Muted>{health === null ? 'no health check' : `check ${health.state}`}</Muted>
      {whyNoCalls && <span class="why">Out of traffic: it {whyNoCalls.message}</span>}
      {health?.reason && whyNoCalls?.cause !== 'health' && <Detail>{health.reason}</Detail>}
      {note && (
        <Detail>
          Overridden by <Author {...note} />
        </Detail>
      )}
      {!hasLease && <Detail>Written by hand: it stays until its key is deleted.</Detail>}
    </>
  );
}

function Controls({ service, instance }: Shown) {
  const { id, override } = instance;
  const seen = { service: service.name, id, ifRevision: override?.revision ?? '0' };
  const isDrained = override?.values.state !== undefined;
  return (
    <>
      {override !== null && override.values.state === undefined && (
        <Action label="Restore" about={id} dialog={() => <Restore {...seen} />} />
      )}
      {/* The same button does both, so that it keeps the focus. */}
      <Action
        label={isDrained ? 'Restore' : 'Drain'}
        about={id}
        dialog={isDrained ? () => <Restore {...seen} /> : () => <Drain seen={seen} service={service} instance={instance} />}
      />
      <Action label="Weight" about={`of ${id}`} dialog={() => <Weight seen={seen} service={service} instance={instance} />} />
    </>
  );
}

interface Seen {
  readonly service: string;
  readonly id: string;
  readonly ifRevision: string;
}

interface Shown {
  readonly service: ServiceRow;
  readonly instance: InstanceInfo;
}

/** Returns whether no other instance gets calls. Follows the store, because others may leave while a dialog is open. */
function useIsLast({ service, instance }: Shown): boolean {
  const live = useFeed('service', { name: service.name }, { search: `id=${instance.id}` }).value;
  return (live?.summary ?? service).available === 1 && (live?.rows ?? [instance])[0]?.whyNoCalls === null;
}

function LastInstance({ service }: Pick<Seen, 'service'>) {
  return <Notice tone="warning">This is the last instance of {service} that gets calls. Its callers will fail.</Notice>;
}

function Drain({ seen, ...shown }: Shown & { seen: Seen }) {
  const isLast = useIsLast(shown);
  return (
    <Dialog
      title={`Drain ${seen.id}?`}
      verb="Drain"
      done={`${seen.id} gets no new calls.`}
      isDangerous={isLast}
      run={(reason) => call('services.drain', { ...seen, reason })}
    >
      <p>Callers start no new calls to this instance until it is restored, also after a restart.</p>
      {isLast && <LastInstance service={seen.service} />}
    </Dialog>
  );
}

function Restore(seen: Seen) {
  return (
    <Dialog
      title={`Restore ${seen.id}?`}
      verb="Restore"
      done={`${seen.id} was restored.`}
      run={(reason) => call('services.restore', { ...seen, reason })}
    >
      <p>This removes the override, so that the instance’s own state and weight apply again.</p>
    </Dialog>
  );
}

function Weight({ seen, ...shown }: Shown & { seen: Seen }) {
  const { id, weight, own } = shown.instance;
  const [text, setText] = useState(`${weight}`);
  const given = text.trim() === '' ? null : Number(text);
  const isValid = given === null || (Number.isFinite(given) && given >= 0);
  const endsAllCalls = useIsLast(shown) && (given ?? own.weight) === 0;
  return (
    <Dialog
      title={`Weight of ${id}`}
      verb="Set the weight"
      done={`${id} has the weight ${given ?? own.weight}.`}
      isBlocked={!isValid}
      isDangerous={endsAllCalls}
      run={(reason) => call('services.weight', { ...seen, weight: given, reason })}
    >
      <p>An instance with twice the weight gets twice the calls. With 0 it gets none.</p>
      <Field label="Weight" hint={`leave it empty for its own weight, ${own.weight}`} value={text} onChange={setText} />
      {endsAllCalls && <LastInstance service={seen.service} />}
      {!isValid && <Notice tone="critical">The weight must be a number of 0 or more, such as 2 or 0.5.</Notice>}
    </Dialog>
  );
}

/** Shows the instances that have dropped out, which the tables do not count. */
function LostInstances({ name }: { name?: string }) {
  const { notices = [] } = useDiagnosis() ?? {};
  return <Losses notices={notices.filter((one) => isLoss(one) && one.area === 'services' && (name ?? one.subject) === one.subject)} />;
}
