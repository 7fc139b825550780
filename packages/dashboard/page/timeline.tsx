import { clock, now } from './connection.ts';
import { clockTime } from './format.ts';
import { useValue } from './state.ts';

interface Span {
  readonly from: number;
  /** Null while it lasts. */
  readonly to: number | null;
  /** Class that gives its colour. */
  readonly tone: string;
  readonly label?: string;
  readonly title: string;
}

export interface Lane {
  readonly name: string;
  readonly href: string;
  readonly spans: readonly Span[];
}

/** Shows spans of time up to now, one lane for each name. The tables beside it have the same facts as text. */
export function Timeline({ lanes, rangeMs }: { lanes: readonly Lane[]; rangeMs: number }) {
  useValue(clock);
  const end = now();
  const start = end - rangeMs;
  const share = (time: number): number => (100 * (Math.min(end, Math.max(start, time)) - start)) / rangeMs;
  return (
    <div class="timeline">
      {lanes.map(({ name, href, spans }) => {
        const shown = spans.filter(({ to }) => (to ?? end) >= start);
        return [
          <a key={href} href={href}>
            {name}
          </a>,
          <div
            key={`${href} lane`}
            class="lane"
            role="img"
            aria-label={`${name}: ${shown.map(({ title }) => title).join('; ') || 'nothing in this time'}`}
          >
            {shown.map(({ from, to, tone, label, title }) => (
              <span
                key={`${from} ${tone}`}
                class={tone}
                title={title}
                style={{ right: `${100 - share(to ?? end)}%`, width: `${share(to ?? end) - share(from)}%` }}
              >
                {label && <span>{label}</span>}
              </span>
            ))}
          </div>,
        ];
      })}
      <div class="axis" aria-hidden="true">
        {[0, 1, 2, 3].map((quarter) => (
          <span key={quarter}>{clockTime(start + (quarter * rangeMs) / 4, rangeMs > 43_200_000)}</span>
        ))}
        <span>now</span>
      </div>
    </div>
  );
}
