export type {
  Call,
  CallContext,
  CallEnd,
  CallOptions,
  ClientStream,
  Connection,
  ConnectionState,
  Metadata,
  Route,
  Routes,
  ServerStream,
  StreamReceiver,
  StreamRoute,
  Transport,
  UnaryReply,
  UnaryRoute,
} from './calls/call.ts';
export { type CallMemory, type CallStage, countedBytes, type MemoryHolder } from './calls/call-memory.ts';
export type { GrpcImplementation } from './calls/grpc.ts';
export type { HttpHandler, HttpRequest, HttpResponse } from './calls/http-exchange.ts';
export { type Loopback, type LoopbackOptions, type LoopbackServer, loopback } from './calls/loopback.ts';
export { type Encoded, isEncoded, joined, joining, MessageParts } from './calls/message-parts.ts';
export { type MessageCodec, StatusError, type UnaryHandler, unaryRoute } from './calls/service.ts';
export { describeError } from './messages/describe-error.ts';
export { handedOut, isHandedOut, KnownOptions } from './messages/known-options.ts';
export { metricHeader, metricSample } from './messages/metric-text.ts';
export { nearest } from './messages/nearest.ts';
export { FailureStreak, Overdue, toleratedMs } from './messages/overdue.ts';
export { numberOrType, tagOf, typeOf } from './messages/type-of.ts';
export { warningLog } from './messages/warning-log.ts';
export { type HostNames, hostNames } from './network/host-names.ts';
export { tcpKeepalive } from './network/tcp-keepalive.ts';
export { loggingRuntime } from './runtime/logging-runtime.ts';
export { conclaveVersion, recogniseCopies, sharedByCopies } from './runtime/package-singletons.ts';
export { patientTimer } from './runtime/patient-timer.ts';
export { randomId, randomLeaseId } from './runtime/random-id.ts';
export { isBytes, isError, isPromise } from './runtime/realms.ts';
export { type Logger, type Runtime, silentLog, type Timer, type TimerOptions } from './runtime/runtime.ts';
export { systemRuntime } from './runtime/system-runtime.ts';
export { sleep, timerMaxMs, within } from './runtime/waits.ts';
export { type Distrust, distrustOf } from './tls/tls-failure.ts';
