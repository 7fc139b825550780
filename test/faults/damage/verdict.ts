/** From the best to the worst. A trial counts with its worst finding. */
export const verdicts = ['right', 'refused as damage', 'other error', 'crashed', 'hung', 'wrong', 'held lock looked free'] as const;

export type Verdict = (typeof verdicts)[number];

export interface Finding {
  readonly verdict: Verdict;
  readonly detail: string;
  /** Name of the question that got a wrong answer. */
  readonly question?: string;
}

export function isAtLeast(verdict: Verdict, limit: Verdict): boolean {
  return verdicts.indexOf(verdict) >= verdicts.indexOf(limit);
}

export function worstOf(findings: readonly Finding[]): Finding {
  return findings.reduce((worst, one) => (isAtLeast(worst.verdict, one.verdict) ? worst : one), { verdict: 'right', detail: '' });
}
