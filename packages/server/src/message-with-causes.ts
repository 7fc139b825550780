import { isError } from '@conclave/wire';

/** Returns the message of an error, followed by the causes that it does not mention, such as a full disk. */
export function messageWithCauses(error: unknown): string {
  if (!isError(error)) return String(error);
  const cause = error.cause === undefined ? '' : messageWithCauses(error.cause);
  return error.message.includes(cause) ? error.message : `${error.message}: ${cause}`;
}
