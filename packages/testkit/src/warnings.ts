export interface CapturedWarning {
  readonly code: string;
  readonly message: string;
}

/** Collects the process warnings of Conclave until it is disposed. Node delivers a warning one tick after it was emitted. */
export function captureWarnings(): { readonly all: CapturedWarning[]; codes(): string[] } & Disposable {
  const all: CapturedWarning[] = [];
  const listener = ({ name, code = '', message }: Error & { code?: string }): void => {
    if (name === 'ConclaveWarning') all.push({ code, message });
  };
  process.on('warning', listener);
  return {
    all,
    codes: () => [...new Set(all.map(({ code }) => code))],
    [Symbol.dispose]: () => void process.off('warning', listener),
  };
}
