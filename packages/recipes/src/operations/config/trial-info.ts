import { isDeepStrictEqual } from 'node:util';
import type { KeyValue } from '@conclave/sdk';
import { type ReportedProcess, reportsIn } from '../../config/reports/report.ts';
import { byKey, locate, namesOf, placeOf, prefixBelow, type Stored, subjectOf, withChanges } from '../../config/storage/layout.ts';
import { secretRoot } from '../../config/storage/secrets.ts';
import { changesOfTrial, type Span, type TrialEdit, type TrialRecord, takesPart } from '../../config/storage/trial-record.ts';
import { areRelated, merged, valueAt } from '../../config/values/setting.ts';
import { fromStored, valueFields } from '../../config/values/typed-text.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import type { Stage } from '../core/stages.ts';
import { withLocal } from './change-check.ts';
import { StoredLayers } from './stored-layers.ts';

/** Setting that a trial changes. */
export interface TrialSetting {
  readonly path: string;
  /** Null if it is hidden, or if the trial removes the setting. */
  readonly value: unknown;
  readonly hidden: 'secret' | null;
  readonly isRemoved: boolean;
}

/** Reporting process of a service with a trial. */
export interface TrialProcess {
  /** Id of its report. */
  readonly id: string;
  readonly instance: string | null;
  readonly process: ProcessInfo | null;
  /**
   * - `trying`: it has the new value.
   * - `joining`: it takes part, and has not answered yet.
   * - `failed`: it has returned to the old value by itself.
   * - `waiting`: it has the old value, and may take part in a later stage.
   * - `unaffected`: its value would not change, for example because a variable overrides it.
   * - `unsupported`: it lacks `report: true`, and gets the value at the end.
   */
  readonly state: 'trying' | 'joining' | 'failed' | 'waiting' | 'unaffected' | 'unsupported';
  /** Reason of the failure, to follow the name of the process, such as `fails verify: no database`. Otherwise null. */
  readonly reason: string | null;
}

/** Trial as the store shows it. */
export interface TrialInfo {
  readonly id: string;
  /** Layer of the service, such as `service/prod/cart`. */
  readonly subject: string;
  readonly settings: readonly TrialSetting[];
  /** Stages as text, such as `1` and `25%`. */
  readonly stages: readonly string[];
  /** Number of the current stage, from 1. */
  readonly stage: number;
  readonly soakMs: number;
  readonly by: string | null;
  readonly reason: string | null;
  /** Start of the trial and of its current stage, by the clock of the process that runs it. */
  readonly at: string | null;
  readonly stageAt: string | null;
  readonly runBy: ProcessInfo | null;
  /** Oldest first. Empty once the trial has ended. */
  readonly processes: readonly TrialProcess[];
}

/** Process with the number of the trial's settings whose value would change in it. */
interface Affected extends ReportedProcess {
  readonly changes: number;
}

/** Relates the reports of a service to the settings of a trial. */
export class TrialFleet {
  readonly #names: readonly string[];
  /** Oldest first, without those that are closing. */
  readonly #processes: readonly Affected[];

  /** @param kvs - keys of the layers around the service, and of its reports */
  constructor(names: readonly string[], edits: readonly TrialEdit[], kvs: readonly KeyValue[]) {
    this.#names = names;
    const stored = layersIn(kvs);
    const before = new StoredLayers(stored);
    const after = new StoredLayers(withChanges(stored, changesOfTrial(edits, names, stored)));
    const paths = edits.map(({ path }) => namesOf(path));
    const start = prefixBelow('process', names);
    const [report] = reportsIn(
      kvs.filter(({ key }) => key.startsWith(start) || key.startsWith(secretRoot) || stored.has(key)),
      [],
    );
    const running = report?.processes.filter(({ isClosing }) => !isClosing).reverse() ?? [];
    this.#processes = running.map((one) => {
      const own = one.instance === null ? names : [...names, one.instance];
      const [old, now] = [before, after].map((layers) =>
        merged(withLocal(one.layers, layers.upTo(own)).filter((setting) => paths.some((path) => areRelated(path, setting.path)))),
      );
      return { ...one, changes: paths.filter((path) => !isDeepStrictEqual(valueAt(old, path), valueAt(now, path))).length };
    });
  }

  /** Returns the number of processes in a stage. */
  sizeOf({ amount, isShare }: Stage): number {
    const all = this.candidates().length;
    // The rounding keeps a product such as 7.000000000000001 from counting as 8.
    return Math.min(all, isShare ? Math.ceil(Math.round(amount * 100 * all) / 10_000) : amount);
  }

  /** Returns the ids of the processes that can take part. Those in which the most settings change come first. */
  candidates(order: 'oldest' | 'newest' = 'oldest'): readonly string[] {
    const able = this.#processes.filter(({ hasTrials, changes }) => hasTrials && changes > 0);
    return (order === 'oldest' ? able : able.reverse()).sort((one, other) => other.changes - one.changes).map(({ id }) => id);
  }

  /** Returns the fewest spans that name the chosen processes, and no other that could take part. */
  spansOf(isChosen: (id: string) => boolean): readonly Span[] {
    const spans: [number, number][] = [];
    let open: [number, number] | undefined;
    for (const { id, createdAt } of this.#processes.filter(({ hasTrials }) => hasTrials)) {
      if (!isChosen(id)) open = undefined;
      else if (open !== undefined) open[1] = Number(createdAt);
      else {
        open = [Number(createdAt), Number(createdAt)];
        spans.push(open);
      }
    }
    return spans;
  }

  /** @param record - undefined before the trial has begun */
  processes(record?: TrialRecord): readonly TrialProcess[] {
    return this.#processes.map(({ id, createdAt, instance, process, hasTrials, changes, trial }) => {
      const answer = trial?.id === record?.id ? trial : undefined;
      const reason = answer?.failure ?? null;
      const outside = changes === 0 ? 'unaffected' : hasTrials ? 'waiting' : 'unsupported';
      const inside = reason !== null ? 'failed' : answer ? 'trying' : 'joining';
      const isInside = hasTrials && record !== undefined && takesPart(record, createdAt);
      return { id, instance, process, state: isInside ? inside : outside, reason };
    });
  }

  describe(record: TrialRecord, reveal = false): TrialInfo {
    const { id, stages, stage, soakMs, by, reason, at, stageAt, process: runBy } = record;
    const settings = record.edits.map(({ path, text, isSecret }): TrialSetting => {
      const hidden = isSecret && !reveal ? 'secret' : null;
      const value = hidden !== null || text === undefined ? null : valueFields(fromStored(text)).value;
      return { path, value, hidden, isRemoved: text === undefined };
    });
    const subject = subjectOf(placeOf(this.#names));
    return { id, subject, settings, stages, stage, soakMs, by, reason, at, stageAt, runBy, processes: this.processes(record) };
  }
}

/** Returns the keys of the layers among some keys. */
export function layersIn(kvs: Iterable<KeyValue>): Stored {
  return byKey([...kvs].filter(({ key }) => locate(key) !== undefined));
}
