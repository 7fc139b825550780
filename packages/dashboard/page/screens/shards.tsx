import type { ShardMemberInfo } from '@conclave/recipes/operations';
import type { GroupRow, GroupView } from '../../src/views/shards.ts';
import { AbsenceBadge, AbsenceNotice, Forget } from '../absence.tsx';
import { useFeed } from '../connection.ts';
import { FindingsAbout } from '../findings.tsx';
import { count, cut, number } from '../format.ts';
import { Badge, Card, Empty, Heading, Loaded, Muted, Notice, Process } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

const example = `import { shards } from '@conclave/recipes/kit';
// serve works on the item until the signal aborts.
await shards(client, 'tenants', ['acme', 'globex'], ({ item, signal }) => serve(item, signal));`;

export const shardsScreen: Screen = {
  title: 'Shards',
  icon: 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 2v6l5.2 3M8 8l-5.2 3',
  Content: Shards,
};

function Shards() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('shardGroups', {}, useWindow());
  return (
    <>
      <Heading title="Shards" badge={answer.value && <Muted>{count(answer.value.total, 'group')}</Muted>}>
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No shard groups" code={example}>
              A group appears here once processes share its items.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Groups"
                rows={list.rows}
                idOf={({ name }) => name}
                columns={[
                  { title: 'Group', kind: 'name', cell: ({ name }) => <a href={linkTo('shards', { name })}>{name}</a> },
                  { title: 'State', cell: (group) => <State group={group} /> },
                  { title: 'Items', kind: 'number', cell: ({ listed, memberCount }) => memberCount > 0 && number(listed) },
                  { title: 'Members', kind: 'number', cell: ({ memberCount }) => number(memberCount) },
                  list.rows.some(({ absence }) => absence !== null) && {
                    title: 'Actions',
                    kind: 'actions',
                    cell: ({ absence, memberCount }) => absence && memberCount === 0 && <Forget kind="shards" absence={absence} />,
                  },
                ]}
              />
              <Pager list={list} />
              {list.hasMore && <footer class="muted">Only the first 1,000 groups are shown.</footer>}
            </Card>
          )
        }
      </Loaded>
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('shardGroup', { name }, useWindow());
  const { summary, absence } = answer.value ?? {};
  return (
    <>
      <Heading
        title={name}
        path={[['Shards', linkTo('shards')]]}
        badge={summary ? <State group={summary} /> : absence && <AbsenceBadge absence={absence} />}
      >
        {absence && !summary ? (
          <Forget kind="shards" absence={absence} />
        ) : (
          <>
            <Toggle label="Only moving" />
            <Search label="Filter by item or member" />
          </>
        )}
      </Heading>
      <Loaded answer={answer}>
        {(view) =>
          view.summary === null ? (
            view.absence ? (
              <AbsenceNotice kind="shards" absence={view.absence} />
            ) : (
              <Notice tone="warning">This group has no member now, so nobody works on its items.</Notice>
            )
          ) : (
            <>
              {view.summary.isDisputed && (
                <Notice tone="warning">
                  The members list different items, as during a deploy. Each item goes only to members that list it, so the shares may be
                  uneven.
                </Notice>
              )}
              <FindingsAbout area="shards" name={name} />
              <Members view={view} />
              <Items view={view} />
            </>
          )
        }
      </Loaded>
    </>
  );
}

function Members({ view: { members, moreMembers } }: { view: GroupView }) {
  return (
    <Card title="Members" note="Oldest first">
      <Table
        label="Members"
        rows={members}
        idOf={({ id }) => id}
        columns={[
          { title: 'Member', kind: 'name', cell: (member) => <Member member={member} /> },
          members.some(({ value }) => value !== '') && { title: 'Value', cell: ({ value }) => cut(value, 80) },
          {
            title: 'Item list',
            cell: ({ digest, listed }) => (
              <>
                {count(listed, 'item')} <code>{digest.slice(0, 6)}</code>
              </>
            ),
          },
          { title: 'Owned', kind: 'number', cell: ({ owned }) => number(owned) },
          { title: 'Moving', kind: 'number', cell: ({ moving }) => number(moving) },
        ]}
      />
      {moreMembers > 0 && <footer class="muted">and {count(moreMembers, 'more member')}</footer>}
    </Card>
  );
}

function Items({ view }: { view: GroupView }) {
  return (
    <Card title="Items">
      <Table
        label="Items"
        rows={view.rows}
        idOf={({ item, token }) => `${token} ${item}`}
        empty={view.total === 0 ? 'No item has an owner.' : 'Nothing matches the filter.'}
        columns={[
          {
            title: 'Item',
            kind: 'name',
            cell: ({ item, isMoving }) => (
              <>
                {item} {isMoving && <Badge tone="warning">moving</Badge>}
              </>
            ),
          },
          { title: 'Owner', cell: ({ member }) => (member ? <Member member={member} /> : <Muted>unknown</Muted>) },
          { title: 'Fencing token', kind: 'number', cell: ({ token }) => token },
        ]}
      />
      <Pager list={view} />
    </Card>
  );
}

function Member({ member: { id, process, isLeaving } }: { member: ShardMemberInfo }) {
  return (
    <>
      {process ? <Process process={process} /> : <code>{id}</code>} {isLeaving && <Badge tone="warning">leaving</Badge>}
    </>
  );
}

function State({ group: { unowned, moving, isDisputed, absence } }: { group: GroupRow }) {
  if (absence) return <AbsenceBadge absence={absence} />;
  return (
    <>
      {unowned > 0 && <Badge tone="critical">{number(unowned)} without an owner</Badge>}
      {unowned === 0 && !isDisputed && <Badge tone="good">all owned</Badge>}{' '}
      {moving > 0 && <Badge tone="info">{number(moving)} moving</Badge>} {isDisputed && <Badge tone="warning">members disagree</Badge>}
    </>
  );
}
