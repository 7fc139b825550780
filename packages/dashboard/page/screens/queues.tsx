import type { DeadLetter, WorkQueueInfo } from '@conclave/recipes/operations';
import { Charts } from '../charts.tsx';
import { call, useFeed } from '../connection.ts';
import { Action, Dialog } from '../dialog.tsx';
import { count, cut, number } from '../format.ts';
import { Badge, Card, Detail, Empty, Facts, Heading, Loaded, Muted, Notice, Process, Time } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';

const example = `import { queue } from '@conclave/recipes/kit';
const mails = await queue(client, 'mails');
await mails.add({ to: 'ada@example.com' });`;

export const queuesScreen: Screen = {
  title: 'Queues',
  icon: 'M2.5 4v8M6 4v8M9 8h5M12 5.5 14.5 8 12 10.5',
  Content: Queues,
  changes: [{ kind: 'queue', label: 'Queues', link: ({ subject }) => linkTo('queues', { name: subject }) }],
};

function Queues() {
  const name = useParameter('name');
  return name === undefined ? <All /> : <One name={name} />;
}

function All() {
  const answer = useFeed('queues', {}, useWindow());
  return (
    <>
      <Heading title="Queues" badge={answer.value && <Muted>{count(answer.value.total, 'queue')}</Muted>}>
        <Toggle label="Only with trouble" />
        <Search label="Filter by queue" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="No queue exists" code={example}>
              A queue appears here with its first item or consumer.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Queues"
                rows={list.rows}
                idOf={({ name }) => name}
                columns={[
                  {
                    title: 'Queue',
                    kind: 'name',
                    cell: (queue) => (
                      <>
                        <a href={linkTo('queues', { name: queue.name })}>{queue.name}</a> <Trouble queue={queue} />
                      </>
                    ),
                  },
                  { title: 'Oldest', cell: (queue) => <Oldest queue={queue} /> },
                  { title: 'Waiting', kind: 'number', cell: ({ waiting }) => number(waiting) },
                  { title: 'Delayed', kind: 'number', cell: ({ delayed }) => number(delayed) },
                  { title: 'Running', kind: 'number', cell: ({ running }) => number(running) },
                  { title: 'Consumers', kind: 'number', cell: ({ consumers }) => number(consumers.length) },
                ]}
              />
              <Pager list={list} />
            </Card>
          )
        }
      </Loaded>
      {Boolean(answer.value?.total) && <Charts kind="queues" />}
    </>
  );
}

function One({ name }: { name: string }) {
  const answer = useFeed('queue', { name });
  const now = answer.value?.queue;
  return (
    <>
      <Heading title={name} path={[['Queues', linkTo('queues')]]} badge={now && <Trouble queue={now} />}>
        {now && now.waiting + now.delayed > 0 && <Purge queue={now} />}
      </Heading>
      <Loaded answer={answer}>
        {({ queue, deadLetters }) =>
          queue === null ? (
            <Notice tone="info">This queue has neither items nor consumers.</Notice>
          ) : (
            <>
              <Card title="Items">
                <Facts
                  facts={{
                    Waiting: number(queue.waiting),
                    Oldest: <Oldest queue={queue} />,
                    Delayed: number(queue.delayed),
                    Running: number(queue.running),
                    Limit: queue.maxItems === null ? <Muted>unknown</Muted> : number(queue.maxItems),
                  }}
                />
              </Card>
              <DeadLetters queue={queue} letters={deadLetters} />
              <Card title="Consumers">
                <Table
                  label="Consumers"
                  rows={queue.consumers}
                  idOf={({ id }) => id}
                  empty="No process consumes this queue."
                  columns={[
                    { title: 'Process', kind: 'name', cell: ({ process }) => <Process process={process} /> },
                    { title: 'Running', cell: ({ running, concurrency }) => `${running} of ${concurrency}` },
                    { title: 'Lease', cell: ({ id }) => <code>{id}</code> },
                  ]}
                />
              </Card>
            </>
          )
        }
      </Loaded>
      <Charts kind="queues" name={name} />
    </>
  );
}

