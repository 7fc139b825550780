import { Failure } from '../failure.ts';

export interface PortChoice {
  /** Option that sets the port. */
  readonly option: string;
  readonly given: number | undefined;
  readonly defaultPort: number;
  readonly host: string;
}

/** Listens at the given port. Without one, takes the default port, or any free one if that is in use. */
export async function listenAt<Result>(choice: PortChoice, listen: (port: number) => Promise<Result>): Promise<Result> {
  const { option, given, defaultPort, host } = choice;
  try {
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
