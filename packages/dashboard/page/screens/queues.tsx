import type { QueueConsumerInfo, QueuePause, WorkQueueInfo } from '@conclave/recipes/operations';
import { Charts } from '../charts.tsx';
import { call, useFeed, type View } from '../connection.ts';
import { Action, Dialog } from '../dialog.tsx';
import { Findings } from '../findings.tsx';
import { count, elapsed, number } from '../format.ts';
import { Author, Badge, Card, Detail, Empty, Heading, Loaded, Meter, Muted, Notice, Process, Time } from '../parts.tsx';
import { linkTo, useParameter } from '../place.ts';
import { type CountedQueue, QueueItems } from '../queue-items.tsx';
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
                  { title: 'Longest wait', cell: ({ oldestAt }) => (oldestAt ? <Time at={oldestAt} isAge /> : <Muted>none</Muted>) },
                  { title: 'Waiting', kind: 'number', cell: ({ waiting }) => number(waiting) },
                  { title: 'Delayed', kind: 'number', cell: ({ delayed }) => number(delayed) },
                  { title: 'Running', kind: 'number', cell: ({ running }) => number(running) },
                  { title: 'Dead', kind: 'number', cell: ({ dead }) => number(dead) },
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

/** Shows the items without waiting for the counts, for which the store visits the whole queue. */
function One({ name }: { name: string }) {
  const answer = useFeed('queue', { name }, { offset: useWindow().offset });
  const queue = answer.value?.queue && { ...answer.value.queue, seenAt: answer.value.seenAt };
  return (
    <>
      <Heading title={name} path={[['Queues', linkTo('queues')]]} badge={queue && <Trouble queue={queue} />}>
        {queue && (queue.pause ? <Resume name={name} pause={queue.pause} /> : <Pause queue={queue} />)}
        {queue && queue.waiting + queue.delayed > 0 && <Purge queue={queue} />}
      </Heading>
      {queue === null && <Notice tone="info">This queue has neither items nor consumers.</Notice>}
      {queue?.pause && (
        <Notice tone="info">
          <strong>Paused</strong> by <Author {...queue.pause} />
          <p>Running items finish, and new items wait until the queue is resumed.</p>
        </Notice>
      )}
      <Findings findings={answer.value?.findings ?? []} />
      {queue !== null && <QueueItems name={name} queue={queue} />}
      <Loaded answer={answer}>{({ consumers }) => queue && <Consumers list={consumers} isPaused={queue.pause !== null} />}</Loaded>
      <Charts kind="queues" name={name} />
    </>
  );
}

function Trouble({ queue: { isUnattended, isSlow, isFull, dead, pause, consumers } }: { queue: WorkQueueInfo }) {
  const hung = consumers.filter(({ isHung }) => isHung).length;
  return (
    <>
      {pause && <Badge tone="info">Paused</Badge>} {isUnattended && <Badge tone="critical">No consumer</Badge>}{' '}
      {isFull && <Badge tone="critical">Full</Badge>} {hung > 0 && <Badge tone="warning">{count(hung, 'hung consumer')}</Badge>}{' '}
      {isSlow && <Badge tone="warning">Slow</Badge>} {dead > 0 && <Badge tone="warning">{count(dead, 'dead letter')}</Badge>}
    </>
  );
}

function Consumers({ list, isPaused }: { list: View<'queue'>['consumers']; isPaused: boolean }) {
  return (
    <Card title="Consumers">
      <Table
        label="Consumers"
        rows={list.rows}
        idOf={({ id }) => id}
        empty="No process consumes this queue."
        columns={[
          { title: 'Process', kind: 'name', cell: ({ process }) => <Process process={process} /> },
          { title: 'State', cell: (consumer) => <ConsumerState consumer={consumer} isPaused={isPaused} /> },
          { title: 'Running', cell: (consumer) => <Load consumer={consumer} /> },
          {
            title: 'Longest run',
            cell: ({ busySince, timeLimitMs }) => (
              <>
                {busySince && <Time at={busySince} isAge />}
                {timeLimitMs && <Detail>Time limit {elapsed(timeLimitMs)}</Detail>}
              </>
            ),
          },
          { title: 'Lease', cell: ({ id }) => <code>{id}</code> },
        ]}
      />
      <Pager list={list} />
    </Card>
  );
}

function ConsumerState({ consumer, isPaused }: { consumer: QueueConsumerInfo; isPaused: boolean }) {
  const { isHung, isFull, running, abandoned } = consumer;
  const isBusy = running + abandoned > 0;
  if (isHung) return <Badge tone="critical">Hung</Badge>;
  if (isPaused) return <Badge tone="info">{isBusy ? 'Finishing' : 'Paused'}</Badge>;
  if (isFull) return <Badge tone="warning">Full</Badge>;
  return isBusy ? <Badge tone="good">Working</Badge> : <Badge>Idle</Badge>;
}

function Load({ consumer: { running, abandoned, concurrency, isHung, isFull } }: { consumer: QueueConsumerInfo }) {
  const used = running + abandoned;
  return (
    <>
      <Meter parts={[[isHung ? 'critical' : isFull ? 'warning' : 'good', used]]} total={concurrency}>
        {number(used)} of {number(concurrency)}
      </Meter>
      {abandoned > 0 && <Detail>{count(abandoned, 'attempt has', 'attempts have')} not ended after a lost lease</Detail>}
      {isFull && used < concurrency && <Detail>Takes no more items</Detail>}
    </>
  );
}

function Pause({ queue }: { queue: WorkQueueInfo }) {
  const { name } = queue;
  const dialog = () => (
    <Dialog
      title={`Pause ${name}?`}
      verb="Pause the queue"
      done={`${name} is paused.`}
      run={(reason) => call('queues.pause', { name, reason })}
    >
      <p>Consumers finish their running items, and take no more. Producers can add items until the queue is full.</p>
    </Dialog>
  );
  return <Action label="Pause" about={name} dialog={dialog} />;
}

function Resume({ name, pause }: { name: string; pause: QueuePause }) {
  const dialog = () => (
    <Dialog
      title={`Resume ${name}?`}
      verb="Resume the queue"
      done={`${name} was resumed.`}
      run={(reason) => call('queues.resume', { name, ifRevision: pause.revision, reason })}
    >
      <p>
        Paused by <Author {...pause} />
      </p>
      <p>Consumers start on the waiting items at once.</p>
    </Dialog>
  );
  return <Action label="Resume" about={name} kind="primary" dialog={dialog} />;
}

function Purge({ queue: { name, waiting, delayed, seenAt } }: { queue: CountedQueue }) {
  const dialog = () => (
    <Dialog
      title={`Purge ${name}?`}
      verb="Delete the items"
      done={(changed) => `Deleted ${count(changed.count, 'item')} of ${name}.`}
      isDangerous
      journal="recorded"
      run={(reason: string) => call('queues.purge', { name, seenAt, reason })}
    >
      <p>
        This deletes {count(waiting + delayed, 'waiting or delayed item')}.
        <Detail>Running items, dead letters and items that arrive from now on stay.</Detail>
      </p>
      <Notice tone="warning">Their work will never be done. This cannot be undone.</Notice>
    </Dialog>
  );
  return <Action label="Purge" about={name} kind="danger" dialog={dialog} />;
}
