import type { Listing, SettingsNames } from '@conclave/recipes/operations';
import type { ConclaveError, EndpointStatus } from '@conclave/sdk';
import { nearest, withoutPasswords } from '@conclave/wire/internal/text';

/** Exit codes, which scripts rely on. The reference is generated from this table. */
export const exitCodes = {
  failed: { code: 1, meaning: 'The command failed for another reason than those below' },
  usage: { code: 2, meaning: 'The command line, a value or a file is invalid' },
  'not-found': { code: 3, meaning: 'The name or key does not exist' },
  unavailable: { code: 4, meaning: 'The store cannot be reached, or does not answer in time' },
  denied: { code: 5, meaning: 'The login failed, or a permission is missing' },
  conflict: { code: 6, meaning: 'Someone else was faster, or the name exists already' },
  unconfirmed: { code: 7, meaning: 'The question was answered with no, or `--yes` or `--reveal` is needed' },
  'unknown-outcome': { code: 8, meaning: 'A change was sent but not answered: look before you repeat it' },
  incomplete: { code: 9, meaning: '`doctor`, `status`: nothing is wrong as far as is known, but not everything could be checked' },
  warning: { code: 10, meaning: '`doctor`: the worst finding is a warning. `status`: a member is down or behind' },
  critical: { code: 11, meaning: '`doctor`: a finding is critical. `status`: there is no leader, or an alarm' },
  unfinished: {
    code: 12,
    meaning:
      '`config`, `changes undo`: the change is stored, but waits for the correction of another setting. `--wait`: the change was refused, the run has failed, or either is not done. `--stages`: a stage has failed, or the trial was aborted',
  },
  differs: { code: 13, meaning: '`import --dry-run --exit-code`: the file differs from the store' },
  taken: { code: 75, meaning: '`lock`, `lead`, `once`: another process kept the turn, so the program was not started' },
  lost: { code: 76, meaning: '`lock`, `lead`, `once`: the turn was lost, so the program was ended or not started' },
  'not-executable': { code: 126, meaning: '`lock`, `lead`, `once`, `--check`: the program cannot be run' },
  'no-program': { code: 127, meaning: '`lock`, `lead`, `once`, `--check`: there is no such program' },
  interrupted: {
    code: 130,
    meaning:
      'Ctrl-C ended the work before it was done. The command dies of SIGINT, which a shell shows as this code. Other signals give 128 plus their number',
  },
  'output-closed': {
    code: 141,
    meaning: 'The reader of the output went away before a change, its `--wait`, an export or a backup was done',
  },
} as const;

export type FailureKind = keyof typeof exitCodes;

/** Error in the words of the command. Each hint is a further line. */
export class Failure extends Error {
  readonly kind: FailureKind;
  readonly hints: string[];

  constructor(kind: FailureKind, message: string, ...hints: readonly string[]) {
    super(message);
    this.kind = kind;
    this.hints = [...hints];
  }
}

/** Name that does not exist, whose message proposes a similar one. */
export class Misspelling extends Failure {
  constructor(message: string, ...hints: readonly string[]) {
    super('not-found', message, ...hints);
  }
}

export class Unreachable extends Failure {
  constructor(address: string, cause: string) {
    super('unavailable', `cannot reach the store at ${address}: ${cause}`);
  }
}

/** Change of settings that not all processes use. */
export class Unaccepted extends Failure {
  /** Output for `--json`. */
  readonly result: object;

  constructor(message: string, { revision, undoRevision, progress }: Facts) {
    const isStored = revision !== '0' && undoRevision === undefined;
    super(
      'unfinished',
      message,
      ...(isStored ? [`There is no need to repeat it. To take it back: conclave changes undo ${revision}`] : []),
    );
    this.result = { revision, isStored, undoRevision, progress };
  }
}

export class Interruption extends Failure {
  /** State in which the work was left, such as `nothing was written`. */
  readonly consequence: string | undefined;

  constructor(consequence?: string) {
    super('interrupted', consequence === undefined ? 'interrupted' : `interrupted: ${consequence}`);
    this.consequence = consequence;
  }
}

/** Returns the error for a name that does not exist, such as `there is no job "nihgtly": did you mean "nightly"?`. */
export function notFound(noun: string, name: string, known: readonly string[], ...hints: readonly string[]): Failure {
  const meant = meantBy(name, known);
  const message = `there is no ${noun} "${name}"`;
  return meant === undefined
    ? new Failure('not-found', message, ...hints)
    : new Misspelling(`${message}: did you mean "${meant}"?`, ...hints);
}

