import type { Contender } from '@conclave/recipes/operations';
import { graphlib, layout } from '@dagrejs/dagre';
import { useId, useMemo } from 'preact/hooks';
import type { LockRow } from '../src/views/waitlists.ts';
import { cut } from './format.ts';
import { Scrolling } from './parts.tsx';
import { linkTo } from './place.ts';
import { State, useValue } from './state.ts';

interface Box {
  readonly id: string;
  readonly title: string;
  readonly detail?: string;
  /** Set for a lock. */
  readonly href?: string;
  readonly isDeadlocked?: boolean;
}

interface Arrow {
  readonly from: string;
  readonly to: string;
  readonly label: 'waits for' | 'held by';
  readonly isDeadlocked: boolean;
}

interface Graph {
  readonly boxes: readonly Box[];
  readonly arrows: readonly Arrow[];
}

interface Point {
  readonly x: number;
  readonly y: number;
}

const waitersMax = 4;
const readersMax = 8;
const boxWidth = 168;
const boxHeight = 42;

const phoneWidth = matchMedia('(width < 760px)');
const isPhone = new State(phoneWidth.matches);
phoneWidth.addEventListener('change', ({ matches }) => isPhone.set(matches));

/** Draws an arrow from each waiting process to its lock, and from the lock to its holders. A circle is a possible deadlock. */
export function WaitGraph({ locks }: { locks: readonly LockRow[] }) {
  return (
    <Scrolling label="Graph of processes and the locks that they wait for">
      <div class="graphs">
        {connectedParts(graphOf(locks)).map((graph) => (
          <Part key={graph.boxes[0]?.id} graph={graph} />
        ))}
      </div>
    </Scrolling>
  );
}

function Part({ graph }: { graph: Graph }) {
  const isNarrow = useValue(isPhone);
  const { boxes, arrows, width, height } = useMemo(() => arranged(graph, isNarrow), [JSON.stringify(graph), isNarrow]);
  const head = useId();
  return (
    <svg class="graph" viewBox={`0 0 ${width} ${height}`} width={width} height={height} style={{ minWidth: `${0.7 * width}px` }}>
      <title>Who waits for whom</title>
      <marker id={head} viewBox="0 0 8 8" refX="8" refY="4" markerWidth="6" markerHeight="6" orient="auto">
        <path d="M0 0l8 4-8 4z" />
      </marker>
      {arrows.map(({ from, to, label, isDeadlocked, points, x, y }) => (
        <g key={`${from} ${to}`} class={isDeadlocked ? 'arrow deadlocked' : 'arrow'}>
          <path d={pathOf(points)} marker-end={`url(#${head})`} />
          <text x={x} y={y + 4}>
            {label}
          </text>
        </g>
      ))}
      {boxes.map(({ id, title, detail, href, isDeadlocked, x, y }) => {
        const shape = (
          <g key={id} class={`box ${href ? 'lock' : ''} ${isDeadlocked ? 'deadlocked' : ''}`} transform={`translate(${x} ${y})`}>
            <title>{`${title} ${detail ?? ''}`}</title>
            <rect x={-boxWidth / 2} y={-boxHeight / 2} width={boxWidth} height={boxHeight} rx={href ? boxHeight / 2 : 6} />
            <text y={detail ? -3 : 4}>{cut(title, 22)}</text>
            <text y={12} class="muted">
              {detail}
            </text>
          </g>
        );
        return href ? (
          <a key={id} href={href}>
            {shape}
          </a>
        ) : (
          shape
        );
      })}
    </svg>
  );
}

