import { diffLines } from 'diff';
import { useMemo } from 'preact/hooks';
import { count, cut, indented } from './format.ts';
import { Scrolling } from './parts.tsx';

interface Line {
  readonly kind: 'added' | 'removed' | 'same' | 'gap';
  readonly text: string;
}

const contextLines = 3;
const linesMax = 400;

/** Shows the lines in which two texts differ. Null stands for no value. */
export function Diff({ old, value }: { old: string | null; value: string | null }) {
  const lines = useMemo(() => linesOf(old, value), [old, value]);
  if (old === value) return <p class="muted">No difference.</p>;
  return (
    <Scrolling label="Difference">
      <div class="diff">
        {lines.map(({ kind, text }, at) => {
          const Tag = kind === 'added' ? 'ins' : kind === 'removed' ? 'del' : 'div';
          return (
            <Tag key={at} class={kind}>
              {text}
            </Tag>
          );
        })}
      </div>
    </Scrolling>
  );
}

function linesOf(old: string | null, value: string | null): Line[] {
  const [before, after] = [old, value].map((text) => (text === null ? '' : `${indented(text)}\n`)) as [string, string];
  // JSON that differs only in its spaces would look the same when indented.
  const [from, to] = before === after ? [`${old}\n`, `${value}\n`] : [before, after];
  const parts = diffLines(from, to, { timeout: 100 }) ?? [
    { value: from, removed: true, added: false },
    { value: to, removed: false, added: true },
  ];
  const lines = parts.flatMap(({ value: text, added, removed }, at): Line[] => {
    const kind = added ? 'added' : removed ? 'removed' : 'same';
    const all = text
      .split('\n')
      .slice(0, -1)
      .map((line): Line => ({ kind, text: cut(line, 5_000) }));
    const [head, tail] = kind !== 'same' ? [linesMax / 2, 0] : [at === 0 ? 0 : contextLines, at === parts.length - 1 ? 0 : contextLines];
    const skipped = all.length - head - tail;
    if (skipped < 2) return all;
    const gap: Line = { kind: 'gap', text: count(skipped, kind === 'same' ? 'unchanged line' : `more ${kind} line`) };
    return [...all.slice(0, head), gap, ...all.slice(all.length - tail)];
  });
  return lines.length > 2 * linesMax
    ? [...lines.slice(0, 2 * linesMax), { kind: 'gap', text: count(lines.length - 2 * linesMax, 'more line') }]
    : lines;
}
