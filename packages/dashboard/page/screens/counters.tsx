import { useState } from 'preact/hooks';
import { call, useFeed, type View } from '../connection.ts';
import { Action, Dialog, Field } from '../dialog.tsx';
import { elapsed, number } from '../format.ts';
import { Badge, Card, Detail, Empty, Heading, Loaded, Meter, Muted, Notice, Time } from '../parts.tsx';
import { linkTo } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, useWindow } from '../table.tsx';

const example = `import { counter } from '@conclave/recipes/kit';
const sold = await counter(client, 'tickets/sold');
await sold.add(2);`;

type Row = View<'counters'>['rows'][number];

export const countersScreen: Screen = {
  title: 'Counters',
  icon: 'M6.5 2.5l-1.5 11M11 2.5l-1.5 11M3 6h10.5M2.5 10H13',
  Content: Counters,
  changes: [
    { kind: 'counter', label: 'Counters and ids', link: ({ subject }) => linkTo('counters', { q: subject }) },
    { kind: 'rate-limit', label: 'Rate limits', link: ({ subject }) => linkTo('counters', { q: subject }) },
  ],
};

function Counters() {
  const counters = useFeed('counters', {}, useWindow());
  const limits = useFeed('rateLimits', {}, useWindow('limits'));
  return (
    <>
      <Heading title="Counters">
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={counters}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No counters or ids yet" code={example}>
              Counters, ids and rate limits appear here once a process has used them.
            </Empty>
          ) : (
            <Card title="Counters and ids" note={list.hasMore && 'Only the first 1,000 of each'}>
              <Table
                label="Counters and ids"
                rows={list.rows}
                idOf={({ name, isIds }) => `${isIds} ${name}`}
                columns={[
                  { title: 'Name', kind: 'name', cell: ({ name }) => name },
                  {
                    title: 'Type',
                    cell: ({ isIds }) =>
                      isIds ? (
                        <>
                          ID generator <Muted>(highest reserved)</Muted>
                        </>
                      ) : (
                        'Counter'
                      ),
                  },
                  { title: 'Value', kind: 'number', cell: ({ value }) => number(value) },
                  {
                    title: 'Actions',
                    kind: 'actions',
                    cell: (row) => <Action label={row.isIds ? 'Raise' : 'Set'} about={row.name} dialog={() => <Change row={row} />} />,
                  },
                ]}
              />
              <Pager list={list} />
            </Card>
          )
        }
      </Loaded>
      <Loaded answer={limits}>{(list) => list.total > 0 && <RateLimits list={list} />}</Loaded>
    </>
  );
}

function RateLimits({ list }: { list: View<'rateLimits'> }) {
  return (
    <Card title="Rate limits" note={list.hasMore && 'Only the first 1,000'}>
      <Table
        label="Rate limits"
        rows={list.rows}
        idOf={({ name }) => name}
        columns={[
          { title: 'Name', kind: 'name', cell: ({ name }) => name },
          { title: 'Limit', cell: ({ limit, perMs }) => `${number(limit)} every ${elapsed(perMs)}` },
          {
            title: 'Used',
            cell: ({ used, limit }) => (
              <Meter parts={[[used >= limit ? 'warning' : 'good', used]]} total={limit}>
                {number(used)} {used >= limit && <Badge tone="warning">Limit reached</Badge>}
              </Meter>
            ),
          },
          { title: 'Last used', cell: ({ reportedAt }) => <Time at={reportedAt} /> },
        ]}
      />
      <Pager list={list} pager="limits" />
    </Card>
  );
}

function Change({ row: { name, value: old, isIds } }: { row: Row }) {
  const [text, setText] = useState(`${old}`);
  const value = Number(text);
  const isValid = /^-?\d+$/.test(text) && Number.isSafeInteger(value) && (!isIds || value >= old);
  return (
    <Dialog
      title={isIds ? `Raise the ids ${name}?` : `Set ${name}?`}
      verb={isIds ? 'Raise the ids' : 'Set the counter'}
      done={`${name} is now at ${number(value)}.`}
      isDangerous
      isBlocked={!isValid}
      journal="recorded"
      run={(reason) =>
        isIds ? call('counters.raise', { name, value, reason }) : call('counters.set', { name, value, ifValue: old, reason })
      }
    >
      <p>
        {isIds
          ? 'New batches of ids will start above this number.'
          : `This replaces the value ${number(old)}, unless it has changed in the meantime.`}
        <Detail>This cannot be undone.</Detail>
      </p>
      <Field label="Value" value={text} onChange={setText} />
      {!isValid && <Notice tone="critical">The value must be a whole number{isIds && ` of ${number(old)} or more`}.</Notice>}
    </Dialog>
  );
}
