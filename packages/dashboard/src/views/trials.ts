import type { EffectiveSettings, TrialInfo, TrialPlan, TrialProcess } from '@conclave/recipes/operations';
import { processText, type Rows, rowsOf, type Window } from '../window.ts';

/** Trial without its processes, which have a feed of their own. */
export type TrialSummary = Omit<TrialInfo, 'processes'>;

/** Number of processes in each state. */
export type TrialCounts = Readonly<Record<TrialProcess['state'], number>>;

export interface PlanView extends Pick<TrialPlan, 'stages'> {
  readonly counts: TrialCounts;
  /** Number of registered instances without a report. */
  readonly unreported: number;
}

export function summaryOf(trial: TrialInfo | undefined): TrialSummary | undefined {
  if (trial === undefined) return undefined;
  const { processes: _, ...summary } = trial;
  return summary;
}

/** Returns a page of the processes. Those that take part come first. */
export function trialProcessesView({ trial }: EffectiveSettings, window: Window): Rows<TrialProcess> & { readonly counts: TrialCounts } {
  const processes = trial?.processes ?? [];
  const counts = countsOf(processes);
  const sorted = Object.keys(counts).flatMap((state) => processes.filter((one) => one.state === state));
  return { ...rowsOf(sorted, window, { wordsOf: ({ instance, process }) => [instance, processText(process)] }), counts };
}

export function planView({ stages, processes, unreported }: TrialPlan): PlanView {
  return { stages, counts: countsOf(processes), unreported: unreported.length };
}

function countsOf(processes: readonly TrialProcess[]): TrialCounts {
  const counts = { failed: 0, joining: 0, trying: 0, waiting: 0, unsupported: 0, unaffected: 0 };
  for (const { state } of processes) counts[state]++;
  return counts;
}
