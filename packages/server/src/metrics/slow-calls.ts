import { Election, KV, Lock, Maintenance, type TxnRequest } from '@conclave/protocol';
import type { CallContext } from '@conclave/wire';
import type { ServedMember } from '../api/member.ts';
import { decodeTxn } from '../apply/check.ts';
import { SlowLog } from '../slow-log.ts';

const { range, put, deleteRange, txn, compact } = KV.methods;
/** Procedures that wait by design. */
const waitingPaths: ReadonlySet<string> = new Set([
  Lock.methods.lock.path,
  Election.methods.campaign.path,
  Maintenance.methods.defragment.path,
]);
const shownKeyBytes = 100;

/** A unary call that has ended. */
export interface EndedCall {
  readonly call: CallContext;
  readonly request: Uint8Array;
  readonly responseBytes: number;
  /** Name of the status code. */
  readonly status: string;
  readonly durationMs: number;
}

interface Keys {
  readonly key: Uint8Array;
  readonly rangeEnd?: Uint8Array;
}

/** Logs the unary calls that take too long. Decodes their requests again, so that other calls pay nothing for it. */
export class SlowCalls {
  readonly thresholdMs: number;
  readonly #member: ServedMember;
  readonly #log: SlowLog;

  constructor(member: ServedMember, thresholdMs: number) {
    this.thresholdMs = thresholdMs;
    this.#member = member;
    this.#log = new SlowLog(member.runtime, 'slow request');
  }

  report({ call, request, responseBytes, status, durationMs }: EndedCall): void {
    const { path } = call;
    if (waitingPaths.has(path) || (path === compact.path && ifValid(() => compact.input.decode(request))?.physical)) return;
    const { access, budget } = this.#member;
    this.#log.report(durationMs, () => ({
      method: path,
      status,
      memoryWaitMs: Math.round(budget.waitedMs(call)) || undefined,
      ...ifValid(() => this.#subjectOf(path, request)),
      requestBytes: request.length,
      responseBytes,
      user: access.userOf(call),
      peer: call.peer,
    }));
  }

  /** Names keys only: other fields hold values and passwords. */
  #subjectOf(path: string, request: Uint8Array): object {
    if (path === txn.path) {
      const decoded = decodeTxn(request, this.#member.limits.maxTxnOps);
      return { ...shown(firstKeysOf(decoded)), operations: decoded.success.length + decoded.failure.length };
    }
    return shown([range, put, deleteRange].find((method) => method.path === path)?.input.decode(request));
  }
}

/** Returns undefined for a malformed request. Its caller has got the error. */
function ifValid<T>(decode: () => T): T | undefined {
  try {
    return decode();
  } catch {
    return undefined;
  }
}

function firstKeysOf({ compare, success, failure }: TxnRequest): Keys | undefined {
  const { requestRange, requestPut, requestDeleteRange, requestTxn } = success[0] ?? failure[0] ?? {};
  return requestRange ?? requestPut ?? requestDeleteRange ?? (requestTxn && firstKeysOf(requestTxn)) ?? compare[0];
}

function shown(keys: Keys | undefined): object {
  if (keys === undefined) return {};
  return { key: printable(keys.key), rangeEnd: keys.rangeEnd?.length ? printable(keys.rangeEnd) : undefined };
}

function printable(key: Uint8Array): string {
  const start = Buffer.from(key.subarray(0, shownKeyBytes)).toString('latin1');
  const text = start.replace(/[^ -~]|\\/g, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`);
  return key.length > shownKeyBytes ? `${text}...` : text;
}
