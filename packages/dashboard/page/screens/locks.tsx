import type { Contender } from '@conclave/recipes/operations';
import type { LockRow } from '../../src/views/waitlists.ts';
import { Charts } from '../charts.tsx';
import { useFeed, type View } from '../connection.ts';
import { Action } from '../dialog.tsx';
import { FindingsAbout } from '../findings.tsx';
import { count, cut, processName } from '../format.ts';
import { HolderDialog } from '../holder-dialog.tsx';
import { Badge, Card, Detail, Empty, Heading, Loaded, Muted, Notice, Process, Time } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';
import { WaitGraph } from '../wait-graph.tsx';

const example = `import { lock } from '@conclave/recipes';
const held = await lock(client, 'accounts/42');
// Work, then: await held.release();`;

export const locksScreen: Screen = {
  title: 'Locks',
  icon: 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  Content: Locks,
  changes: [
    {
      kind: 'lock',
      label: 'Locks and leaders',
      link: ({ action, subject }) => linkTo(action === 'depose' ? 'leaders' : 'locks', { name: subject }),
    },
  ],
};

function Locks() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('locks', {}, useWindow());
  return (
    <>
      <Heading title="Locks" badge={answer.value && <Muted>{count(answer.value.total, 'lock')}</Muted>}>
        <Toggle label="Only with waiters" />
        <Search label="Filter by lock or process" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No locks are held" code={example}>
              A lock appears here while a process or an owner holds it or waits for it.
            </Empty>
          ) : (
            <>
              <Deadlocks deadlocks={list.deadlocks} />
              <Card>
                <Table
                  label="Locks"
                  rows={list.rows}
                  idOf={({ name }) => name}
                  columns={[
                    {
                      title: 'Lock',
                      kind: 'name',
                      cell: (lock) => (
                        <>
                          <a href={linkTo('locks', { name: lock.name })}>{lock.name}</a> <Trouble lock={lock} />
                        </>
                      ),
                    },
                    {
                      title: 'Holder',
                      cell: ({
                        holders: {
                          rows: [holder],
                        },
                        holding,
                      }) =>
                        holder ? (
                          <>
                            <Party one={holder} /> {holder.isReader && <Badge>{count(holding, 'reader')}</Badge>}
                          </>
                        ) : (
                          <Muted>nobody</Muted>
                        ),
                    },
                    { title: 'Held for', cell: ({ holder }) => holder && <HeldFor holder={holder} /> },
                    {
                      title: 'Waiting',
                      cell: ({ waiters: [next], waiting }) =>
                        next === undefined ? (
                          <Muted>none</Muted>
                        ) : (
                          <>
                            {waiting} waiting{next.askedAt && ','}{' '}
                            <Muted>
                              {next.askedAt && (
                                <>
                                  longest for <Time at={next.askedAt} isAge />
                                </>
                              )}
                            </Muted>
                          </>
                        ),
                    },
                    {
                      title: 'Actions',
                      kind: 'actions',
                      cell: (lock) =>
                        lock.holding > 1 ? (
                          <a href={linkTo('locks', { name: lock.name })}>Choose a reader</a>
                        ) : (
                          <Release lock={lock} holder={lock.holder} />
                        ),
                    },
                  ]}
                />
                <Pager list={list} />
              </Card>
              <Graph list={list} />
            </>
          )
        }
      </Loaded>
      {Boolean(answer.value?.total) && <Charts kind="locks" />}
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('locks', {}, { ...useWindow(), name });
  const lock = answer.value?.rows[0];
  const holders = lock?.holders.rows ?? [];
  return (
    <>
      <Heading title={name} path={[['Locks', linkTo('locks')]]} badge={lock && <Trouble lock={lock} />}>
        {lock?.holding === 1 && <Release lock={lock} holder={lock.holder} />}
      </Heading>
      <Loaded answer={answer}>
        {(list) => (
          <>
            <Deadlocks deadlocks={list.deadlocks} />
            {lock?.blockedBy && !lock.waitsFor && <Blocked by={lock.blockedBy} />}
            {list.deadlocks.length === 0 && !lock?.blockedBy && <FindingsAbout area="locks" name={name} />}
            <Card title="Holder and queue" tools={lock && lock.holding > 1 && <Search label="Filter readers by process" />}>
              <Table<Contender>
                label="Holder and queue"
                rows={[...holders, ...(lock?.waiters ?? [])]}
                idOf={({ token }) => token}
                empty={lock ? 'No reader matches the filter.' : 'Nobody holds this lock or waits for it now.'}
                columns={[
                  {
                    title: 'State',
                    kind: 'name',
                    cell: (one, at) =>
                      at < holders.length ? (
                        <Badge tone="good">{one.isReader ? 'reading' : 'holding'}</Badge>
                      ) : (
                        <Badge>
                          waiting{one.isReader && ' to read'}, #{at + 1 - holders.length}
                        </Badge>
                      ),
                  },
                  { title: 'Process', cell: (one) => <Party one={one} /> },
                  { title: 'Requested', cell: ({ askedAt }) => <Time at={askedAt} /> },
                  { title: 'Fencing token', kind: 'number', cell: ({ token }) => token },
                  { title: 'Lease', cell: ({ lease }) => <code>{lease}</code> },
                  lock !== undefined &&
                    lock.holding > 1 && {
                      title: 'Actions',
                      kind: 'actions',
                      cell: (one, at) => at < holders.length && <Release lock={lock} holder={one} />,
                    },
                ]}
              />
              {lock && lock.holders.matching > lock.holders.size && <Pager list={lock.holders} />}
              {lock && lock.waiting > lock.waiters.length && (
                <footer class="muted">and {count(lock.waiting - lock.waiters.length, 'more waiter')}</footer>
              )}
            </Card>
            <Graph list={list} />
          </>
        )}
      </Loaded>
      <Charts kind="locks" name={name} />
    </>
  );
}

