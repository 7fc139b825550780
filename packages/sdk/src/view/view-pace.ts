/** Fraction of `staleAfterMs` that a probe may take. Above it, the view sends the next probe without waiting for the answer. */
const farPart = 0.25;
/** Longest probe time that network latency can explain. A slower store is overloaded, and gets no additional requests. */
const farMsMax = 1_500;
/** Fraction of a proof's remaining validity after which a view with high latency probes again. The rest allows for jitter. */
const sparePart = 0.8;

interface Latencies {
  readonly staleAfterMs: number;
  /** Time since the newest proof that the view has reached was asked for. */
  readonly ageMs: number;
  readonly probeMs: number;
  /** Round trip on the view's stream. */
  readonly tripMs: number;
}

export interface ViewPace {
  /** Whether the latency is so high that the view would become stale if each probe waited for the previous one. */
  readonly isFar: boolean;
  /** Whether the view must request progress before a probe has shown the need. */
  readonly asksAhead: boolean;
  /** Time between two ticks. */
  readonly periodMs: number;
}

/** Returns how often a view must act to stay synced. */
export function viewPace({ staleAfterMs, ageMs, probeMs, tripMs }: Latencies): ViewPace {
  const isFar = probeMs > farPart * staleAfterMs && probeMs < Math.min(staleAfterMs, farMsMax) && ageMs < 3 * staleAfterMs;
  if (!isFar) return { isFar, asksAhead: false, periodMs: staleAfterMs / 3 };
  // Time for which a proof is still valid after its probe and a progress request.
  const spareMs = staleAfterMs - probeMs - Math.min(tripMs, probeMs);
  if (spareMs < staleAfterMs / 3) return { isFar, asksAhead: true, periodMs: Math.max(staleAfterMs / 10, (staleAfterMs - probeMs) / 3) };
  return { isFar, asksAhead: false, periodMs: Math.min(staleAfterMs / 3, sparePart * spareMs) };
}
