import { durationMsOf } from '@conclave/wire/internal/text';

const unitMs: Readonly<Record<string, number>> = { ns: 1e-6, us: 1e-3, µs: 1e-3, ms: 1, s: 1000, m: 60_000, h: 3_600_000 };

/** Parses a duration as Go writes it (`10m`, `1h30m`, `1.5s`, `0`) into milliseconds. */
export function parseDuration(text: string): number {
  const ms = text === '0' ? 0 : durationMsOf(text, unitMs);
  if (ms === undefined) throw new Error('parse error');
  return ms;
}

/** Writes a number of milliseconds with the largest unit that divides it: `10m`. */
export function durationText(ms: number): string {
  const unit = ['h', 'm', 's'].find((name) => ms > 0 && ms % (unitMs[name] ?? 0) === 0) ?? 'ms';
  return `${ms / (unitMs[unit] ?? 1)}${unit}`;
}
