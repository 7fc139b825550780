import { timingSafeEqual } from 'node:crypto';
import { createRequire } from 'node:module';
import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import { StatusCode } from '@conclave/protocol';
import { type CallContext, type Runtime, StatusError, sleep } from '@conclave/wire';
import { refusalBeforeLog } from '../refusal.ts';
import { isGeneratedPassword } from './generated-password.ts';
import { type Attempt, VerifiedPasswords } from './verified-passwords.ts';

type Call = Pick<CallContext, 'peer' | 'isCancelled'>;

interface Task {
  readonly password: string;
  /** A hash whose cost and salt are to be used, or the cost for a new salt. */
  readonly salt: string | number;
}

/** Runs the hashes of one call, and settles that call. Never rejects. */
type Job = () => Promise<void>;

const minCost = 4;
const maxCost = 31;
const defaultCost = 10;

/** bcrypt ignores the rest. */
const maxPasswordBytes = 72;

export const maxWaitingPerAddress = 1_000;
const maxWaiting = 10_000;

const workerSource = `
const { parentPort, workerData } = process.getBuiltinModule('node:worker_threads');
const { hashSync } = process.getBuiltinModule('node:module').createRequire(workerData)('bcryptjs');
parentPort.on('message', ({ password, salt }) => parentPort.postMessage(hashSync(password, salt)));
`;

export function isBcryptHash(text: string): boolean {
  return /^\$2[aby]\$(0[4-9]|[12]\d|3[01])\$[./A-Za-z0-9]{53}$/.test(text);
}

function costOf(salt: Task['salt']): number {
  return typeof salt === 'number' ? salt : Number(salt.split('$')[2]);
}

function addressOf({ peer }: Call): string {
  return peer.replace(/:\d+$/, '');
}

/**
 * Hashes passwords with bcrypt on worker threads, which start on first use. Client addresses take turns, so a flood of logins
 * from one does not lock out the others. A password that was verified a short time ago needs no hash and no turn.
 */
export class Passwords {
  readonly #runtime: Runtime;
  readonly #cost: number;
  /** Leaves a core to the event loop. */
  readonly #maxRunning = Math.min(4, Math.max(1, availableParallelism() - 1));
  /** Jobs by client address. The first address is served next. */
  readonly #queues = new Map<string, Job[]>();
  readonly #workers = new Set<Worker>();
  readonly #idle: Worker[] = [];
  readonly #verified: VerifiedPasswords;
  /** Logins that wait or are being hashed, by the digest of their attempt. The first success accepts them all. */
  readonly #alike = new Map<string, Set<(isMatch: true) => void>>();
  /** Comparisons on the threads, by the digest of their attempt. They never reject. */
  readonly #comparing = new Map<string, Promise<unknown>>();
  #waiting = 0;
  #running = 0;
  #isStopped = false;