/** Throws if a listing lacks a part for want of a permission. Call it before reporting that a name does not exist. */
export function assertPermitted({ problems }: Pick<Listing, 'problems'>): void {
  const denial = problems.find(({ code }) => code === 'permission-denied');
  if (denial !== undefined) throw new Failure('denied', denial.message);
}

export function missingValue(): Failure {
  return new Failure('usage', "the value is missing: pass it as an argument, with --file or through a pipe. '' is an empty value");
}

/** Returns the known name that a typing mistake would explain. A name that adds a word to one, such as `cart-eu`, is no mistake. */
export function meantBy(name: string, known: readonly string[]): string | undefined {
  const candidates = known.filter(({ length }) => name.length - length <= 2);
  return nearest(name, candidates);
}

/** Masks the secrets that a message may quote from the command line: passwords in URLs, and the value of an unknown option. */
export function withoutTypedSecrets(message: string): string {
  return withoutPasswords(message).replace(/^(unknown option '[^=']*)=.*'/s, "$1'");
}

const fileProblems: Readonly<Record<string, string>> = {
  ENOENT: 'there is no such file or folder',
  EACCES: 'permission denied',
  EISDIR: 'it is a folder',
  ENOTDIR: 'a part of the path is not a folder',
  ENOSPC: 'the disk is full',
  EDQUOT: 'the quota of the disk is used up',
  EFBIG: 'the file is larger than allowed',
  EROFS: 'the file system is read-only',
};

/** Returns the reason of an error of the file system in plain words. */
export function fileProblemOf(error: unknown): string {
  const { code = '', message } = error as NodeJS.ErrnoException;
  return fileProblems[code] ?? message;
}

/** Options of the connection, each with its name in the command. The failure of an endpoint is only text, without `details`. */
const connectionOptions: readonly (readonly [RegExp, string])[] = [
  [/^deadlineMs\b/, '--timeout'],
  [/\btls\.ca\b/g, '--cacert'],
  [/\btls\.(cert|key)\b/g, '--$1'],
  [/\btls\.(servername|pin)\b/g, 'the parameter $1 of the URL'],
  [/the option tls\b/g, '--cacert or --cert'],
  [/the option credentials\b/g, '--user'],
];

/** Options and functions that `details` can name, each with its words in the command. */
const apiWords: Readonly<Record<string, string>> = {
  allowNew: '--allow-new',
  environment: '--env',
  force: '--force',
  layout: '--go',
  'leaders.depose': '"conclave leaders depose"',
  'locks.release': '"conclave locks release"',
  'rollout()': '"conclave flags set"',
};

/** Fields in the `details` of errors that the command reads. */
interface Facts {
  readonly endpoints?: readonly EndpointStatus[];
  /** Options and the function of the API that the message recommends. */
  readonly options?: readonly string[];
  readonly method?: string;
  /** Name of a file with a fault. */
  readonly file?: string;
  readonly permissions?: readonly string[];
  readonly isUnknownName?: boolean;
  readonly suggestion?: string | SettingsNames;
  /** Name of an unknown schedule. */
  readonly job?: string;
  /** Reason why the check of a setting has failed, without the advice on `force`. */
  readonly refusal?: string;
  /** Revision of a change that is not accepted, that of its undo, and the answers of the processes. */
  readonly revision?: string;
  readonly undoRevision?: string;
  readonly progress?: object;
}

function withConnectionOptions(message: string): string {
  return connectionOptions.reduce((text, [pattern, words]) => text.replace(pattern, words), message);
}

/** Replaces the names of the API that a sentence recommends with those of the command. */
export function inCommandWords(sentence: string, { options = [], method }: Pick<Facts, 'options' | 'method'>): string {
  const start = method === undefined ? sentence : sentence.replace(method, apiWords[method] ?? method);
  return options.reduce((text, option) => text.replaceAll(`the option ${option}`, (words) => apiWords[option] ?? words), start);
}

/** Returns the message of an error, or the command's own sentence if the message speaks in the terms of the API. */
function messageOf(message: string, { job, suggestion, refusal }: Facts): string {
  if (refusal !== undefined) return `${refusal} (--force writes it nevertheless)`;
  if (job !== undefined)
    return `there is no job "${job}": ${typeof suggestion === 'string' ? `did you mean "${suggestion}"?` : 'take the name from the list'}`;
  if (typeof suggestion === 'object') return message.replace(`the target ${JSON.stringify(suggestion)}`, () => argumentsFor(suggestion));
  return message;
}

