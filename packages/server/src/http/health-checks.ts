import { AlarmType, RangeRequest } from '@conclave/protocol';
import { isError } from '@conclave/wire';
import type { ServedMember } from '../api/member.ts';
import type { HealthCounts } from '../metrics/metrics.ts';
import { type Answer, plain } from './answer.ts';

/** The parts of the member that the checks read. */
export type HealthMember = Pick<ServedMember, 'runtime'> & {
  readonly replica: Pick<ServedMember['replica'], 'leader' | 'isLearner' | 'readBarrier'>;
  readonly applier: Pick<ServedMember['applier'], 'alarms'>;
  readonly mvcc: Pick<ServedMember['mvcc'], 'range'>;
};

/**
 * Answers the health checks of load balancers and orchestrators, as etcd does:
 *
 * - `/health`: `{"health":"true","reason":""}`, or 503 with the reason; `?serializable=true` checks this member alone
 * - `/livez`, `/readyz`: `ok`, or 503 with the failed checks; `?verbose`, `?exclude=check`, `/livez/<check>`
 *
 * Until the member serves clients, it is alive and not ready.
 */
export class HealthChecks {
  readonly counts: HealthCounts = { successes: 0, failures: 0 };
  readonly #member: HealthMember;
  readonly #isServing: () => boolean;

  constructor(member: HealthMember, isServing: () => boolean) {
    this.#member = member;
    this.#isServing = isServing;
  }

  /** Returns the check at a path, or undefined if there is none. */
  at(path: string, query: URLSearchParams): (() => Promise<Answer>) | undefined {
    if (path === '/health') return () => this.#health(query);
    const [, root = '', check, ...rest] = path.split('/');
    const checks = checksOf(root);
    if (checks === undefined || rest.length > 0 || (check !== undefined && !checks.includes(check))) return undefined;
    return () => this.#checks(check === undefined ? checks : [check], query);
  }

  async #health(query: URLSearchParams): Promise<Answer> {
    const serializable = query.get('serializable') === 'true';
    const excluded = query.getAll('exclude');
    const alarm = alarmNames.find(([name, type]) => this.#member.applier.alarms.has(type) && !excluded.includes(name));
    let reason = alarm === undefined ? '' : `ALARM ${alarm[0]}`;
    if (reason === '' && !serializable && this.#member.replica.leader === 0n) reason = 'RAFT NO LEADER';
    const failure = reason === '' ? await this.#readFailure(serializable) : undefined;
    if (failure !== undefined) reason = `RANGE ERROR:${failure}`;
    this.counts[reason === '' ? 'successes' : 'failures']++;
    if (reason === '') return plain(200, JSON.stringify({ health: 'true', reason }));
    return plain(503, `${JSON.stringify({ health: 'false', reason })}\n`);
  }

  async #checks(names: readonly string[], query: URLSearchParams): Promise<Answer> {
    const excluded = query.getAll('exclude');
    const lines: string[] = [];
    let failed = false;
    for (const name of names.filter((each) => !excluded.includes(each))) {
      const failure = await this.#failureOf(name);
      failed ||= failure !== undefined;
      lines.push(failure === undefined ? `[+]${name} ok\n` : `[-]${name} failed: ${failure}\n`);
    }
    if (failed) return plain(503, `${lines.join('')}\n`);
    return plain(200, `${query.has('verbose') ? lines.join('') : ''}ok\n`);
  }

  async #failureOf(check: string): Promise<string | undefined> {
    const { replica, applier } = this.#member;
    if (check === 'serializable_read') return this.#readFailure(true);
    if (check === 'linearizable_read') return this.#readFailure(false);
    if (check === 'data_corruption') return applier.alarms.has(AlarmType.CORRUPT) ? 'alarm activated: CORRUPT' : undefined;
    return replica.isLearner ? 'the member is a learner' : undefined;
  }

  /** Tries to read a key, which need not exist. Returns the reason if the read failed. */
  async #readFailure(serializable: boolean): Promise<string | undefined> {
    try {
      if (!serializable) await this.#barrier();
      if (!serializable && !this.#isServing()) return 'the member does not serve clients yet';
      await this.#member.mvcc.range(RangeRequest.create({ key: probeKey, limit: 1, keysOnly: true }), oneSlice);
      return undefined;
    } catch (error) {
      return isError(error) ? error.message : String(error);
    }
  }

  #barrier(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#member.replica.readBarrier((error) => (error === undefined ? resolve() : reject(error)));
    });
  }
}

const probeKey = new Uint8Array([0]);
/** Never pauses: the read is of one key. */
const oneSlice = { isSpent: () => false, nextSlice: () => Promise.resolve() };

const alarmNames = [
  ['NOSPACE', AlarmType.NOSPACE],
  ['CORRUPT', AlarmType.CORRUPT],
] as const;

const livezChecks = ['serializable_read'];
const readyzChecks = ['data_corruption', 'serializable_read', 'linearizable_read', 'non_learner'];

function checksOf(root: string): readonly string[] | undefined {
  if (root === 'livez') return livezChecks;
  return root === 'readyz' ? readyzChecks : undefined;
}
