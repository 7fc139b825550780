import type { IncomingMessage } from 'node:http';
import { StatusCode } from '@conclave/protocol';
import { createWebSocketStream, type WebSocket, WebSocketServer } from 'ws';
import { startCall } from './gateway.ts';
import type { Exchange, GatewayHost } from './gateway-call.ts';
import { gatewayError } from './gateway-error.ts';
import { jsonFactor } from './json-requests.ts';

/** Unsent bytes from which a writer waits. */
const bufferedBytesMax = 64 * 1024;

/** Serves one call of the JSON gateway over a WebSocket. `head` holds the bytes that followed the handshake. */
export function serveWebSocket(host: GatewayHost, request: IncomingMessage, head: Buffer): void {
  const server = new WebSocketServer({
    noServer: true,
    autoPong: false,
    maxPayload: jsonFactor * host.maxReceiveBytes,
    handleProtocols: (protocols) => protocols.has('Bearer') && 'Bearer',
  });
  // Browsers cannot set headers on a WebSocket, so they pass the token as a subprotocol.
  const token = /^Bearer,\s*(.+)/.exec(request.headers['sec-websocket-protocol'] ?? '')?.[1];
  if (token !== undefined) request.headers.authorization = token;
  server.handleUpgrade(request, request.socket, head, (socket) => {
    answerPings(socket);
    startCall(host, request, (isStream) => exchangeOn(socket, isStream));
  });
}

/** Keeps at most one pong unsent, and then answers only the latest ping (RFC 6455, section 5.5.3). */
function answerPings(socket: WebSocket): void {
  let latest: Buffer | undefined;
  const answer = (ping: Buffer): void =>
    socket.pong(ping, false, () => {
      if (latest === ping) latest = undefined;
      if (latest !== undefined) answer(latest);
    });
  socket.on('ping', (ping) => {
    if (latest === undefined) answer(ping);
    latest = ping;
  });
}

function exchangeOn(socket: WebSocket, isStream: boolean): Exchange {
  const input = createWebSocketStream(socket);
  // An error closes the socket, which cancels the call.
  input.on('error', () => undefined);
  return {
    input,
    write(text, fin) {
      const sent = new Promise<void>((resolve) => socket.send(text, { fin }, () => resolve()));
      return socket.bufferedAmount < bufferedBytesMax ? undefined : sent;
    },
    end(status) {
      if (status.code !== StatusCode.OK) socket.send(JSON.stringify(gatewayError(status, isStream).body));
      socket.close(1000);
    },
    abort: () => socket.terminate(),
    onClose: (listener) => void socket.once('close', listener),
  };
}
