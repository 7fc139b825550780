import { useLayoutEffect, useState } from 'preact/hooks';

/** Value outside of the components. A component that uses it is drawn again when it changes. */
export class State<Value> {
  #value: Value;
  readonly #listeners = new Set<() => void>();

  constructor(value: Value) {
    this.#value = value;
  }

  get value(): Value {
    return this.#value;
  }

  set(value: Value): void {
    if (value === this.#value) return;
    this.#value = value;
    for (const listener of this.#listeners) listener();
  }

  subscribe(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
}

export function useValue<Value>(state: State<Value>): Value {
  const [, redraw] = useState({});
  const { value } = state;
  useLayoutEffect(() => {
    if (state.value !== value) redraw({});
    return state.subscribe(() => redraw({}));
  }, [state]);
  return value;
}

/** Reads and writes the browser's storage for this origin, which a browser may forbid. */
export function remembered(name: string, value?: string): string | undefined {
  try {
    if (value !== undefined) localStorage.setItem(`conclave-${name}`, value);
    return localStorage.getItem(`conclave-${name}`) ?? undefined;
  } catch {
    return value;
  }
}
