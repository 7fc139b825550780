import { type Client, type EndpointStatus, isConclaveError, type Member, type MemberStatus, type RequestOptions } from '@conclave/sdk';

/** Status of a member, with the address at which it was asked. */
export interface Answer {
  readonly address: string;
  readonly status: MemberStatus;
  readonly latencyMs: number;
}

export interface Limits extends RequestOptions {
  readonly deadlineMs: number;
}

/** Time after which a refused connection counts as the answer. */
const refusalMs = 500;

/**
 * Asks for a status at the endpoints of the client, and at the URLs that the members advertise. The id in an answer says whose it is:
 * behind Docker or a proxy, a URL may lead nowhere, or to another member.
 */
export class StatusPoll {
  readonly #client: Client;
  readonly #options: Limits;
  /** Questions by address. None rejects. */
  readonly #questions = new Map<string, Promise<void>>();
  readonly #answers = new Map<string, Answer>();
  readonly #failures = new Map<string, string>();
  /** Addresses at which the user may not ask for a status. */
  readonly #refusals = new Set<string>();

  /** Starts with the endpoints, so that a frozen one is not waited for twice. */
  constructor(client: Client, options: Limits) {
    this.#client = client;
    this.#options = options;
    for (const { address } of client.state.endpoints) this.#ask(address);
  }

  /** Resolves as soon as all members have answered, or no question is open. */
  async answersOf(members: readonly Member[]): Promise<Answer[]> {
    for (const { clientUrls } of members) for (const url of clientUrls) this.#ask(url);
    const questions = [...this.#questions.values()];
    await new Promise<void>((resolve) => {
      const check = (): void => {
        if (members.every((member) => this.#answerOf(member) !== undefined)) resolve();
      };
      for (const question of questions) void question.then(check);
      void Promise.all(questions).then(() => resolve());
    });
    return members.flatMap((member) => this.#answerOf(member) ?? []);
  }

  /** Returns the members behind the endpoints, for a cluster that does not list them. A learner is one that refuses the list. */
  async strangers(): Promise<Member[]> {
    await Promise.all(this.#questions.values());
    const byId = new Map([...this.#answers.values()].map((answer) => [answer.status.memberId, answer]));
    return [...byId].map(([id, { address, status }]) => ({
      id,
      name: '',
      peerUrls: [],
      clientUrls: [address],
      isLearner: status.isLearner,
    }));
  }

  async askAgain(answer: Answer): Promise<Answer> {
    // The first answer stays true if there is no second one.
    const again = await this.#status(answer.address).catch(() => answer);
    return again.status.memberId === answer.status.memberId ? again : answer;
  }

  /** Returns whether the member, or with no argument any, has answered that the user may not ask. */
  wasRefused(member?: Member): boolean {
    return member === undefined ? this.#refusals.size > 0 : member.clientUrls.some((url) => this.#refusals.has(addressOf(url)));
  }

  /** Explains why a member has not answered at its URLs. */
  failureOf({ clientUrls }: Member): string {
    const reasonAt = (url: string): string => {
      const other = this.#answers.get(addressOf(url))?.status.memberId;
      return other === undefined ? (this.#failures.get(addressOf(url)) ?? 'no answer') : `the member ${other.toString(16)} answers instead`;
    };
    return clientUrls.map((url) => `${reasonAt(url)} at ${url}`).join('; ') || 'no endpoint leads to it, and it advertises no URL';
  }

  isBehindProxy(members: readonly Member[]): boolean {
    const misleads = (url: string, id: bigint): boolean =>
      this.#failures.has(addressOf(url)) || (this.#answers.get(addressOf(url))?.status.memberId ?? id) !== id;
    // Members in this process advertise no URL. An endpoint that fails is then the only sign of one that is down.
    const isHidden = ({ id, clientUrls }: Member): boolean =>
      clientUrls.length === 0 ? this.#failures.size === 0 : clientUrls.every((url) => misleads(url, id));
    return members.some((member) => this.#answerOf(member) !== undefined && isHidden(member));
  }

  /** Prefers an endpoint, since those are asked first. */
  #answerOf({ id }: Member): Answer | undefined {
    return [...this.#questions.keys()].map((address) => this.#answers.get(address)).find((answer) => answer?.status.memberId === id);
  }

  #ask(url: string): void {
    const address = addressOf(url);
    if (this.#questions.has(address)) return;
    const question = this.#firstStatus(address).then(
      (answer) => void this.#answers.set(address, answer),
      (error: Error) => {
        if (isConclaveError(error, 'permission-denied')) this.#refusals.add(address);
        else this.#failures.set(address, reasonOf(error));
      },
    );
    this.#questions.set(address, question);
  }

  /** Does not wait out the deadline for an address that refuses connections. */
  async #firstStatus(address: string): Promise<Answer> {
    const { deadlineMs } = this.#options;
    try {
      return await this.#status(address, Math.min(deadlineMs, refusalMs));
    } catch (error) {
      const isLate =
        isConclaveError(error, 'deadline-exceeded') ||
        (isConclaveError(error, 'unavailable') && !endpointsIn(error)?.some(({ isRefused }) => isRefused));
      if (!isLate || deadlineMs <= refusalMs) throw error;
      return await this.#status(address, deadlineMs - refusalMs);
    }
  }

  async #status(address: string, deadlineMs = this.#options.deadlineMs): Promise<Answer> {
    const { runtime, maintenance } = this.#client;
    const askedAt = runtime.monotonic();
    const status = await maintenance.at(address).status({ ...this.#options, deadlineMs });
    return { address, status, latencyMs: Math.round((runtime.monotonic() - askedAt) * 10) / 10 };
  }
}

function endpointsIn(error: unknown): readonly EndpointStatus[] | undefined {
  return isConclaveError(error, 'unavailable') ? (error.details?.['endpoints'] as readonly EndpointStatus[] | undefined) : undefined;
}

/** Shortens the error of a call to one address. */
export function reasonOf(error: Error): string {
  if (isConclaveError(error, 'deadline-exceeded') && !isLoginPending(error)) return 'no answer in time';
  const endpoints = endpointsIn(error);
  const reason = endpoints?.length === 1 ? (endpoints[0]?.failure ?? 'no answer in time') : error.message;
  return reason.replace(/^connect ECONNREFUSED \S+$/, 'connection refused');
}

/** Returns whether a call has reached its deadline while it waited for the login. */
export function isLoginPending(error: unknown): boolean {
  return isConclaveError(error, 'deadline-exceeded') && error.details?.['isLoginPending'] === true;
}

/** Returns a URL in the form of the client's endpoints. */
function addressOf(url: string): string {
  return url.replace(/^https?:\/\//, '').replace(/^unixs?:\/\//, 'unix:');
}
