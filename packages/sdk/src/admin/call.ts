import type { Init, MethodDescriptor } from '@conclave/protocol';
import { type Procedure, procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { invalidArgument } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { requestOptions } from '../known-options.ts';
import { assertText } from '../kv/text.ts';

/** Describes a read, which is retried until it succeeds or times out. */
export function read<I, O, R>(
  method: MethodDescriptor<I, O, false, false>,
  result: (response: O) => R,
): Procedure<Init<I>, O, undefined, R> {
  return procedure(method, { isRepeatable: true, result });
}

/**
 * Describes a change. It is retried only if the first attempt certainly had no effect; otherwise the outcome is reported as
 * unknown.
 */
export function change<I, O, R>(
  method: MethodDescriptor<I, O, false, false>,
  result: (response: O) => R,
): Procedure<Init<I>, O, undefined, R> {
  return procedure(method, { isRepeatable: false, result });
}

/** Result of changes that return nothing. */
export function nothing(): void {}

const adminOptions = requestOptions('an administrative call');

/** Fields that must be strings. The encoder would write a number as empty, for example a numeric password. */
const textFields: ReadonlySet<string> = new Set(['name', 'password', 'role', 'user', 'version']);

export function request<I extends object, O, R>(
  engine: Engine,
  remote: Procedure<I, O, undefined, R>,
  message: I,
  given: RequestOptions | undefined,
): Promise<R> {
  return settledLater((resolve, reject) => {
    const options = adminOptions.check(given);
    for (const [name, value] of Object.entries(message)) if (textFields.has(name)) assertText(value, name);
    if ('peerUrls' in message && !(Array.isArray(message.peerUrls) && message.peerUrls.every((url) => typeof url === 'string')))
      throw invalidArgument("peerUrls must be a list of URLs, such as ['https://m4:2380']");
    engine.start(remote, message, undefined, options, resolve, reject);
  });
}
