import type { BarrierInfo } from '@conclave/recipes/operations';
import { call, useFeed } from '../connection.ts';
import { Action, Dialog } from '../dialog.tsx';
import { FindingsAbout } from '../findings.tsx';
import { count, number } from '../format.ts';
import { Badge, Card, Empty, Heading, Loaded, Meter, Muted, Notice, Process } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

const example = `import { barrier } from '@conclave/recipes/kit';
const step = await barrier(client, 'import', { parties: 3, participant: 'eu' });
await step.wait();`;

const tones = { lost: 'critical', working: 'plain', waiting: 'info', done: 'good' } as const;
const labels = { lost: 'Lost', working: 'Working', waiting: 'Waiting', done: 'Done' } as const;

export const barriersScreen: Screen = {
  title: 'Barriers',
  icon: 'M10.5 2v12M13.5 2v12M2 4h5.5M4 8h3.5M2 12h5.5',
  Content: Barriers,
  changes: [{ kind: 'barrier', label: 'Barriers and latches', link: ({ subject }) => linkTo('barriers', { q: subject }) }],
};

function Barriers() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('barriers', {}, useWindow());
  return (
    <>
      <Heading title="Barriers" badge={answer.value?.hasMore && <Muted>Only the first 1,000 of each kind</Muted>}>
        <Toggle label="Only with lost participants" />
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No barrier or latch is in use" code={example}>
              A barrier appears here while it has participants, and a latch until it is removed.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Barriers and latches"
                rows={list.rows}
                idOf={({ kind, name }) => `${kind} ${name}`}
                columns={[
                  { title: 'Name', kind: 'name', cell: ({ name }) => <a href={linkTo('barriers', { name })}>{name}</a> },
                  { title: 'Type', cell: ({ kind }) => (kind === 'latch' ? 'Latch' : 'Barrier') },
                  { title: 'Progress', cell: (one) => <Arrived one={one} /> },
                  { title: 'Status', cell: (one) => <State one={one} /> },
                  { title: 'Actions', kind: 'actions', cell: (one) => <Remove one={one} /> },
                ]}
              />
              <Pager list={list} />
            </Card>
          )
        }
      </Loaded>
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('barriers', {}, { name });
  return (
    <>
      <Heading title={name} path={[['Barriers', linkTo('barriers')]]} />
      <FindingsAbout area="barriers" name={name} />
      <Loaded answer={answer}>
        {({ rows }) =>
          rows.length === 0 ? (
            <Notice tone="info">There is no barrier or latch with this name.</Notice>
          ) : (
            rows.map((one) => <Participants key={one.kind} one={one} />)
          )
        }
      </Loaded>
    </>
  );
}

function Participants({ one }: { one: BarrierInfo }) {
  const title = `Participants of the ${one.kind}`;
  const isCounting = one.kind === 'latch' && one.rounds === 0;
  return (
    <Card
      title={title}
      note={
        <>
          <Arrived one={one} />
          {one.needed !== null && ' · '}
          <State one={one} />
        </>
      }
      tools={<Remove one={one} />}
    >
      <Table
        label={title}
        rows={one.participants.map((participant, at) => ({ ...participant, at }))}
        idOf={({ at }) => `${at}`}
        empty="No participant has joined yet."
        columns={[
          { title: 'Participant', kind: 'name', cell: ({ participant }) => participant ?? <Muted>unnamed</Muted> },
          { title: 'Status', cell: ({ state }) => <Badge tone={tones[state]}>{labels[state]}</Badge> },
          { title: 'Process', cell: ({ process }) => <Process process={process} /> },
          isCounting && {
            title: 'Actions',
            kind: 'actions',
            cell: ({ participant, state }) => participant !== null && state !== 'done' && <CountDown one={one} participant={participant} />,
          },
        ]}
      />
    </Card>
  );
}

function Arrived({ one: { kind, arrived, needed } }: { one: BarrierInfo }) {
  if (needed === null) return null;
  return (
    <Meter parts={[['good', arrived]]} total={needed}>
      {number(arrived)} of {number(needed)} {kind === 'latch' ? 'done' : 'arrived'}
    </Meter>
  );
}

function State({ one: { kind, needed, arrived, lost, rounds } }: { one: BarrierInfo }) {
  if (needed === null) return <Badge>Abandoned</Badge>;
  if (lost > 0) return <Badge tone="critical">{count(lost, 'participant')} lost</Badge>;
  const missing = <Badge tone="info">Waiting for {number(Math.max(0, needed - arrived))} more</Badge>;
  if (kind === 'latch') return rounds > 0 ? <Badge tone="good">Open</Badge> : missing;
  return (
    <>
      {arrived > 0 && missing} <Muted>{count(rounds, 'round')} completed</Muted>
    </>
  );
}

function Remove({ one: { name, kind, needed, revision } }: { one: BarrierInfo }) {
  if (kind === 'barrier' && needed !== null) return null;
  const dialog = () => (
    <Dialog
      title={`Remove ${name}?`}
      verb={`Remove the ${kind}`}
      done={`${name} was removed.`}
      isDangerous
      journal="recorded"
      run={(reason) => call('barriers.remove', { name, kind, seenAt: revision, reason })}
    >
      <p>Processes that wait for it get an error. This cannot be undone.</p>
    </Dialog>
  );
  return <Action label="Remove" about={name} kind="danger" dialog={dialog} />;
}

function CountDown({ one: { name, revision }, participant }: { one: BarrierInfo; participant: string }) {
  const dialog = () => (
    <Dialog
      title={`Count ${participant} as done?`}
      verb="Count down"
      done={`${participant} counts as done.`}
      isDangerous
      journal="recorded"
      run={(reason) => call('barriers.countDown', { name, participant, seenAt: revision, reason })}
    >
      <p>Processes that wait for {name} may then continue, even if this work was not done. This cannot be undone.</p>
    </Dialog>
  );
  return <Action label="Count down" about={participant} dialog={dialog} />;
}