function nameOf({ owner, process }: Contender): string {
  return owner === undefined ? processName(process) : `the owner ${cut(owner, 80)}`;
}

/** Process of a contender, or its owner with the time left. */
function Party({ one: { owner, process, expiresAt } }: { one: Contender }) {
  if (owner === undefined) return <Process process={process} />;
  return (
    <span>
      <Badge>owner</Badge> <span title={owner}>{cut(owner, 80)}</span> {process && <Muted>in {processName(process)}</Muted>}
      {expiresAt && (
        <Muted>
          · ends <Time at={expiresAt} />
        </Muted>
      )}
    </span>
  );
}

/** The store knows only when the holder asked, so the time may include a wait. */
function HeldFor({ holder: { askedAt } }: { holder: Contender }) {
  return (
    <span title="Counted from the request, so it includes any wait for the lock">
      {askedAt && <Muted>up to </Muted>}
      <Time at={askedAt} isAge />
    </span>
  );
}

function Trouble({ lock }: { lock: LockRow }) {
  if (lock.isDeadlocked) return <Badge tone="critical">possible deadlock</Badge>;
  if (lock.waitsFor !== undefined) return <Badge>waits for {cut(lock.waitsFor, 24)}</Badge>;
  if (lock.blockedBy !== null) return <Badge tone="critical">blocked</Badge>;
  return lock.kind === 'unknown' ? <Badge>lock or election</Badge> : null;
}

export function Blocked({ by }: { by: string }) {
  return (
    <Notice tone="critical">
      Everyone waits for the key <a href={linkTo('keys', { key: by })}>{by}</a>, which lies below this name and is not in its queue. Move or
      delete that key, or use another name.
    </Notice>
  );
}

function Deadlocks({ deadlocks }: Pick<View<'locks'>, 'deadlocks'>) {
  return (
    <>
      {deadlocks.map((steps) => (
        <Notice key={steps.map(({ waiter }) => waiter.token).join()} tone="critical">
          <strong>Possible deadlock.</strong> Unless these requests are independent, releasing one of the locks ends it.
          <ul>
            {steps.map(({ lock, waiter, holder }) => (
              <li key={lock}>
                {nameOf(waiter)} waits for <a href={linkTo('locks', { name: lock })}>{lock}</a>, held by {nameOf(holder)}
              </li>
            ))}
          </ul>
        </Notice>
      ))}
    </>
  );
}

function Graph({ list: { contended, contendedCount } }: { list: View<'locks'> }) {
  if (contended.length === 0) return null;
  return (
    <Card
      title="Who waits for whom"
      note={contendedCount > contended.length && `The ${contended.length} longest of ${contendedCount} queues`}
    >
      <WaitGraph locks={contended} />
    </Card>
  );
}

function Release({ lock: { name, holding }, holder }: { lock: LockRow; holder: Contender | null }) {
  if (holder === null) return null;
  const dialog = () => (
    <HolderDialog
      action="locks.release"
      name={name}
      token={holder.token}
      title={`Release ${name}?`}
      verb="Release the lock"
      done={holder.isReader ? `${name} was taken from ${nameOf(holder)}.` : `${name} was released.`}
      nameOf={nameOf}
    >
      <p>
        This takes the lock from {nameOf(holder)}, with the token {holder.token}.
        <Detail>If the holder has changed, or would lose something else, nothing happens. Another waiter may be next by then.</Detail>
      </p>
      <Notice tone="warning">The holder may keep working, so two processes could work at once. This cannot be undone.</Notice>
    </HolderDialog>
  );
  const about = holding > 1 ? `${name} from ${nameOf(holder)}, token ${holder.token}` : name;
  return <Action label="Release" about={about} kind="danger" dialog={dialog} />;
}
