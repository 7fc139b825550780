/** Tables, with their filters and pages in the address. */

import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Rows, Window } from '../src/window.ts';
import { number } from './format.ts';
import { linkWith, replaceParameters, useParameter, usePlace } from './place.ts';

interface Column<Row> {
  readonly title: string;
  /** `name` and `actions` have no label on narrow screens. */
  readonly kind?: 'name' | 'number' | 'actions' | 'wide' | 'widest';
  cell(row: Row, at: number): ComponentChildren;
}

interface TableProps<Row> {
  readonly label: string;
  readonly columns: readonly (Column<Row> | false)[];
  readonly rows: readonly Row[];
  /** Keeps the focus with its row when others come and go. */
  idOf(row: Row): string;
  readonly empty?: string;
}

export function Table<Row>({ label, columns: given, rows, idOf, empty = 'Nothing matches the filter.' }: TableProps<Row>) {
  if (rows.length === 0) return <p class="none">{empty}</p>;
  const columns = given.filter((column) => column !== false);
  return (
    <table aria-label={label}>
      <thead>
        <tr>
          {columns.map(({ title, kind }) => (
            <th key={title} scope="col" class={kind}>
              <span class={kind === 'actions' ? 'unseen' : undefined}>{title}</span>
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, at) => (
          <tr key={idOf(row)}>
            {columns.map(({ title, kind, cell }) => (
              <td key={title} class={kind} data-label={title}>
                <div>{cell(row, at)}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** Returns the part of a list that the address names. @param pager - name of the parameter, for a second list on a screen */
export function useWindow(pager = 'from'): Window {
  const { parameters } = usePlace();
  return { search: parameters['q'], isTroubled: parameters['only'] !== undefined, offset: Number(parameters[pager] ?? 0) };
}

export function Pager({ list: { rows, offset, size, matching }, pager = 'from' }: { list: Rows<unknown>; pager?: string }) {
  if (matching <= rows.length) return null;
  const end = offset + rows.length;
  return (
    <footer>
      <span class="muted">
        {number(offset + 1)}–{number(end)} of {number(matching)}
      </span>
      {offset > 0 && <a href={linkWith({ [pager]: offset > size ? `${offset - size}` : undefined })}>Previous</a>}
      {end < matching && <a href={linkWith({ [pager]: `${end}` })}>Next</a>}
    </footer>
  );
}

/** Field whose text goes into the address after a pause in typing. */
export function Search({ label, name = 'q', delayMs = 150 }: { label: string; name?: string; delayMs?: number }) {
  const given = useParameter(name) ?? '';
  const [text, setText] = useState(given);
  const timer = useRef(0);
  useEffect(() => {
    if (timer.current === 0) setText(given);
  }, [given]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const type = (typed: string): void => {
    setText(typed);
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => {
      timer.current = 0;
      replaceParameters({ [name]: typed, from: undefined, after: undefined });
    }, delayMs);
  };
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      spellcheck={false}
      value={text}
      onInput={(event) => type(event.currentTarget.value)}
    />
  );
}

export function Toggle({ label, name = 'only' }: { label: string; name?: string }) {
  const isOn = useParameter(name) !== undefined;
  return (
    <label class="toggle">
      <input
        type="checkbox"
        checked={isOn}
        onChange={() => replaceParameters({ [name]: isOn ? undefined : '1', from: undefined, after: undefined })}
      />
      {label}
    </label>
  );
}
