import type { Call, CallEnd, CallOptions, Metadata } from '@conclave/wire';
import type { Timed, Wait } from '../connection/adaptive-timeout.ts';
import type { Endpoint } from '../connection/endpoint.ts';
import type { Traffic } from '../connection/liveness.ts';
import { isAnswer } from '../errors/from-call-end.ts';
import type { Outgoing } from './outgoing.ts';

/** Shortest deadline whose expiry counts as a failure of the member. Healthy members may miss shorter ones. */
const fairDeadlineMs = 500;
const noOptions = {};

export interface AttemptListener extends Timed {
  /** Called when a timed attempt has ended, before its endpoint is judged. */
  onTimed(end: CallEnd, tookMs: number): void;
  /** Called once, unless the attempt is dropped before. */
  onEnd(attempt: Attempt, end: CallEnd, response: Uint8Array | undefined): void;
}

/** One request at one endpoint. It tells the endpoint, the middleware and the adaptive timeout how it went, and decides nothing. */
export class Attempt {
  readonly endpoint: Endpoint;
  readonly #request: Outgoing;
  readonly #listener: AttemptListener;
  /** Set while the attempt is in flight. */
  #call: Call | undefined;
  #timing: Wait | undefined;

  constructor(request: Outgoing, endpoint: Endpoint, listener: AttemptListener) {
    this.endpoint = endpoint;
    this.#request = request;
    this.#listener = listener;
  }

  /** Times the attempt from now on, unless it is expensive: that is slow even at a healthy member. */
  time(): void {
    const { host, procedure } = this.#request;
    if (procedure.isCostly !== true) this.#timing = host.balancer.adaptiveTimeout.begin(this.#listener);
  }

  send(token: Metadata | undefined): void {
    const { host, procedure, context, bytes, deadline, chain, failure } = this.#request;
    const { endpoint } = this;
    const { path } = procedure;
    if (this.#request.attempts++ > 0) {
      host.meter?.callRepeated(path);
      host.runtime.log.debug({ path, endpoint: endpoint.address, grpcCode: failure?.code, reason: failure?.message }, 'a call is retried');
    }
    endpoint.begin(this.#traffic);
    chain?.attempt(endpoint.address);
    procedure.onSend?.(context, endpoint);
    const options = callOptions(deadline, chain === undefined ? token : chain.metadata(token));
    this.#call = endpoint.connection.unary(path, bytes, options, (end, response) => this.#onEnd(end, response));
  }

  /** Asks the transport to end the attempt. The listener still gets its end, which may be a response that has already arrived. */
  cancel(): void {
    this.#call?.cancel();
  }

  /** Ends the attempt without a report to the listener. */
  drop(): void {
    const call = this.#call;
    if (call === undefined) return;
    this.#call = undefined;
    this.#request.host.balancer.adaptiveTimeout.end(this.#timing);
    this.endpoint.end(this.#traffic, 'unheard');
    call.cancel();
  }

  get #traffic(): Traffic {
    return this.#request.procedure.isCostly === true ? 'costly' : 'awaited';
  }

  #onEnd(end: CallEnd, response: Uint8Array | undefined): void {
    if (this.#call === undefined) return;
    this.#call = undefined;
    const { adaptiveTimeout } = this.#request.host.balancer;
    const tookMs = end.code === 0 ? adaptiveTimeout.measure(this.#timing) : adaptiveTimeout.end(this.#timing);
    if (this.#timing !== undefined) this.#listener.onTimed(end, tookMs);
    const isSlow = this.#timing?.overdueAt !== undefined && tookMs >= (end.code === 0 ? adaptiveTimeout.timeoutMs : fairDeadlineMs);
    this.endpoint.end(this.#traffic, isAnswer(end) ? 'heard' : 'unheard');
    this.endpoint.judge(end, isSlow);
    this.#listener.onEnd(this, end, response);
  }
}

function callOptions(deadline: number, metadata: Metadata | undefined): CallOptions {
  if (deadline === Number.POSITIVE_INFINITY) return metadata === undefined ? noOptions : { metadata };
  return metadata === undefined ? { deadline } : { deadline, metadata };
}
