import type { Namespace } from '@conclave/sdk';
import { notGenerator, PolicyView, typeOf } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';
import type { OptionTable } from './options.ts';

export function assertClient(client: Namespace | undefined): asserts client {
  if (client instanceof PolicyView)
    throw invalidArgument(
      'recipes retry by themselves, and must not be stopped by a policy: pass the client, not the result of withPolicy',
    );
  if (typeof client?.list === 'function') return;
  const given: unknown = client;
  const object = typeof Object(given).then === 'function' ? 'a promise: await it' : 'another object';
  const kind = given === null ? 'null' : typeof given === 'object' ? object : typeof given;
  throw invalidArgument(`the first argument must be the client returned by connect, not ${kind}`);
}

/** @param noun description of what has the name, such as `a lock` */
export function toName(given: string, noun: string): string {
  if (given === '') throw invalidArgument(`${noun} needs a name that is not empty`);
  if (typeof given === 'string' && !given.isWellFormed())
    throw invalidArgument(`the name of ${noun} contains half a character: the text was cut in the middle of a character`);
  if (typeof given === 'string') return given;
  if (typeof given === 'bigint' || Number.isFinite(given)) return String(given);
  throw invalidArgument(`${noun} needs a name of type string, not ${given === null ? 'null' : typeof given}`);
}

/** Escapes a name for use as one part of a key, so that `a` and `a/b` never share keys. */
export function namePart(name: string): string {
  return name.replaceAll('%', '%25').replaceAll('/', '%2F');
}

/** Reverses {@link namePart}. */
export function nameOfPart(part: string): string {
  return part.replaceAll('%2F', '/').replaceAll('%25', '%');
}

/** Options of the recipes that follow the store. */
export interface StartOptions {
  /** Maximum time for which the start waits for the store, in milliseconds. Default: the `deadlineMs` of the client. */
  readonly timeoutMs?: number | undefined;
  /**
   * Cancels the start, which then rejects with `cancelled`. Later it has the effect of `close`. A timeout limits only the start, except for shards.
   * Default: none.
   */
  readonly signal?: AbortSignal | undefined;
  /** Returns without waiting for the store, whose content follows when it is reachable. Default: false. */
  readonly lazy?: boolean | undefined;
}

/** Revision as a number, as its digits, or as the result of the change that made it. */
export type RevisionLike = bigint | number | string | { readonly revision: bigint | number | string };

/** Converts a revision or token that may have passed through JSON, or the result of a change. */
export function toRevision(given: RevisionLike, name: string, min: bigint = 1n): bigint {
  const revision = typeof given === 'object' ? given?.revision : given;
  const isInteger =
    typeof revision === 'string' ? /^\d{1,18}$/.test(revision) : typeof revision === 'bigint' || Number.isSafeInteger(revision);
  if (isInteger && BigInt(revision) >= min) return BigInt(revision);
  const shown =
    given !== null && typeof given === 'object' && revision === undefined
      ? `${typeOf(given)} without a revision`
      : String(revision ?? given);
  throw invalidArgument(`${name} must be a revision, as returned by a change or a list, not ${shown}`);
}

/** A body and its options, in either order. */
export type BodyArguments<Body, Options> =
  [body: Body, options: Options] | [options: Options, body: Body] | (undefined extends Options ? [body: Body] : never);

/** Separates options and body, which may be passed in either order, and checks the options. */
export function optionsAndBody<Options extends object, Body extends (held: never) => unknown>(
  table: OptionTable<Options>,
  given: readonly (Options | Body | undefined)[],
): { readonly options: Options; readonly body: Body | undefined } {
  let options: Options | undefined;
  let body: Body | undefined;
  for (const one of given) {
    if (isBody(one)) body = notGenerator(one);
    else if (typeof one === 'object') options = one === null ? options : table.check(one);
    else if (one !== undefined) throw invalidArgument(`expected options or a function to run, not a ${typeof one}`);
  }
  return { options: options ?? table.check(undefined), body };
}

function isBody<Options extends object, Body extends (held: never) => unknown>(given: Options | Body | undefined): given is Body {
  return typeof given === 'function';
}

/** Escapes a name, so that the keys of a service called a/b are not below those of a. */
export function nameInKey(name: string, what: string): string {
  assertName(name, what);
  return namePart(name);
}

export function assertName(name: string, what: string): void {
  if (typeof name !== 'string' || name === '')
    throw invalidArgument(`${what} needs a name ${name === '' ? 'that is not empty' : `of type string, not ${typeof name}`}`);
  // UTF-8 cannot represent a lone surrogate, so two such names could share a key.
  if (!name.isWellFormed()) throw invalidArgument(`the name of the ${what} is not valid Unicode`);
}
