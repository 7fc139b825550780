/** Draws one chart with uPlot, and its legend. */

import { useEffect, useRef, useState } from 'preact/hooks';
import type uPlot from 'uplot';
import type { Series } from '../src/sampling/last-hour.ts';
import type { Mark } from '../src/views/charts.ts';
import { clockTime, cut, visible } from './format.ts';
import type { Tone } from './parts.tsx';

export interface Line {
  readonly field: string;
  readonly label: string;
  readonly tone: Tone;
}

export interface PlotKind {
  readonly lines: readonly Line[];
  format(value: number): string;
  /** Set for counts, whose axis has no fractions. */
  readonly isWhole?: boolean;
  /** Set for bytes, whose axis steps in powers of two. */
  readonly isBinary?: boolean;
  /** Set for single events, which no line connects. */
  readonly hasDots?: boolean;
}

interface PlotProps {
  readonly kind: PlotKind;
  readonly series: Series | undefined;
  /** Newest first. */
  readonly marks: readonly Mark[];
  readonly from: number;
  readonly to: number;
}

const heightPx = 160;
const markCharactersMax = 20;
/** Distance within which the pointer selects a mark or a sample. */
const nearPx = 8;
const wholeSteps = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat();
const binarySteps = Array.from({ length: 44 }, (_, power) => 2 ** power);
const minuteSteps = [1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60_000);

export function Plot(props: PlotProps) {
  const { kind, series, marks } = props;
  const host = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [plot, setPlot] = useState<uPlot | Error>();
  const [pointer, setPointer] = useState<{ readonly at: number; readonly nearMs: number }>();
  useEffect(() => {
    const life = new AbortController();
    // The library is part of the page's script, and is evaluated only when a chart is shown.
    import('uplot')
      .then(({ default: Library }) => {
        if (life.signal.aborted || host.current === null) return;
        const options = optionsOf(host.current, () => latest.current);
        const onCursor = (one: uPlot): void => {
          const { left = -1 } = one.cursor;
          const at = one.posToVal(left, 'x');
          setPointer(left < 0 ? undefined : { at, nearMs: one.posToVal(left + nearPx, 'x') - at });
        };
        const made = new Library({ ...options, hooks: { ...options.hooks, setCursor: [onCursor] } }, dataOf(latest.current), host.current);
        keepFitting(made, host.current, life.signal);
        setPlot(made);
      })
      .catch(setPlot);
    return () => life.abort();
  }, [kind]);
  useEffect(() => {
    if (!(plot instanceof Error)) plot?.setData(dataOf(props));
  }, [plot, series, marks.length]);

  const times = series?.times ?? [];
  const distanceOf = (at: number | undefined): number => Math.abs((at ?? Number.POSITIVE_INFINITY) - (pointer?.at ?? 0));
  const nearest = times.reduce((best, at, index) => (distanceOf(at) < distanceOf(times[best]) ? index : best), 0);
  const shownOf = ({ field }: Line): number | null | undefined => {
    const values = series?.lines[field];
    if (pointer !== undefined) return distanceOf(times[nearest]) <= Math.max(pointer.nearMs, 30_000) ? values?.[nearest] : null;
    return kind.hasDots ? values?.findLast((value) => value !== null) : values?.at(-1);
  };
  const near = pointer === undefined ? [] : marks.filter(({ at }) => distanceOf(at) <= pointer.nearMs).slice(0, 3);
  return (
    <>
      <ul class="legend">
        {kind.lines.map((line) => {
          const value = shownOf(line);
          return (
            <li key={line.field}>
              <span class={`swatch ${line.tone}`} /> {line.label} <strong>{typeof value === 'number' ? kind.format(value) : '–'}</strong>
            </li>
          );
        })}
        {pointer && <li class="muted">at {clockTime(pointer.at)}</li>}
      </ul>
      <div class="plot-frame">
        <div ref={host} class="plot" role="img" aria-label={summaryOf(props)} />
        {near.length > 0 && <p class="plot-note">{near.map(({ at, text }) => `${clockTime(at)} ${text}`).join('\n')}</p>}
        {plot instanceof Error && <p class="plot-note">This browser cannot draw the chart: {plot.message}. The table has its figures.</p>}
      </div>
    </>
  );
}

function dataOf({ kind, series }: PlotProps): uPlot.AlignedData {
  return [[...(series?.times ?? [])], ...kind.lines.map(({ field }) => [...(series?.lines[field] ?? [])])];
}

