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
} from './call.ts';
export { type CallMemory, type CallStage, countedBytes, type MemoryHolder } from './call-memory.ts';
export { conclaveVersion, recogniseCopies, sharedByCopies } from './copies.ts';
export { describeError } from './describe-error.ts';
export { type Distrust, distrustOf } from './distrust.ts';
export type { GrpcImplementation } from './grpc.ts';
export { type HostNames, hostNames } from './host-names.ts';
export type { HttpHandler, HttpRequest, HttpResponse } from './http-exchange.ts';
export { KnownOptions } from './known-options.ts';
export { loggingRuntime } from './logging-runtime.ts';
export { type Loopback, type LoopbackOptions, type LoopbackServer, loopback } from './loopback.ts';
export { metricHeader, metricSample } from './metric-text.ts';
export { nearest } from './nearest.ts';
export { FailureStreak, Overdue, toleratedMs } from './overdue.ts';
export { patientTimer } from './patient-timer.ts';
export { randomId, randomLeaseId } from './random-id.ts';
export { isBytes, isError, isPromise } from './realms.ts';
export { type Logger, type Runtime, silentLog, type Timer, type TimerOptions } from './runtime.ts';
export { type MessageCodec, StatusError, type UnaryHandler, unaryRoute } from './service.ts';
export { systemRuntime } from './system-runtime.ts';
export { tcpKeepalive } from './tcp-keepalive.ts';
export { sleep, timerMaxMs, within } from './waits.ts';
export { warningLog } from './warning-log.ts';