function graphOf(locks: readonly LockRow[]): Graph {
  const boxes = new Map<string, Box>();
  const arrows = new Map<string, Arrow>();
  const add = (box: Box): string => {
    boxes.set(box.id, box);
    return box.id;
  };
  const addLock = (name: string, isDeadlocked: boolean): string =>
    add({ id: `lock ${name}`, title: name, href: linkTo('locks', { name }), isDeadlocked });
  const processOf = ({ process, lease, owner }: Contender): string =>
    owner !== undefined
      ? add({ id: `owner ${owner}`, title: owner, detail: 'owner' })
      : add(
          process === null
            ? { id: `lease ${lease}`, title: 'unknown process', detail: `lease ${lease}` }
            : { id: JSON.stringify(process), title: process.application, detail: `${cut(process.host, 14)} · pid ${process.pid}` },
        );
  const waitingParties = new Set(locks.flatMap(({ waiters }) => waiters.map(({ process }) => JSON.stringify(process))));
  const holdingParties = new Set(locks.flatMap(({ holder }) => (holder?.process && holder.owner === undefined ? processOf(holder) : [])));
  const isWaiting = ({ process }: Contender): number => Number(waitingParties.has(JSON.stringify(process)));
  for (const { name, holders, holding, waiters, waiting, blockedBy, waitsFor, isDeadlocked } of locks.toSorted((one, other) =>
    one.name < other.name ? -1 : 1,
  )) {
    const lock = addLock(name, isDeadlocked);
    const join = (from: string, to: string, label: Arrow['label']) => arrows.set(`${from} ${to}`, { from, to, label, isDeadlocked });
    for (const waiter of waiters.slice(0, waitersMax)) {
      join(processOf(waiter), lock, 'waits for');
      // A deadlock may lead through the process that waits for an owner.
      const asker = JSON.stringify(waiter.process);
      if (waiter.owner !== undefined && holdingParties.has(asker)) join(asker, lock, 'waits for');
    }
    if (waiting > waitersMax) join(add({ id: `more ${name}`, title: `${waiting - waitersMax} more` }), lock, 'waits for');
    // A reader that also waits may be part of a deadlock, so it is drawn first.
    const drawn = holders.rows.toSorted((one, other) => isWaiting(other) - isWaiting(one)).slice(0, readersMax);
    for (const holder of drawn) join(lock, processOf(holder), 'held by');
    if (holding > drawn.length) join(lock, add({ id: `readers ${name}`, title: `${holding - drawn.length} more` }), 'held by');
    if (waitsFor !== undefined) join(lock, boxes.get(`lock ${waitsFor}`)?.id ?? addLock(waitsFor, false), 'waits for');
    else if (holding === 0) join(lock, add({ id: `key ${blockedBy}`, title: `${blockedBy}`, detail: 'key that blocks' }), 'waits for');
  }
  return { boxes: [...boxes.values()], arrows: [...arrows.values()] };
}

/** Splits a graph into the parts that no arrow connects, with deadlocks first. Drawn together, their arrows would cross. */
function connectedParts({ boxes, arrows }: Graph): Graph[] {
  const parts = new Map(boxes.map(({ id }) => [id, id]));
  for (const { from, to } of arrows) {
    const kept = parts.get(from) as string;
    const joined = parts.get(to);
    for (const [id, part] of parts) if (part === joined) parts.set(id, kept);
  }
  const isDeadlocked = (graph: Graph): number => Number(graph.boxes.some((box) => box.isDeadlocked));
  return [...new Set(parts.values())]
    .map((part) => ({
      boxes: boxes.filter(({ id }) => parts.get(id) === part),
      arrows: arrows.filter(({ from }) => parts.get(from) === part),
    }))
    .sort((one, other) => isDeadlocked(other) - isDeadlocked(one));
}

function arranged({ boxes, arrows }: Graph, isNarrow: boolean) {
  const graph = new graphlib.Graph();
  graph.setGraph({ rankdir: isNarrow ? 'TB' : 'LR', nodesep: 14, ranksep: 40, marginx: 16, marginy: 16 });
  // The ids are numbers here, because the library keeps them as names of properties.
  const numbers = new Map(boxes.map(({ id }, at) => [id, `${at}`]));
  const numberOf = (id: string): string => numbers.get(id) as string;
  for (const { id } of boxes) graph.setNode(numberOf(id), { width: boxWidth, height: boxHeight });
  for (const { from, to } of arrows) graph.setEdge(numberOf(from), numberOf(to), { width: 52, height: 12, labelpos: 'c' });
  layout(graph);
  const { width, height } = graph.graph() as { width: number; height: number };
  return {
    width,
    height,
    boxes: boxes.map((box) => ({ ...(graph.node(numberOf(box.id)) as Point), ...box })),
    arrows: arrows.map((arrow) => ({ ...(graph.edge(numberOf(arrow.from), numberOf(arrow.to)) as Point & { points: Point[] }), ...arrow })),
  };
}

function pathOf(points: readonly Point[]): string {
  return points.map(({ x, y }, at) => `${at === 0 ? 'M' : 'L'}${x} ${y}`).join('');
}
