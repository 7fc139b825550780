import type { Contender } from '@conclave/recipes/operations';
import type { Term } from '../../src/observations.ts';
import type { ElectionRow } from '../../src/views/waitlists.ts';
import { AbsenceNotice, Forget } from '../absence.tsx';
import { now, useFeed } from '../connection.ts';
import { Action } from '../dialog.tsx';
import { FindingsAbout } from '../findings.tsx';
import { clockTime, count, cut, duration, processName } from '../format.ts';
import { HolderDialog } from '../holder-dialog.tsx';
import { Badge, Card, Empty, Heading, Loaded, Muted, Process, Time } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, useWindow } from '../table.tsx';
import { Timeline } from '../timeline.tsx';
import { Blocked } from './locks.tsx';

const example = `import { campaign } from '@conclave/recipes';
const leadership = await campaign(client, 'scheduler', { value: 'web-1' });
// This process leads until: await leadership.resign();`;

export const leadersScreen: Screen = {
  title: 'Leaders',
  icon: 'M3 12.5h10l1-8-3.5 3L8 3 5.5 7.5 2 4.5z',
  Content: Leaders,
};

function Leaders() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('leaders', {}, useWindow());
  return (
    <>
      <Heading title="Leaders" badge={answer.value && <Muted>{count(answer.value.total, 'election')}</Muted>}>
        <Search label="Filter by name or leader" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No elections are running" code={example}>
              An election appears here while a process leads or campaigns.
            </Empty>
          ) : (
            <>
              <Card>
                <Table
                  label="Elections"
                  rows={list.rows}
                  idOf={({ name }) => name}
                  columns={[
                    {
                      title: 'Election',
                      kind: 'name',
                      cell: ({ name, kind, blockedBy, absence }) => (
                        <>
                          <a href={linkTo('leaders', { name })}>{name}</a> {blockedBy && <Badge tone="critical">blocked</Badge>}{' '}
                          {kind === 'unknown' && <Badge>lock or election</Badge>}
                          {absence && <Badge tone="critical">unhealthy or died</Badge>}
                        </>
                      ),
                    },
                    { title: 'Leader', cell: ({ leader }) => (leader ? nameOf(leader) : <Badge tone="warning">nobody</Badge>) },
                    { title: 'Process', cell: ({ leader }) => leader && <Process process={leader.process} /> },
                    { title: 'Leader for', cell: ({ terms }) => terms.at(-1)?.to === null && <Length term={terms.at(-1) as Term} /> },
                    {
                      title: 'Leader changes',
                      kind: 'number',
                      cell: ({ terms }) => terms.at(-1)?.changes ?? 0,
                    },
                    {
                      title: 'Standing by',
                      cell: ({ candidates, waiting }) =>
                        waiting === 0 ? (
                          <Muted>none</Muted>
                        ) : (
                          candidates.slice(0, 3).map(nameOf).join(', ') + (waiting > 3 ? ` and ${waiting - 3} more` : '')
                        ),
                    },
                    { title: 'Actions', kind: 'actions', cell: (election) => <Actions election={election} /> },
                  ]}
                />
                <Pager list={list} />
              </Card>
              <Terms elections={list.rows} />
            </>
          )
        }
      </Loaded>
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('leaders', {}, { name });
  const election = answer.value?.rows[0];
  return (
    <>
      <Heading title={name} path={[['Leaders', linkTo('leaders')]]}>
        {election && <Actions election={election} />}
      </Heading>
      <Loaded answer={answer}>
        {({ rows }) => (
          <>
            {election?.blockedBy && <Blocked by={election.blockedBy} />}
            {election?.absence && <AbsenceNotice kind="election" absence={election.absence} />}
            {election?.leader && <FindingsAbout area="leaders" name={name} />}
            <Card title="Leader and candidates">
              <Table<Contender>
                label="Leader and candidates"
                rows={election === undefined ? [] : [...(election.leader ? [election.leader] : []), ...election.candidates]}
                idOf={({ token }) => token}
                empty="This election has no candidate now."
                columns={[
                  {
                    title: 'State',
                    kind: 'name',
                    cell: (one) => (one === election?.leader ? <Badge tone="good">leader</Badge> : <Badge>standby</Badge>),
                  },
                  { title: 'Value', cell: ({ value }) => value || <Muted>none</Muted> },
                  { title: 'Process', cell: ({ process }) => <Process process={process} /> },
                  { title: 'Fencing token', kind: 'number', cell: ({ token }) => token },
                  { title: 'Lease', cell: ({ lease }) => <code>{lease}</code> },
                ]}
              />
              {election && election.waiting > election.candidates.length && (
                <footer class="muted">and {count(election.waiting - election.candidates.length, 'more candidate')}</footer>
              )}
            </Card>
            <Terms elections={rows} />
            {election && (
              <Card title="Leaders seen">
                <Table
                  label="Leaders seen"
                  rows={election.terms.toReversed()}
                  idOf={({ from, token }) => `${from} ${token}`}
                  empty="No leader was seen."
                  columns={[
                    { title: 'Leader', kind: 'name', cell: labelOf },
                    { title: 'From', cell: ({ from, isStartKnown }) => `${isStartKnown ? '' : 'before '}${clockTime(from)}` },
                    { title: 'Duration', cell: (term) => <Length term={term} /> },
                  ]}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

function labelOf({ value, process, token }: Term): string {
  return value || (process === null ? `token ${token}` : processName(process));
}

function Length({ term: { from, to, isStartKnown, isEndKnown } }: { term: Term }) {
  return (
    <>
      {(!isStartKnown || (to !== null && !isEndKnown)) && <Muted>at least </Muted>}
      {to === null ? <Time at={from} isAge /> : duration(to - from)}
    </>
  );
}

function Terms({ elections }: { elections: readonly ElectionRow[] }) {
  if (elections.length === 0) return null;
  const first = Math.min(now(), ...elections.map(({ terms }) => terms[0]?.from ?? now()));
  const lanes = elections.map(({ name, terms }) => {
    const values = [...new Set(terms.map(labelOf))];
    return {
      name,
      href: linkTo('leaders', { name }),
      spans: terms.map((term) => ({
        from: term.from,
        to: term.to,
        tone: `hue-${values.indexOf(labelOf(term)) % 4}`,
        label: labelOf(term),
        title: `${labelOf(term)} from ${clockTime(term.from)}${term.to === null ? '' : ` to ${clockTime(term.to)}`}`,
      })),
    };
  });
  return (
    <Card title="Timeline" note="Since this dashboard began to watch">
      <Timeline lanes={lanes} rangeMs={[60_000, 120_000, 300_000, 900_000].find((ms) => ms > now() - first) ?? 3_600_000} />
    </Card>
  );
}

function Actions({ election: { name, leader, absence } }: { election: ElectionRow }) {
  if (absence) return <Forget kind="election" absence={absence} />;
  if (leader === null) return null;
  const dialog = () => (
    <HolderDialog
      action="leaders.depose"
      name={name}
      token={leader.token}
      title={`Depose the leader of ${name}?`}
      verb="Depose the leader"
      done={`${fullNameOf(leader)} was deposed.`}
      nameOf={fullNameOf}
    >
      <p>This ends the leadership of {fullNameOf(leader)}. Its work may go on for a moment. This cannot be undone.</p>
    </HolderDialog>
  );
  return <Action label="Depose" about={`the leader of ${name}`} kind="danger" dialog={dialog} />;
}

function fullNameOf(one: Contender): string {
  return one.process === null ? nameOf(one) : `${nameOf(one)} (${processName(one.process)})`;
}

function nameOf({ value, process, lease }: Contender): string {
  return cut(value, 80) || process?.host || `lease ${lease}`;
}