/** Returns the arguments of `conclave config` that name a layer. */
function argumentsFor({ subject, environment, service, instance }: SettingsNames): string {
  if (service === undefined) return JSON.stringify(subject ?? `environment/${environment}`);
  const words = [JSON.stringify(service), '--env', JSON.stringify(environment)];
  return [...words, ...(instance === undefined ? [] : ['--instance', JSON.stringify(instance)])].join(' ');
}

/** Explains why no endpoint was reached. Names the endpoints only if their causes differ. */
export function unreachable(store: string, endpoints: readonly EndpointStatus[]): Failure {
  const entries = endpoints.map(({ address, failure = 'no answer in time' }) => ({
    address,
    cause: withConnectionOptions(failure).replace(/^connect ECONNREFUSED \S+$/, 'connection refused'),
  }));
  const causes = new Set(entries.map(({ cause }) => cause));
  return new Unreachable(
    store,
    causes.size === 1 ? [...causes].join() : entries.map(({ address, cause }) => `${cause} at ${address}`).join('; '),
  );
}

/** Translates whatever was thrown. @param address - the store, without a password */
export function failureOf(error: unknown, address = 'its address'): Failure {
  if (error instanceof Failure) return error;
  const { code, outcome, name, details, grpcCode, cause, message: original = String(error) } = Object(error) as Partial<ConclaveError>;
  const facts: Facts = Object(details);
  // An error that explains another has it as its cause.
  const isFromStore = grpcCode !== undefined && cause === undefined;
  const sentence = inCommandWords(messageOf(original, facts), facts).replace(/^(etcdserver|auth): /, '');
  // A user's setting may have the name of an option.
  const isAboutData = code === 'invalid-value' || code === 'conflict' || facts.isUnknownName === true || facts.file !== undefined;
  const message = isAboutData ? sentence : withConnectionOptions(sentence);
  if (code === 'user-empty' || code === 'unauthenticated')
    return new Failure('denied', `the store at ${address} requires a login: pass --user, or --cert and --key`);
  if (code === 'no-space') {
    const cure = '"conclave doctor" shows the cure.';
    return outcome === 'unknown'
      ? new Failure('unknown-outcome', 'the store is full, but may still have made this change: look before you repeat it', cure)
      : new Failure('failed', 'the store is full, and refuses writes', cure);
  }
  if (outcome === 'unknown')
    return new Failure(
      'unknown-outcome',
      `the store did not confirm the change: ${message}`,
      'It may have been made. Look before you repeat it.',
    );
  if (code === 'not-accepted') return new Unaccepted(original, facts);
  if (code === 'cancelled' || name === 'AbortError') return new Interruption();
  if (outcome === undefined || code === undefined) return new Failure('failed', message);
  if (code === 'unavailable')
    return facts.endpoints === undefined ? new Unreachable(address, message) : unreachable(address, facts.endpoints);
  if (/^(deadline-exceeded|request-timeout.*|no-leader|leader-changed|server-stopped)$/.test(code))
    return new Failure(
      'unavailable',
      `the store at ${address} did not answer: ${message}`,
      '"conclave status" shows its members. --timeout waits longer.',
    );
  if (code === 'authentication-failed')
    return new Failure('denied', `the store at ${address} refused the login: wrong user, password or token`);
  // The SDK names the permissions that a call on keys needs, and adds nothing for the others.
  if (code === 'permission-denied' && isFromStore && facts.permissions === undefined)
    return new Failure('denied', `${message}: log in as a user with the role root`);
  if (code === 'permission-denied') return new Failure('denied', message);
  if (code === 'future-revision') return new Failure('not-found', 'the store has not reached this revision yet');
  if (code === 'compacted' && isFromStore) return new Failure('not-found', 'the history of this revision is compacted');
  if (code === 'request-too-large')
    return new Failure('usage', 'the request is too large: a store takes 1.5 MiB, unless its --max-request-bytes is raised');
  if (code === 'conflict' || code.endsWith('-exists')) return new Failure('conflict', message);
  if (facts.isUnknownName === true && facts.suggestion !== undefined) return new Misspelling(message);
  if (facts.isUnknownName === true || code.endsWith('-not-found')) return new Failure('not-found', message);
  return new Failure(code === 'invalid-argument' || code === 'invalid-value' || code === 'key-empty' ? 'usage' : 'failed', message);
}
