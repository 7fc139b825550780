import { isError } from '../runtime/realms.ts';
import { StatusCode } from '../status.ts';
import type { Routes, ServerStream, UnaryRoute } from './call.ts';
import type { Encoded } from './message-parts.ts';

/**
 * Passes a new call to its handler, in the same way for every host of {@link Routes}. A unary handler is called with the
 * first message. An unknown path fails with gRPC's own message, and a handler that throws fails the call with UNKNOWN.
 */
export function dispatch(routes: Routes, stream: ServerStream): void {
  const route = routes.get(stream.path);
  try {
    if (route === undefined) stream.end(StatusCode.UNIMPLEMENTED, unimplementedText(routes, stream.path));
    else if (route.kind === 'stream') route.handle(stream);
    else handleUnary(route.handle, stream);
  } catch (error) {
    stream.end(StatusCode.UNKNOWN, failureText(error));
  }
}

function handleUnary(handle: UnaryRoute, stream: ServerStream): void {
  let arrived = false;
  let replied = false;
  stream.onMessage((request) => {
    if (arrived) return;
    arrived = true;
    stream.pause();
    const reply = {
      send(response: Encoded): void {
        if (replied) return;
        replied = true;
        stream.write(response);
        stream.end(0, '');
      },
      fail(code: number, message: string): void {
        replied = true;
        stream.end(code, message);
      },
    };
    try {
      handle(request, stream, reply);
    } catch (error) {
      reply.fail(StatusCode.UNKNOWN, failureText(error));
    }
  });
  stream.onHalfClose(() => {
    if (!arrived) stream.end(StatusCode.UNKNOWN, 'EOF');
  });
}

/** Returns the message that the client gets for a value that a handler threw. */
export function failureText(error: unknown): string {
  return isError(error) ? error.message : String(error);
}

/** Returns gRPC's own message for a path without a handler, which clients may compare with. */
function unimplementedText(routes: Routes, path: string): string {
  const slash = path.lastIndexOf('/');
  if (slash < 1) return `malformed method name: ${JSON.stringify(path)}`;
  const service = path.slice(1, slash);
  for (const known of routes.keys()) {
    if (known.startsWith(`/${service}/`)) return `unknown method ${path.slice(slash + 1)} for service ${service}`;
  }
  return `unknown service ${service}`;
}