function optionsOf(host: HTMLElement, current: () => PlotProps): uPlot.Options {
  const { lines, format, isWhole, isBinary, hasDots } = current().kind;
  // A canvas does not know the variables of the theme, so it takes its colours from elements that do.
  const swatchOf = (at: number): Element => host.closest('.chart')?.querySelectorAll('.swatch')[at] ?? host;
  const text = (): string => getComputedStyle(host).color;
  const axis: uPlot.Axis = {
    stroke: text,
    font: `11px ${getComputedStyle(host).fontFamily}`,
    grid: { stroke: () => getComputedStyle(host).borderTopColor, width: 1 },
    ticks: { show: false },
  };
  return {
    width: host.clientWidth,
    height: heightPx,
    ms: 1,
    padding: [18, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { x: false, y: false } },
    scales: {
      x: { range: () => [current().from, current().to] },
      y: { range: (_, __, highest) => [0, 1.1 * (highest || 1)] },
    },
    axes: [
      { ...axis, size: 24, space: 70, values: (_, splits) => splits.map((at) => clockTime(at).replace(/[:.]00$/, '')), incrs: minuteSteps },
      {
        ...axis,
        space: 28,
        size: (_, labels) => 14 + 6.5 * Math.max(3, ...(labels ?? []).map(({ length }) => length)),
        values: (_, splits) => splits.map((value) => format(value)),
        incrs: isBinary ? binarySteps : isWhole ? wholeSteps : [0.1, 0.2, 0.5, ...wholeSteps],
      },
    ],
    series: [
      {},
      ...lines.map((_, at): uPlot.Series => {
        const stroke = (): string => getComputedStyle(swatchOf(at)).backgroundColor;
        if (hasDots) return { stroke, paths: () => null, points: { show: true, size: 5, fill: stroke } };
        // The first line is the widest, so that it still shows under an equal one.
        return { stroke, width: at === 0 ? 2.5 : 1.5, points: { show: false, filter: lonePoints, size: 4, fill: stroke } };
      }),
    ],
    hooks: { drawAxes: [(plot) => drawMarks(plot, current().marks, getComputedStyle(host))] },
  };
}

/** Draws a dashed line for each change, below its name. Changes that lie under the name of a later one are counted with that. */
function drawMarks(plot: uPlot, marks: readonly Mark[], { color, fontFamily }: CSSStyleDeclaration): void {
  const { ctx, bbox } = plot;
  const px = devicePixelRatio;
  const labels: { readonly name: string; readonly left: number; readonly x: number; others: number }[] = [];
  ctx.save();
  Object.assign(ctx, { strokeStyle: color, fillStyle: color, lineWidth: px, textAlign: 'right', textBaseline: 'bottom' });
  ctx.font = `${11 * px}px ${fontFamily}`;
  ctx.setLineDash([3 * px, 3 * px]);
  ctx.beginPath();
  for (const mark of marks) {
    const x = Math.round(Math.min(bbox.left + bbox.width - 1, plot.valToPos(mark.at, 'x', true))) + 0.5;
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    const name = cut(visible(mark.name), markCharactersMax);
    const width = ctx.measureText(`${name} +00`).width;
    const end = Math.max(x, width);
    const later = labels.at(-1);
    if (later !== undefined && end > later.left) later.others++;
    else labels.push({ name, left: end - width - nearPx * px, x: end, others: 0 });
  }
  ctx.stroke();
  for (const { name, x, others } of labels) ctx.fillText(others > 0 ? `${name} +${others}` : name, x + 2 * px, bbox.top - 2 * px);
  ctx.restore();
}

/** Returns the samples that have a gap on both sides, which a line would not show. */
function lonePoints({ data }: uPlot, seriesAt: number): number[] {
  const values = [...(data[seriesAt] ?? [])];
  const isKnown = (at: number): boolean => typeof values[at] === 'number';
  return [...values.keys()].filter((at) => isKnown(at) && !isKnown(at - 1) && !isKnown(at + 1));
}

/** Draws a plot again when its width or the theme changes, and removes it with the signal. */
function keepFitting(plot: uPlot, host: HTMLElement, signal: AbortSignal): void {
  const repaint = (): void => plot.redraw();
  const sizes = new ResizeObserver(() => plot.setSize({ width: host.clientWidth, height: heightPx }));
  const themes = new MutationObserver(repaint);
  sizes.observe(host);
  themes.observe(document.documentElement, { attributeFilter: ['data-theme'] });
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', repaint, { signal });
  signal.addEventListener('abort', () => {
    sizes.disconnect();
    themes.disconnect();
    plot.destroy();
  });
}

/** Describes the lines for those who do not see them. */
function summaryOf({ kind: { lines, format, hasDots }, series }: PlotProps): string {
  const sentences = lines.map(({ field, label }) => {
    const values = series?.lines[field] ?? [];
    const known = values.filter((value) => value !== null);
    if (known.length === 0) return `${label}: no data.`;
    const highest = Math.max(...known);
    const gaps = hasDots ? 0 : values.filter((value, at) => value === null && typeof values[at - 1] === 'number').length;
    const peakAt = clockTime(series?.times[values.lastIndexOf(highest)] ?? 0);
    return `${label}: lowest ${format(Math.min(...known))}, highest ${format(highest)} at ${peakAt}${gaps > 0 ? ', with gaps' : ''}.`;
  });
  return sentences.join(' ');
}