function Oldest({ queue: { oldestAt } }: { queue: WorkQueueInfo }) {
  return oldestAt === null ? <Muted>none waits</Muted> : <Time at={oldestAt} isAge />;
}

function Trouble({ queue: { isUnattended, isSlow, isFull, dead } }: { queue: WorkQueueInfo }) {
  return (
    <>
      {isUnattended && <Badge tone="critical">no consumer</Badge>} {isFull && <Badge tone="critical">full</Badge>}{' '}
      {isSlow && <Badge tone="warning">slow</Badge>} {dead > 0 && <Badge tone="warning">{count(dead, 'dead letter')}</Badge>}
    </>
  );
}

function DeadLetters({ queue, letters }: { queue: WorkQueueInfo; letters: readonly DeadLetter[] }) {
  return (
    <Card
      title="Dead letters"
      note={queue.dead > letters.length && `the first ${letters.length} of ${number(queue.dead)}`}
      tools={queue.dead > 1 && <Decide queue={queue} />}
    >
      <Table
        label="Dead letters"
        rows={letters}
        idOf={({ id }) => id}
        empty="No item has used up its attempts."
        columns={[
          {
            title: 'Item',
            kind: 'name',
            cell: ({ id, key, value }) => (
              <>
                <a href={linkTo('keys', { key })}>{id}</a>
                <Detail>{cut(value ?? 'no value', 120)}</Detail>
              </>
            ),
          },
          { title: 'Error', cell: ({ error }) => cut(error ?? 'unknown', 300) },
          { title: 'Attempts', kind: 'number', cell: ({ attempts }) => attempts },
          { title: 'Failed', cell: ({ failedAt }) => <Time at={failedAt} /> },
          { title: 'Actions', kind: 'actions', cell: ({ id }) => <Decide queue={queue} id={id} /> },
        ]}
      />
    </Card>
  );
}

/** Retries or discards one dead letter, or all of them. */
function Decide({ queue: { name }, id }: { queue: WorkQueueInfo; id?: string }) {
  const [ids, subject, all] = id === undefined ? [undefined, `all dead letters of ${name}`, ' all'] : [[id], id, ''];
  const retry = () => (
    <Dialog
      title={`Retry ${subject}?`}
      verb="Retry"
      done={`Queued ${subject} again.`}
      journal="recorded"
      run={(reason) => call('queues.retry', { name, ids, reason })}
    >
      <p>An item that is retried goes to the end of its priority, and has all its attempts again.</p>
    </Dialog>
  );
  const discard = () => (
    <Dialog
      title={`Discard ${subject}?`}
      verb="Discard"
      done={`Discarded ${subject}.`}
      isDangerous
      journal="recorded"
      run={(reason) => call('queues.discard', { name, ids, reason })}
    >
      <Notice tone="warning">The work will never be done. This cannot be undone.</Notice>
    </Dialog>
  );
  return (
    <>
      <Action label={`Retry${all}`} about={id ?? name} dialog={retry} />
      <Action label={`Discard${all}`} about={id ?? name} kind="danger" dialog={discard} />
    </>
  );
}

function Purge({ queue: { name, waiting, delayed } }: { queue: WorkQueueInfo }) {
  const dialog = () => (
    <Dialog
      title={`Purge ${name}?`}
      verb="Delete the items"
      done={`${name} was purged.`}
      isDangerous
      journal="recorded"
      run={(reason) => call('queues.purge', { name, reason })}
    >
      <p>
        This deletes all waiting and delayed items, now {number(waiting + delayed)}.<Detail>Running items and dead letters stay.</Detail>
      </p>
      <Notice tone="warning">Their work will never be done. This cannot be undone.</Notice>
    </Dialog>
  );
  return <Action label="Purge" about={name} kind="danger" dialog={dialog} />;
}