  /** @param cost - replaced by the default if out of range, as in etcd */
  constructor(runtime: Runtime, cost: number) {
    this.#runtime = runtime;
    this.#verified = new VerifiedPasswords(runtime);
    this.#cost = Number.isInteger(cost) && cost >= minCost && cost <= maxCost ? cost : defaultCost;
    if (this.#cost !== cost)
      runtime.log.warn({ code: 'CONCLAVE_SETTING_IGNORED', cost }, `--bcrypt-cost must be ${minCost} to ${maxCost}; using ${defaultCost}`);
  }

  /**
   * Gives a generated password the lowest cost, because nobody can guess 256 random bits at any speed. Rejects with StatusError:
   * `too-many-requests`, or etcd's error for a password that is too long.
   */
  async hash(password: string, call: Call): Promise<string> {
    if (Buffer.byteLength(password) > maxPasswordBytes) {
      throw new StatusError(StatusCode.UNKNOWN, `bcrypt: password length exceeds ${maxPasswordBytes} bytes`);
    }
    const salt = isGeneratedPassword(password) ? minCost : this.#cost;
    return await this.#enqueue(call, () => this.#run({ password, salt }, call));
  }

  /**
   * Checks a password. A refusal always takes a hash of the configured cost, also for an unknown user or a stored hash of the lowest cost,
   * so its time hardly reveals whether the user exists. It does reveal a user whose hash has any other cost.
   */
  async matches(password: string, stored: Uint8Array | undefined, call: Call): Promise<boolean> {
    // Older releases of etcd accepted longer passwords. The extra character keeps a surrogate pair at the limit whole.
    const tried = password.slice(0, maxPasswordBytes + 1);
    const attempt = this.#verified.attemptOf(tried, Buffer.from(stored ?? []).toString());
    if (this.#verified.admits(attempt, addressOf(call))) return true;
    return await new Promise((resolve, reject) => {
      const turn = this.#enqueue(call, () => this.#compareOnce(tried, attempt, call));
      const alike = this.#alike.getOrInsert(attempt.digest, new Set()).add(resolve);
      const leave = (): void => {
        alike.delete(resolve);
        if (alike.size === 0) this.#alike.delete(attempt.digest);
      };
      turn.finally(leave).then(resolve, reject);
    });
  }

  /** Ends the threads. Jobs that have not finished reject with `server-stopped`. */
  stop(): void {
    this.#isStopped = true;
    for (const worker of this.#workers) void worker.terminate();
  }

  /** Runs in the turn of a login. Both hashes are one job: a second wait in the queue would reveal the user. */
  async #compare(password: string, attempt: Attempt, call: Call): Promise<boolean> {
    const isHash = isBcryptHash(attempt.hash);
    const salt = isHash ? attempt.hash : this.#cost;
    const actual = await this.#run({ password, salt }, call);
    if (isHash && timingSafeEqual(Buffer.from(actual), Buffer.from(attempt.hash))) {
      this.#verified.add(attempt);
      for (const accept of this.#alike.get(attempt.digest) ?? []) accept(true);
      return true;
    }
    if (costOf(salt) === minCost && this.#cost > minCost) await this.#run({ password, salt: this.#cost }, call);
    return false;
  }

  /** Hashes, unless the same password has been verified meanwhile, or is just being verified on another thread. */
  async #compareOnce(password: string, attempt: Attempt, call: Call): Promise<boolean> {
    const { digest } = attempt;
    while (this.#comparing.has(digest)) await this.#comparing.get(digest);
    if (this.#verified.has(attempt)) return true;
    const comparison = this.#compare(password, attempt, call).finally(() => this.#comparing.delete(digest));
    this.#comparing.set(digest, Promise.allSettled([comparison]));
    return await comparison;
  }

  #enqueue<T>(call: Call, work: () => Promise<T>): Promise<T> {
    const address = addressOf(call);
    const queue = this.#queues.get(address) ?? [];
    if (queue.length >= maxWaitingPerAddress || this.#waiting >= maxWaiting) throw refusalBeforeLog('too-many-requests');
    return new Promise((resolve, reject) => {
      queue.push(() => work().then(resolve, reject));
      this.#queues.set(address, queue);
      this.#waiting++;
      if (this.#running < this.#maxRunning) void this.#drain();
    });
  }

  async #drain(): Promise<void> {
    this.#running++;
    for (let job = this.#next(); job !== undefined; job = this.#next()) await job();
    this.#running--;
  }

  #next(): Job | undefined {
    const [first] = this.#queues;
    if (first === undefined) return undefined;
    const [address, queue] = first;
    this.#queues.delete(address);
    if (queue.length > 1) this.#queues.set(address, queue);
    this.#waiting--;
    return queue.shift();
  }

  async #run({ password, salt }: Task, call: Call): Promise<string> {
    if (this.#isStopped) throw refusalBeforeLog('server-stopped');
    if (call.isCancelled) throw refusalBeforeLog('request-canceled');
    if (Math.max(this.#cost, costOf(salt)) > minCost)
      return this.#ask(this.#idle.pop() ?? this.#startWorker(moduleUrl()), { password, salt });
    // A server with the lowest cost is one of a test. A hash takes about a millisecond, and a cluster in virtual time cannot wait for a thread.
    await sleep(this.#runtime, 0);
    return hashHere(password, salt);
  }

  #startWorker(requireFrom: string): Worker {
    const worker = new Worker(workerSource, { eval: true, workerData: requireFrom, execArgv: [], name: 'bcrypt' });
    this.#workers.add(worker);
    worker.on('error', (error) =>
      this.#runtime.log.error({ code: 'CONCLAVE_SERVER_ERROR', err: error }, 'the thread that hashes passwords failed'),
    );
    worker.on('exit', () => this.#workers.delete(worker));
    return worker;
  }

  #ask(worker: Worker, task: Task): Promise<string> {
    return new Promise((resolve, reject) => {
      const onExit = (): void =>
        reject(this.#isStopped ? refusalBeforeLog('server-stopped') : new Error('cannot hash the password: see the log of the server'));
      worker.once('exit', onExit).once('message', (hash: string) => {
        worker.off('exit', onExit).unref();
        this.#idle.push(worker);
        resolve(hash);
      });
      worker.ref();
      worker.postMessage(task);
    });
  }
}

/** Hashes a generated password on this thread. It cannot be guessed, so the lowest cost is enough. */
export function hashGenerated(password: string): string {
  return hashHere(password, minCost);
}

function hashHere(password: string, salt: string | number): string {
  const { hashSync }: typeof import('bcryptjs') = createRequire(moduleUrl())('bcryptjs');
  return hashSync(password, salt);
}

/** A CommonJS bundle has `__filename` only. */
function moduleUrl(): string {
  return import.meta.url ?? __filename;
}
