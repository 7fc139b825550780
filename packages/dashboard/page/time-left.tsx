import { clock, now } from './connection.ts';
import { duration } from './format.ts';
import { Meter, Muted } from './parts.tsx';
import { useValue } from './state.ts';

/** Counts down the time of a lease from the answer that was given `at` that time. */
export function TimeLeft({ ttlSeconds, grantedTtlSeconds, at }: { ttlSeconds: number; grantedTtlSeconds: number; at: number }) {
  useValue(clock);
  const leftMs = Math.max(0, ttlSeconds * 1_000 - Math.max(0, now() - at) + 999);
  return (
    <Meter total={grantedTtlSeconds} parts={[['info', Math.floor(leftMs / 1_000)]]}>
      {duration(leftMs)} <Muted>of {duration(grantedTtlSeconds * 1_000)}</Muted>
    </Meter>
  );
}
