/** Terms and error codes of a recipe. Locks and elections use the same queue. */
export interface QueueKind {
  readonly noun: string;
  /** Thing that has the name, such as `an election`. */
  readonly contest: string;
  readonly lost: 'lock-lost' | 'leadership-lost';
  readonly ended: 'lock-released' | 'leadership-resigned';
  readonly timeout: 'lock-timeout' | 'campaign-timeout';
}

export const lockKind: QueueKind = { noun: 'lock', contest: 'a lock', lost: 'lock-lost', ended: 'lock-released', timeout: 'lock-timeout' };
export const electionKind: QueueKind = {
  noun: 'leadership',
  contest: 'an election',
  lost: 'leadership-lost',
  ended: 'leadership-resigned',
  timeout: 'campaign-timeout',
};
