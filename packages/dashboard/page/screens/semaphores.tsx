import type { SemaphoreCaller } from '@conclave/recipes/operations';
import { useState } from 'preact/hooks';
import type { SemaphoreRow } from '../../src/views/waitlists.ts';
import { call, useFeed } from '../connection.ts';
import { Action, Dialog, Field } from '../dialog.tsx';
import { FindingsAbout } from '../findings.tsx';
import { count, processName } from '../format.ts';
import { HolderDialog } from '../holder-dialog.tsx';
import { Badge, Card, Empty, Facts, Heading, Loaded, Muted, Notice, Process, Time } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

const example = `import { semaphore } from '@conclave/recipes/kit';
const permit = await semaphore(client, 'exports', { limit: 5 });
// Work, then: await permit.release();`;

export const semaphoresScreen: Screen = {
  title: 'Semaphores',
  icon: 'M5 1.5h6v13H5zM8 4.5v.5M8 7.75v.5M8 11v.5',
  Content: Semaphores,
  changes: [{ kind: 'semaphore', label: 'Semaphores', link: ({ subject }) => linkTo('semaphores', { name: subject }) }],
};

function Semaphores() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('semaphores', {}, useWindow());
  return (
    <>
      <Heading title="Semaphores" badge={answer.value && <Muted>{count(answer.value.total, 'semaphore')}</Muted>}>
        <Toggle label="Only with waiters" />
        <Search label="Filter by name" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No semaphore is in use" code={example}>
              A semaphore appears here while a process holds a permit or waits for one.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Semaphores"
                rows={list.rows}
                idOf={({ name }) => name}
                columns={[
                  { title: 'Semaphore', kind: 'name', cell: ({ name }) => <a href={linkTo('semaphores', { name })}>{name}</a> },
                  { title: 'Limit', cell: (one) => <Limit of={one} /> },
                  { title: 'Permits in use', kind: 'number', cell: ({ held }) => held },
                  { title: 'Waiting', kind: 'number', cell: ({ waiting }) => waiting },
                  { title: 'Actions', kind: 'actions', cell: (one) => <Changes of={one} /> },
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
  const answer = useFeed('semaphores', {}, { name });
  const one = answer.value?.rows[0];
  const { holders = [], waiters = [], held = 0, waiting = 0 } = one ?? {};
  const unlisted = held + waiting - holders.length - waiters.length;
  return (
    <>
      <Heading title={name} path={[['Semaphores', linkTo('semaphores')]]}>
        {one && <Changes of={one} />}
      </Heading>
      <FindingsAbout area="semaphores" name={name} />
      <Loaded answer={answer}>
        {() => (
          <>
            {one && (
              <Card>
                <Facts facts={{ Limit: <Limit of={one} />, 'Permits in use': `${held}`, Waiting: `${waiting}` }} />
              </Card>
            )}
            <Card title="Holders and waiters">
              <Table<SemaphoreCaller>
                label="Holders and waiters"
                rows={[...holders, ...waiters]}
                idOf={({ token }) => token}
                empty="No process holds a permit or waits for one."
                columns={[
                  {
                    title: 'Status',
                    kind: 'name',
                    cell: (_, at) =>
                      at < holders.length ? <Badge tone="good">Holding</Badge> : <Badge>Waiting, #{at + 1 - holders.length}</Badge>,
                  },
                  { title: 'Process', cell: ({ process }) => <Process process={process} /> },
                  { title: 'Requested', cell: ({ askedAt }) => <Time at={askedAt} /> },
                  { title: 'Limit in code', kind: 'number', cell: ({ limit }) => limit },
                  {
                    title: 'Actions',
                    kind: 'actions',
                    cell: (caller, at) => at < holders.length && <Release name={name} holder={caller} />,
                  },
                ]}
              />
              {unlisted > 0 && <footer class="muted">and {count(unlisted, 'more caller')}</footer>}
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}

function Limit({ of: { limit, setLimit, askedLimits } }: { of: SemaphoreRow }) {
  const asked = askedLimits.join(', ');
  return (
    <>
      {limit} {setLimit !== null && <Badge tone="warning">Overridden{asked && ` (in code: ${asked})`}</Badge>}
      {setLimit === null && askedLimits.length > 1 && <Badge tone="warning">Conflicting limits: {asked}</Badge>}
    </>
  );
}

function Changes({ of: { name, limit, setLimit, limitRevision } }: { of: SemaphoreRow }) {
  const reset = () => (
    <Dialog
      title={`Reset the limit of ${name}?`}
      verb="Reset the limit"
      done={`The limit of ${name} was reset.`}
      run={(reason) => call('semaphores.resetLimit', { name, ifRevision: limitRevision, reason })}
    >
      <p>This removes the override, so the limit in the code applies again.</p>
    </Dialog>
  );
  return (
    <>
      <Action label="Set limit" about={name} dialog={() => <SetLimit name={name} limit={limit} limitRevision={limitRevision} />} />
      {setLimit !== null && <Action label="Reset limit" about={name} dialog={reset} />}
    </>
  );
}

function SetLimit({ name, limit, limitRevision }: Pick<SemaphoreRow, 'name' | 'limit' | 'limitRevision'>) {
  const [text, setText] = useState(`${limit ?? ''}`);
  return (
    <Dialog
      title={`Set the limit of ${name}`}
      verb="Set the limit"
      done={`The limit of ${name} is now ${text.trim()}.`}
      isBlocked={!/^\d+$/.test(text.trim())}
      run={(reason) => call('semaphores.setLimit', { name, limit: Number(text), ifRevision: limitRevision, reason })}
    >
      <Field label="Limit" hint="a whole number from 0 to 1000" value={text} onChange={setText} isRequired />
      <p>A higher limit takes effect immediately, and a lower one as the holders finish. With 0, all new callers wait.</p>
    </Dialog>
  );
}

function Release({ name, holder: { token, process } }: { name: string; holder: SemaphoreCaller }) {
  const dialog = () => (
    <HolderDialog
      action="semaphores.release"
      name={name}
      token={token}
      title={`Release a permit of ${name}?`}
      verb="Release the permit"
      done={`A permit of ${name} was released.`}
      nameOf={(one) => processName(one.process)}
    >
      <p>This takes the permit from {processName(process)}.</p>
      <Notice tone="warning">The holder may keep working, so the limit could be exceeded. This cannot be undone.</Notice>
    </HolderDialog>
  );
  return <Action label="Release" about={`the permit of ${processName(process)}`} kind="danger" dialog={dialog} />;
}
