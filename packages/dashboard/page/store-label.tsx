/** Shows which store the page belongs to. */

import { useEffect } from 'preact/hooks';
import type { StoreColor } from '../src/store-label.ts';
import { session } from './connection.ts';
import { useValue } from './state.ts';

/** Each has a contrast of at least 4.5 to its text, which is black on yellow and otherwise white. */
const colors: Readonly<Record<StoreColor, string>> = {
  red: '#c4302b',
  orange: '#bd5107',
  yellow: '#f2c230',
  green: '#1d7f48',
  teal: '#0d7884',
  blue: '#2f62d0',
  purple: '#8b3fb8',
  gray: '#636b7a',
};

export function StoreLabel() {
  const user = useValue(session);
  if (user === undefined) return null;
  return (
    <span class="store">
      <span class="unseen">Store: </span>
      {user.store.name}
      {user.namespace && ` · ${user.namespace}`}
    </span>
  );
}

/** Gives the page and the icon of its tab the colour of the store. */
export function useStoreColor(): void {
  const color = useValue(session)?.store.color;
  useEffect(() => {
    if (color === undefined) return;
    const ink = color === 'yellow' ? '#191c23' : '#fff';
    const { style } = document.documentElement;
    style.setProperty('--store', colors[color]);
    style.setProperty('--store-ink', ink);
    const dots = '<circle cx="12" cy="7.5" r="3"/><circle cx="7" cy="16" r="3"/><circle cx="17" cy="16" r="3"/>';
    const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24" fill="${ink}"><rect width="24" height="24" rx="5" fill="${colors[color]}"/>${dots}</svg>`;
    document.querySelector('link[rel=icon]')?.setAttribute('href', `data:image/svg+xml,${encodeURIComponent(icon)}`);
  }, [color]);
}
