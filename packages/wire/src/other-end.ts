import { connect, isIP, type Socket } from 'node:net';
import { connect as connectSecurely } from 'node:tls';
import { ErrorCode, errorName } from './http2/frames.ts';
import { patientTimer } from './patient-timer.ts';
import type { Runtime } from './runtime.ts';

/** Limit in milliseconds for the server to show which protocol it uses. */
const probeTimeoutMs = 500;

/** The start of an HTTP/2 connection: the client preface and an empty SETTINGS frame. */
const clientPreface = Buffer.concat([Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'), Buffer.from([0, 0, 0, 4, 0, 0, 0, 0, 0])]);
const settingsFrame = 4;

/** Errors of a server that accepted the connection but did not respond as expected. They do not tell the cause. */
const ambiguousFailure =
  /^(Protocol error|Failed to connect)$|socket disconnected|socket hang up|ECONNRESET|EPIPE|wrong version number|no application protocol/;

const isWebServer = 'a web server answered instead of etcd: check host and port';

/**
 * Finds out why the server at `address` did not understand this client, by probing it with other protocols.
 *
 * @param isSecure whether the failed attempt used TLS.
 * @param failure the error of that attempt.
 * @returns a message with the probable cause and what to change, or `failure` if the cause is unknown.
 */
export async function explainFailure(runtime: Runtime, address: string, isSecure: boolean, failure: string): Promise<string> {
  if (!ambiguousFailure.test(failure)) return failure;
  if (/no application protocol/.test(failure)) return isWebServer;
  const answer = await firstBytes(runtime, dial(address), clientPreface);
  if (/^HTTP\//.test(answer.toString('latin1'))) return isWebServer;
  if (isSecure) {
    const isPlain = answer.length > settingsFrame && answer[3] === settingsFrame;
    return isPlain ? `the server does not use TLS: connect to http://${address} without the option tls` : failure;
  }
  return (await speaksTls(runtime, address)) ? `the server requires TLS: connect to https://${address}` : failure;
}

/** Returns the reason for a connection that the server ended with GOAWAY. It contains the debug data, such as `too_many_pings`. */
export function explainGoaway(code: number, debugData: string): string {
  const said = debugData.slice(0, 200).replace(/[^ -~]/g, '?');
  if (said === '' && code === ErrorCode.NO_ERROR) return 'connection lost';
  return `connection lost: the server sent GOAWAY with ${errorName(code)}${said === '' ? '' : ` (${said})`}`;
}

function dial(address: string): Socket {
  if (address.startsWith('unix:')) return connect(address.slice('unix:'.length));
  const [, v6, name, port] = /^(?:\[([^\]]+)\]|([^:]*)):(\d+)$/.exec(address) ?? [];
  return connect({ host: v6 ?? name, port: Number(port) });
}

/** Returns the first bytes that the server sends after `hello`, or none if it closes the connection or stays silent. */
function firstBytes(runtime: Runtime, socket: Socket, hello: Buffer): Promise<Buffer> {
  return new Promise((resolve) => {
    const end = (bytes: Buffer): void => {
      timer.cancel();
      socket.destroy();
      resolve(bytes);
    };
    const timer = patientTimer(runtime, probeTimeoutMs, () => end(nothing), { background: true });
    socket.unref();
    // An error here is a result too. The original failure is already known.
    socket.on('error', () => end(nothing));
    socket.on('close', () => end(nothing));
    socket.once('data', end);
    socket.write(hello);
  });
}

/** Whether the server takes part in a TLS handshake. Certificates are not verified, because no data is sent. */
function speaksTls(runtime: Runtime, address: string): Promise<boolean> {
  const socket = dial(address);
  return new Promise((resolve) => {
    const end = (isSpoken: boolean): void => {
      timer.cancel();
      secured.destroy();
      socket.destroy();
      resolve(isSpoken);
    };
    const timer = patientTimer(runtime, probeTimeoutMs, () => end(false), { background: true });
    socket.unref();
    const host = address.replace(/:\d+$/, '');
    const name = isIP(host) === 0 && !host.startsWith('[') && !host.startsWith('unix:') ? { servername: host } : {};
    const secured = connectSecurely({ socket, host, ...name, ALPNProtocols: ['h2'] });
    secured.on('session', () => end(true));
    secured.on('secureConnect', () => end(true));
    // An untrusted certificate and a TLS alert both prove that a handshake took place.
    secured.on('error', (error: NodeJS.ErrnoException) => end(/CERT|SIGNATURE|ALERT/.test(error.code ?? '')));
    secured.on('close', () => end(false));
  });
}

const nothing = Buffer.alloc(0);
