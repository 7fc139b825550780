/** Terms and error codes of a recipe that waits in a queue of keys. */
export interface QueueKind {
  readonly noun: string;
  /** Begins errors about the name, such as `an election`. */
  readonly subject: string;
  readonly lost: 'lock-lost' | 'leadership-lost';
  readonly ended: 'lock-released' | 'leadership-resigned';
  readonly timeout: 'lock-timeout' | 'campaign-timeout';
  /** True for locks and permits, which are mostly held for a moment. Their leases are reused, and the watch of their keys starts late. */
  readonly isBrief: boolean;
  /** Whether the client keeps a spare lease, which speeds up the next acquisition at the cost of renewals. */
  readonly keepsSpare: boolean;
  /** Whether a holder that waits for its own name waits for ever. */
  readonly excludesItself: boolean;
  /** Text in a key between the queue and the id of the lease. */
  readonly keyPart: string;
}

export const lockKind: QueueKind = {
  noun: 'lock',
  subject: 'a lock',
  lost: 'lock-lost',
  ended: 'lock-released',
  timeout: 'lock-timeout',
  isBrief: true,
  keepsSpare: true,
  excludesItself: true,
  keyPart: '',
};

export const ownerLockKind: QueueKind = { ...lockKind, isBrief: false };

/** Sorts after the ids of leases, so that a range can leave out the readers. */
export const readerPart = '~read/';

/** Beginnings of the values of locks, which are JSON. */
export const lockStart = '{"kind":"lock"';
export const readerStart: string = `${lockStart},"mode":"read"`;

export function isReader({ value }: { readonly value: string }): boolean {
  return value.startsWith(readerStart);
}

export const electionKind: QueueKind = {
  noun: 'leadership',
  subject: 'an election',
  lost: 'leadership-lost',
  ended: 'leadership-resigned',
  timeout: 'campaign-timeout',
  isBrief: false,
  keepsSpare: false,
  // Waiting for a leader is normal, even for one in this process.
  excludesItself: false,
  keyPart: '',
};
