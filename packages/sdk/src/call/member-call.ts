import type { Metadata } from '@conclave/wire';
import type { Endpoint } from '../connection/endpoint.ts';
import type { ConclaveError } from '../errors/conclave-error.ts';
import { fromCallEnd } from '../errors/from-call-end.ts';
import { heldBack } from './call-errors.ts';
import { MiddlewareChain } from './middleware-chain.ts';
import type { CallHost } from './procedure.ts';

/** A request to one member, without retries. */
export interface MemberRequest {
  readonly path: string;
  readonly request: Uint8Array;
  readonly metadata: Metadata;
  readonly timeoutMs: number;
}

/** Called with the response or an error. */
export type OnMemberResponse = (response: Uint8Array | undefined, error: ConclaveError | undefined) => void;

/** Sends a request to the member behind `endpoint`, and to no other. */
export function callMember(engine: CallHost, endpoint: Endpoint, memberRequest: MemberRequest, done: OnMemberResponse): void {
  const { path, request, metadata: own, timeoutMs } = memberRequest;
  const { runtime, meter, middleware } = engine;
  const deadline = runtime.monotonic() + timeoutMs;
  const startedAt = meter?.callStarted();
  const chain =
    middleware && new MiddlewareChain(middleware, runtime, { kind: 'unary', path, isRepeatable: true, deadline, request: undefined });
  let hasPassed = false;
  let isSettled = false;
  const settle = (error: ConclaveError | undefined, response?: Uint8Array): void => {
    if (isSettled) return;
    isSettled = true;
    if (startedAt !== undefined) meter?.callEnded(path, error?.code ?? 'ok', startedAt);
    chain?.end(error);
    done(response, error);
  };
  const send = (): void => {
    hasPassed = true;
    if (isSettled) return;
    endpoint.begin('awaited');
    chain?.attempt(endpoint.address);
    const metadata = chain?.metadata(own) ?? own;
    endpoint.connection.unary(path, request, { deadline, metadata }, (end, response) => {
      endpoint.end('awaited', end.code === 0 ? 'heard' : 'unheard');
      settle(end.code === 0 ? undefined : fromCallEnd(end, false), response);
    });
  };
  if (chain === undefined) {
    send();
    return;
  }
  chain.run({ onPassed: send, onRefused: settle });
  if (!hasPassed && !isSettled) runtime.timer(timeoutMs, () => hasPassed || settle(heldBack()), { background: true });
}
