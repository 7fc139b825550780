import type { KeyValue } from '@conclave/sdk';

/** Decides when a place in a queue has its turn. */
interface TurnRule {
  /** Number of older places that `blockers` needs to see. */
  readonly aheadMax: number;
  /** Returns the places of which one must leave first; none if it is the turn. @param ahead - older places, the nearest first */
  blockers(ahead: readonly KeyValue[]): readonly KeyValue[];
}

/** Waits only for the next older place, so that a release wakes a single waiter. */
const beFirst: TurnRule = { aheadMax: 1, blockers: (ahead) => ahead.slice(0, 1) };

/** Rule, terms and error codes of a recipe. Locks and elections use the same queue. */
export interface QueueKind {
  readonly rule: TurnRule;
  readonly noun: string;
  /** Thing that has the name, such as `an election`. */
  readonly contest: string;
  readonly lost: 'lock-lost' | 'leadership-lost';
  readonly ended: 'lock-released' | 'leadership-resigned';
  readonly timeout: 'lock-timeout' | 'campaign-timeout';
}

export const lockKind: QueueKind = {
  rule: beFirst,
  noun: 'lock',
  contest: 'a lock',
  lost: 'lock-lost',
  ended: 'lock-released',
  timeout: 'lock-timeout',
};
export const electionKind: QueueKind = {
  rule: beFirst,
  noun: 'leadership',
  contest: 'an election',
  lost: 'leadership-lost',
  ended: 'leadership-resigned',
  timeout: 'campaign-timeout',
};
