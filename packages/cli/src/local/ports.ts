import { connect } from 'node:net';
import { Failure } from '../failure.ts';

export interface PortChoice {
  /** Option that sets the port. */
  readonly option: string;
  readonly given: number | undefined;
  readonly defaultPort: number;
  readonly host: string;
}

const probeMs = 200;

/** Listens at the given port. Without one, takes the default port, or any free one if that is in use. */
export async function listenAt<Result>(choice: PortChoice, listen: (port: number) => Promise<Result>): Promise<Result> {
  const { option, given, defaultPort, host } = choice;
  try {
    if (await answers(host, given ?? defaultPort)) throw Object.assign(new Error('the port answers'), { code: 'EADDRINUSE' });
    return await listen(given ?? defaultPort);
  } catch (error) {
    const { code, syscall } = error as NodeJS.ErrnoException;
    if (code === 'EADDRINUSE' && given === undefined) return await listen(0);
    if (code === 'EADDRINUSE') throw new Failure('conflict', `the port ${given} is in use: choose another with ${option}, or 0 for any`);
    if (code === 'EACCES' && syscall === 'listen')
      throw new Failure('denied', `this user may not listen at the port ${given}: choose one above 1023 with ${option}`);
    if (code === 'EADDRNOTAVAIL' || syscall === 'getaddrinfo')
      throw new Failure('usage', `"${host}" is not an address of this machine: --host takes one such as 127.0.0.1, or 0.0.0.0 for all`);
    throw error;
  }
}

/**
 * Returns whether a program answers at a port of loopback. macOS lets a program listen at one address of a port that another has taken
 * for all addresses, as Docker does.
 */
function answers(host: string, port: number): Promise<boolean> {
  const loopback = new Map(Object.entries({ '0.0.0.0': '127.0.0.1', '::': '::1', '::1': '::1', localhost: 'localhost' }));
  const address = /^127(\.\d+){3}$/.test(host) ? host : loopback.get(host);
  if (port === 0 || address === undefined) return Promise.resolve(false);
  return new Promise((resolve) => {
    const socket = connect({ host: address, port, timeout: probeMs });
    const end = (isAnswered: boolean): void => {
      socket.destroy();
      resolve(isAnswered);
    };
    socket.on('connect', () => end(true));
    for (const silence of ['error', 'timeout']) socket.on(silence, () => end(false));
  });
}
