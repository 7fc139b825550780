import {
  type Attributes,
  context,
  isSpanContextValid,
  propagation,
  type Span,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  trace,
} from '@opentelemetry/api';
import type { CallReport, InterceptedCall, Middleware } from './call/middleware.ts';
import { type StartSpan, spanStarters, type WorkSpan } from './client-context.ts';
import { KnownOptions } from './known-options.ts';

const spanOptions = new KnownOptions<SpanOptions>('spans', { propagate: true, tracer: true });

export interface SpanOptions {
  /** Creates the spans. Default: the tracer for `@conclave/sdk` of the global tracer provider. */
  readonly tracer?: Tracer | undefined;
  /** Sends the span context with each call, as metadata written by the global propagator (`traceparent`, …). Default: false. */
  readonly propagate?: boolean | undefined;
}

/**
 * Creates a span of kind `client` for each call, as a child of the span that is active where the call is made. Streams of
 * `client.scan` and of snapshots have spans, too. Watches and leases have none: they share streams that stay open as long as the
 * client.
 *
 * The span name is the method, such as `etcdserverpb.KV/Put`. Attributes: `rpc.system` (`grpc`), `rpc.service`, `rpc.method`,
 * `rpc.grpc.status_code`, and `server.address` and `server.port` of the endpoint used last. Failed calls also have `error.type`
 * and `conclave.outcome`: the code and the outcome of the error. Each retry adds an event `retry`. Keys and values are not
 * recorded.
 *
 * The recipes add the spans `lock wait`, `lock hold`, `leadership wait`, `leadership hold`, `job run` and `queue item`, with the
 * attribute `conclave.name`. Each run of a schedule and each item has its own trace, linked to the span that started the recipe.
 * A `once` job stays in its caller's trace. A span of a hold has the fencing token as `conclave.token`, and records a loss as an error.
 *
 * @example
 * ```ts
 * import { spans } from '@conclave/sdk/opentelemetry';
 *
 * await using client = await connect({ endpoints: '127.0.0.1:2379', middleware: [spans()] });
 * ```
 */
export function spans(options: SpanOptions = {}): Middleware {
  const { propagate = false } = spanOptions.check(options);
  // Looked up for each span: the provider may be registered after the client is created.
  const tracerNow = (): Tracer => options.tracer ?? trace.getTracer('@conclave/sdk');
  const middleware: Middleware = (call, next) => {
    if (isShared(call)) {
      next();
      return;
    }
    const { service, method } = call;
    const attributes = { 'rpc.system': 'grpc', 'rpc.service': service, 'rpc.method': method };
    const parent = context.active();
    const span = tracerNow().startSpan(`${service}/${method}`, { kind: SpanKind.CLIENT, attributes }, parent);
    const inside = trace.setSpan(parent, span);
    call.onAttempt(({ number, endpoint, after }) => {
      span.setAttributes(serverOf(endpoint));
      if (number === 1) return;
      const why = after && { 'rpc.grpc.status_code': after.grpcCode, reason: after.message };
      span.addEvent('retry', { attempt: number, ...serverOf(endpoint), ...why });
    });
    call.onEnd((report) => {
      const statusCode = statusCodeOf(report);
      if (statusCode !== undefined) span.setAttribute('rpc.grpc.status_code', statusCode);
      const { error } = report;
      if (error !== undefined) {
        span.setAttributes({ 'error.type': error.code, 'conclave.outcome': error.outcome });
        span.setStatus({ code: SpanStatusCode.ERROR, message: error.message });
      }
      span.end();
    });
    if (propagate) propagation.inject(inside, call, { set: (carrier, name, value) => carrier.setMetadata(name.toLowerCase(), value) });
    context.with(inside, next);
  };
  spanStarters.set(middleware, starterOf(tracerNow));
  return middleware;
}

function starterOf(tracerNow: () => Tracer): StartSpan {
  const start: StartSpan = (name, attributes) => workIn(tracerNow().startSpan(name, { attributes }));
  const detach: NonNullable<StartSpan['detach']> = () => {
    const origin = trace.getSpanContext(context.active());
    const links = origin !== undefined && isSpanContextValid(origin) ? [{ context: origin }] : [];
    return {
      run: (work) => context.with(trace.deleteSpan(context.active()), work),
      startSpan: (name, attributes) => workIn(tracerNow().startSpan(name, { attributes, links, root: true })),
    };
  };
  return Object.assign(start, { detach });
}

function workIn(span: Span): WorkSpan {
  return {
    run: (work) => context.with(trace.setSpan(context.active(), span), work),
    end(error) {
      if (error !== undefined) {
        const { code, name: type, message } = Object(error) as { code?: string | number; name?: string; message?: string };
        span.setAttribute('error.type', String(code ?? type ?? '_OTHER'));
        span.setStatus({ code: SpanStatusCode.ERROR, message: String(message ?? '') });
      }
      span.end();
    },
  };
}

const sharedStreams: ReadonlySet<string> = new Set(['Watch', 'LeaseKeepAlive']);

function isShared({ kind, method }: InterceptedCall): boolean {
  return kind === 'stream' && sharedStreams.has(method);
}

function serverOf(endpoint: string): Attributes {
  const [, bracketed, plain, port] = /^(?:\[([^\]]+)\]|([^:]+)):(\d+)$/.exec(endpoint) ?? [];
  if (port === undefined) return { 'server.address': endpoint.replace(/^unix:/, '') };
  return { 'server.address': bracketed ?? plain ?? endpoint, 'server.port': Number(port) };
}

/** gRPC status codes for errors without a response from the server. */
const localStatusCodes: Readonly<Record<string, number>> = { ok: 0, cancelled: 1, 'deadline-exceeded': 4, unavailable: 14 };

function statusCodeOf({ code, error }: CallReport): number | undefined {
  return error?.grpcCode ?? localStatusCodes[code];
}
