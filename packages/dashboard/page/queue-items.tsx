/** Items of a queue, by state and in pages, with the actions on them. */

import type { QueueItemInfo, QueueItemState, WorkQueueInfo } from '@conclave/recipes/operations';
import { useState } from 'preact/hooks';
import { call, useFeed } from './connection.ts';
import { Action, Dialog } from './dialog.tsx';
import { ExactTime } from './exact-time.tsx';
import { count, cut, indented, number, size } from './format.ts';
import { Badge, Code, Detail, Loaded, Muted, Notice, Process, Time } from './parts.tsx';
import { linkTo, linkWith, useParameter } from './place.ts';
import { Search, Table } from './table.tsx';

interface ItemProps {
  readonly name: string;
  readonly item: QueueItemInfo;
}

const states: Readonly<Record<QueueItemState, { readonly label: string; readonly empty: string }>> = {
  waiting: { label: 'Waiting', empty: 'No items are waiting.' },
  running: { label: 'Running', empty: 'No items are running.' },
  delayed: { label: 'Delayed', empty: 'No items are delayed.' },
  dead: { label: 'Dead', empty: 'No item has used up its attempts.' },
};

/** Queue with the revision at which its items were counted. */
export type CountedQueue = WorkQueueInfo & { readonly seenAt: string };

/** @param queue - undefined until the items are counted */
export function QueueItems({ name, queue }: { name: string; queue: CountedQueue | undefined }) {
  const given = useParameter('state') ?? '';
  const tab = Object.hasOwn(states, given) ? (given as QueueItemState) : 'waiting';
  const after = useParameter('after');
  const id = useParameter('q') || undefined;
  const answer = useFeed('queueItems', { name, state: tab, id, after });
  // An id finds its item in any state.
  const state = answer.value?.state ?? tab;
  const empty = after === undefined ? states[state].empty : 'The items of this page have moved on.';
  // The store lists only forwards, so the way back is remembered: each position leads to that of the page before.
  const [earlier] = useState(() => new Map<string, string | undefined>());
  const next = answer.value?.next;
  if (next) earlier.set(next, after);
  const previous = after && earlier.get(after);
  return (
    <section class="card queue-items" aria-label="Items">
      <header>
        <h2 class="unseen">Items</h2>
        <nav aria-label="States of items">
          {(Object.keys(states) as QueueItemState[]).map((one) => (
            <a key={one} href={linkTo('queues', { name, state: one })} aria-current={one === state ? 'true' : undefined}>
              {states[one].label}{' '}
              {queue && <Badge tone={one === 'dead' && queue.dead > 0 ? 'warning' : 'plain'}>{number(queue[one])}</Badge>}
            </a>
          ))}
        </nav>
        <div class="tools">
          {queue && (state === 'dead' && queue.dead > 1 && !id ? <AllLetters queue={queue} /> : <Summary queue={queue} />)}
          <Search label="Find an item by its id" delayMs={400} />
        </div>
      </header>
      <Loaded answer={answer}>
        {({ items }) => (
          <Table
            label={`${states[state].label} items`}
            rows={items}
            idOf={({ position, revision }) => position + revision}
            empty={id === undefined ? empty : 'No item has exactly this id. It may have finished, or was removed.'}
            columns={[
              { title: 'Item', kind: 'name', cell: (item) => <Content item={item} /> },
              state === 'running' && { title: 'Consumer', cell: (item) => <Worker item={item} /> },
              state === 'running' && { title: 'Running for', cell: (item) => <RunningFor item={item} /> },
              state === 'delayed' && { title: 'Due', cell: ({ dueAt }) => (dueAt === null ? 'now' : <ExactTime at={dueAt} />) },
              items.some(({ error }) => error !== null) && { title: 'Last error', kind: 'wide', cell: (item) => <Failure item={item} /> },
              { title: 'Age', cell: ({ addedAt }) => <Time at={addedAt} isAge /> },
              { title: 'Priority', kind: 'number', cell: ({ priority }) => priority },
              { title: 'Attempts', kind: 'number', cell: ({ attempts }) => number(attempts) },
              state !== 'running' && {
                title: 'Actions',
                kind: 'actions',
                cell: (item) => (
                  <>
                    {state === 'dead' ? <Retry name={name} item={item} /> : <RunNow name={name} item={item} queue={queue} />}
                    <Remove name={name} item={item} />
                  </>
                ),
              },
            ]}
          />
        )}
      </Loaded>
      {(after || next) && (
        <footer>
          {after && <a href={linkWith({ after: undefined })}>First page</a>}
          {after && earlier.has(after) && <a href={linkWith({ after: previous })}>Previous</a>}
          {next && <a href={linkWith({ after: next })}>Next</a>}
        </footer>
      )}
    </section>
  );
}

function Summary({ queue: { oldestAt, maxItems, waiting, delayed, running, dead } }: { queue: WorkQueueInfo }) {
  return (
    <>
      {oldestAt && (
        <Muted>
          Longest wait <Time at={oldestAt} isAge />
        </Muted>
      )}
      {maxItems !== null && (
        <Muted>
          {number(waiting + delayed + running + dead)} of at most {number(maxItems)} items
        </Muted>
      )}
    </>
  );
}

