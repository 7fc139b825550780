import { expect, test } from 'vitest';
import { viewPace } from './view-pace.ts';

test.for([
  { view: 'near', probeMs: 300, tripMs: 300, ageMs: 0, isFar: false, asksAhead: false, periodMs: 400 },
  { view: 'far', probeMs: 301, tripMs: 10, ageMs: 0, isFar: true, asksAhead: false, periodMs: 400 },
  { view: 'far, with little time to spare', probeMs: 400, tripMs: 350, ageMs: 0, isFar: true, asksAhead: false, periodMs: 360 },
  { view: 'far, with no time to spare', probeMs: 450, tripMs: 9_000, ageMs: 0, isFar: true, asksAhead: true, periodMs: 250 },
  { view: 'almost too far', probeMs: 1_199, tripMs: 10, ageMs: 0, isFar: true, asksAhead: true, periodMs: 120 },
  { view: 'too far to be synced', probeMs: 1_200, tripMs: 10, ageMs: 0, isFar: false, asksAhead: false, periodMs: 400 },
  { view: 'far, and stale for long', probeMs: 450, tripMs: 450, ageMs: 3_600, isFar: false, asksAhead: false, periodMs: 400 },
])('a view that is $view ticks every $periodMs ms', ({ probeMs, tripMs, ageMs, isFar, asksAhead, periodMs }) => {
  expect(viewPace({ staleAfterMs: 1_200, probeMs, tripMs, ageMs })).toEqual({ isFar, asksAhead, periodMs });
});

test('a view sends no additional probes to a store that takes 1.5 s for one', () => {
  expect(viewPace({ staleAfterMs: 3_000, probeMs: 1_499, tripMs: 1, ageMs: 0 }).isFar).toBe(true);
  expect(viewPace({ staleAfterMs: 3_000, probeMs: 1_500, tripMs: 1, ageMs: 0 }).isFar).toBe(false);
});
