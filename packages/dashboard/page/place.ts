/** The screen and everything that it shows are named in the hash, so that a link leads to the same view under any path. */

import { State, useValue } from './state.ts';

export type Parameters = Readonly<Record<string, string | undefined>>;

interface Place {
  readonly screen: string;
  readonly parameters: Parameters;
}

function current(): Place {
  const [, screen = '', query = ''] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { screen: screen || 'overview', parameters: Object.fromEntries(new URLSearchParams(query)) };
}

const place = new State(current());
addEventListener('hashchange', () => place.set(current()));

export function usePlace(): Place {
  return useValue(place);
}

export function useParameter(name: string): string | undefined {
  return usePlace().parameters[name];
}

export function linkTo(screen: string, parameters: Parameters = {}): string {
  const query = new URLSearchParams(Object.entries(parameters).flatMap(([name, value]) => (value ? [[name, value]] : [])));
  return `#/${screen}${query.size > 0 ? `?${query}` : ''}`;
}

/** Returns the link to the current view with some parameters changed. */
export function linkWith(changes: Parameters): string {
  return linkTo(place.value.screen, { ...place.value.parameters, ...changes });
}

/** Changes parameters without a new entry in the browser's history, as typing should. */
export function replaceParameters(changes: Parameters): void {
  history.replaceState(null, '', linkWith(changes));
  place.set(current());
}