function Content({ item: { id, value, isCut, valueBytes, key } }: { item: QueueItemInfo }) {
  return (
    <details>
      <summary>
        {id}
        <code>{cut(value ?? 'No value', 100)}</code>
      </summary>
      {value !== null && <Code text={value} shown={isCut ? `${value}…` : indented(value)} label={`value of ${id}`} />}
      <p class="detail">
        {isCut ? `Cut from ${size(valueBytes)}` : size(valueBytes)} · <a href={linkTo('keys', { key })}>Open the whole value</a>
      </p>
    </details>
  );
}

function Worker({ item: { consumer } }: { item: QueueItemInfo }) {
  if (consumer !== null) return <Process process={consumer.process} />;
  return (
    <>
      <Badge tone="critical">Gone</Badge>
      <Detail>The next free consumer repeats the item</Detail>
    </>
  );
}

function RunningFor({ item: { startedAt, isHung } }: { item: QueueItemInfo }) {
  return (
    <>
      <Time at={startedAt} isAge /> {isHung && <Badge tone="critical">Hung</Badge>}
    </>
  );
}

function Failure({ item: { error, failedAt } }: { item: QueueItemInfo }) {
  if (error === null) return null;
  return (
    <>
      {error.length <= 160 ? (
        error
      ) : (
        <details>
          <summary>{cut(error, 160)}</summary>
          <p class="detail">{error}</p>
        </details>
      )}
      <Detail>
        <Time at={failedAt} />
      </Detail>
    </>
  );
}

/** Names an item as the person has seen it, so that the change is refused if it has moved on. */
function seen({ id, position, revision }: QueueItemInfo) {
  return { id, position, revision };
}

function Retry({ name, item }: ItemProps) {
  const dialog = () => (
    <Dialog
      title={`Retry ${item.id}?`}
      verb="Retry"
      done={`Queued ${item.id} again.`}
      journal="recorded"
      run={(reason) => call('queues.retryItem', { name, item: seen(item), reason })}
    >
      <p>The item goes to the end of its priority, and has all its attempts again.</p>
    </Dialog>
  );
  return <Action label="Retry" about={item.id} dialog={dialog} />;
}

function RunNow({ name, item, queue }: ItemProps & { queue: WorkQueueInfo | undefined }) {
  const obstacle = queue?.pause ? 'is paused' : queue?.consumers.length === 0 && 'has no consumer';
  const dialog = () => (
    <Dialog
      title={`Run ${item.id} now?`}
      verb="Run now"
      done={`Moved ${item.id} to the front.`}
      journal="recorded"
      run={(reason) => call('queues.runItem', { name, item: seen(item), reason })}
    >
      <p>The item moves to the front, and the next free consumer takes it. Only items that wait with priority 9 stay ahead of it.</p>
      {obstacle && <Notice tone="warning">The queue {obstacle}, so the item does not start yet.</Notice>}
    </Dialog>
  );
  return <Action label="Run now" about={item.id} dialog={dialog} />;
}

function Remove({ name, item }: ItemProps) {
  const dialog = () => (
    <Dialog
      title={`Remove ${item.id}?`}
      verb="Remove the item"
      done={`Removed ${item.id}.`}
      isDangerous
      journal="recorded"
      run={(reason) => call('queues.removeItem', { name, item: seen(item), reason })}
    >
      <p>
        <code>{cut(item.value ?? 'No value', 300)}</code>
      </p>
      <Notice tone="warning">Its work will never be done. This cannot be undone.</Notice>
    </Dialog>
  );
  return <Action label="Remove" about={item.id} kind="danger" dialog={dialog} />;
}

function AllLetters({ queue: { name, dead, seenAt } }: { queue: CountedQueue }) {
  const letters = (amount: number): string => `${count(amount, 'dead letter')} of ${name}`;
  const later = <Detail>Items that fail from now on stay dead letters.</Detail>;
  const retry = () => (
    <Dialog
      title={`Retry ${letters(dead)}?`}
      verb="Retry"
      done={(changed) => `Queued ${letters(changed.count)} again.`}
      journal="recorded"
      run={(reason: string) => call('queues.retry', { name, seenAt, reason })}
    >
      <p>Each item goes to the end of its priority, and has all its attempts again.{later}</p>
    </Dialog>
  );
  const discard = () => (
    <Dialog
      title={`Remove ${letters(dead)}?`}
      verb="Remove the items"
      done={(changed) => `Removed ${letters(changed.count)}.`}
      isDangerous
      journal="recorded"
      run={(reason: string) => call('queues.discard', { name, seenAt, reason })}
    >
      <p>
        This deletes {count(dead, 'item')}.{later}
      </p>
      <Notice tone="warning">Their work will never be done. This cannot be undone.</Notice>
    </Dialog>
  );
  return (
    <>
      <Action label="Retry all" about={name} dialog={retry} />
      <Action label="Remove all" about={name} kind="danger" dialog={discard} />
    </>
  );
}
