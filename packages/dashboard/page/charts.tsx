/** Charts of the last hour, with the same figures as text. */

import { useState } from 'preact/hooks';
import type { ChartKind } from '../src/sampling/sampler.ts';
import type { Mark } from '../src/views/charts.ts';
import { hasLoaded, now, useFeed, type View } from './connection.ts';
import { clockTime, count, elapsed, number, sentence, size } from './format.ts';
import { Card, Muted } from './parts.tsx';
import { type Line, Plot, type PlotKind } from './plot.tsx';
import { useValue } from './state.ts';
import { Table } from './table.tsx';

interface Definition extends PlotKind {
  readonly title: string;
  /** Says what is measured. */
  readonly note?: string;
}

const hourMs = 3_600_000;
/** Shortest time that a chart spans. */
const spanMinMs = 300_000;
const tableRowsMax = 12;

const line = (field: string, label: string, tone: Line['tone']): Line => ({ field, label, tone });

const definitions: Readonly<Record<ChartKind, readonly Definition[]>> = {
  queues: [
    {
      title: 'Depth',
      format: number,
      isWhole: true,
      lines: [
        line('waiting', 'Waiting', 'info'),
        line('running', 'Running', 'good'),
        line('delayed', 'Delayed', 'warning'),
        line('dead', 'Dead', 'critical'),
      ],
    },
    {
      title: 'Items a second',
      note: 'Finished includes the items that an operator has removed.',
      format: number,
      lines: [line('addRate', 'Added', 'info'), line('finishRate', 'Finished', 'good')],
    },
  ],
  locks: [
    {
      title: 'Waiters',
      note: 'A wait between two samples does not show.',
      format: number,
      isWhole: true,
      lines: [line('waiters', 'Waiting', 'info')],
    },
  ],
  services: [
    {
      title: 'Instances',
      format: number,
      isWhole: true,
      lines: [line('instances', 'Registered', 'info'), line('available', 'Healthy', 'good')],
    },
  ],
  jobs: [
    {
      title: 'Duration of runs',
      note: 'Each dot is the longest run that ended between two samples.',
      format: elapsed,
      hasDots: true,
      lines: [line('succeededMs', 'Succeeded', 'good'), line('failedMs', 'Failed', 'critical')],
    },
  ],
  cluster: [
    {
      title: 'Requests a second',
      note: "Calls come from the members' /metrics, and include the dashboard's own. Writes are new revisions.",
      format: number,
      lines: [line('requestRate', 'Calls', 'info'), line('writeRate', 'Writes', 'good')],
    },
    {
      title: 'Latency',
      note: "Round trips from the dashboard, not from your services: one linearizable read, and the slowest member's status.",
      format: elapsed,
      lines: [line('readMs', 'Read', 'info'), line('statusMs', 'Status', 'good')],
    },
    { title: 'Replication lag', format: number, isWhole: true, lines: [line('lag', 'Entries behind the leader', 'info')] },
    { title: 'Size on disk', format: size, isBinary: true, lines: [line('sizeBytes', 'Largest member', 'info')] },
  ],
};

/** Shows the charts of one queue, lock, service or job. Without a name, it shows all of the kind together. */
export function Charts({ kind, name }: { kind: ChartKind; name?: string | undefined }) {
  const isDue = useValue(hasLoaded);
  const { value: chart, error } = useFeed('chart', isDue ? { kind, name } : undefined);
  const changes = useFeed('marks', isDue ? {} : undefined);
  const [isOpen, setOpen] = useState(false);
  const to = now();
  const first = chart?.times[0];
  const from = Math.max(to - hourMs, Math.min(first ?? to, to - spanMinMs));
  const marks = changes.value?.marks.filter(({ at }) => at >= from) ?? [];
  const gap = error?.message ?? chart?.gap;
  const notes = [
    first === undefined ? 'Waiting for the first sample.' : first > to - hourMs + 60_000 && `Sampled since ${clockTime(first)}.`,
    gap && sentence(`No figures now: ${gap}`),
    changes.error && 'The changes cannot be read.',
    marks.length > 0 &&
      `Dashed lines mark ${changes.value?.hasMore && marks.length === changes.value.marks.length ? 'the latest ' : ''}${count(marks.length, 'change')}.`,
  ];
  return (
    <Card title="Last hour" note={notes.filter(Boolean).join(' ')}>
      <div class="charts">
        {definitions[kind].map((definition) => (
          <section key={definition.title} class="chart" aria-label={`${definition.title} in the last hour`}>
            <h3>{definition.title}</h3>
            <Plot kind={definition} series={chart} marks={marks} from={from} to={to} />
            {definition.note && <p class="muted">{definition.note}</p>}
          </section>
        ))}
      </div>
      <details class="chart-text" onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>Figures and changes as a table</summary>
        {isOpen && chart && <Figures kind={kind} chart={chart} marks={marks} />}
      </details>
    </Card>
  );
}

/** Lists the highest figures of each period, newest first. */
function Figures({ kind, chart: { times, lines }, marks }: { kind: ChartKind; chart: View<'chart'>; marks: readonly Mark[] }) {
  const end = now();
  const start = Math.min(times[0] ?? end, ...marks.map(({ at }) => at));
  const periodMs = end - start > tableRowsMax * 60_000 ? 300_000 : 60_000;
  const periodOf = (at: number): number => Math.floor(Math.min(at, end) / periodMs) * periodMs;
  const periods = Array.from({ length: 1 + (periodOf(end) - periodOf(start)) / periodMs }, (_, at) => periodOf(end) - at * periodMs);
  const columns = definitions[kind].flatMap(({ lines: shown, format }) =>
    shown.map(({ field, label }) => ({
      title: field.endsWith('Rate') ? `${label} a second` : label,
      kind: 'number' as const,
      cell: (period: number) => {
        const known = times.flatMap((at, index) => (periodOf(at) === period ? (lines[field]?.[index] ?? []) : []));
        return known.length === 0 ? <Muted>no data</Muted> : format(Math.max(...known));
      },
    })),
  );
  return (
    <Table
      label="Highest figures of each period"
      rows={periods.slice(0, tableRowsMax + 1)}
      idOf={String}
      columns={[
        { title: 'Highest from', kind: 'name', cell: (period) => clockTime(period) },
        ...columns,
        marks.length > 0 && {
          title: 'Changes',
          kind: 'wide',
          cell: (period) =>
            marks
              .filter(({ at }) => periodOf(at) === period)
              .map(({ at, text }, index) => (
                <p key={index}>
                  <Muted>{clockTime(at)}</Muted> {text}
                </p>
              )),
        },
      ]}
    />
  );
}
