import { hostname } from 'node:os';
import { basename } from 'node:path';
import type { Identity, Namespace } from '@conclave/sdk';

/** Process that holds a lock, runs a job, is registered or has made a change. */
export interface ProcessInfo {
  readonly application: string;
  readonly host: string;
  readonly pid: number;
  /** Version of the application. Missing if it is not known, and in the keys of locks and semaphores. */
  readonly applicationVersion?: string;
  /** User as which its client has logged in. Missing without a password, and in the records of releases up to 0.3.0. */
  readonly user?: string;
}

/** Matches the default name of a process that `node` has started without npm. Unrelated programs share such names, as `index.js`. */
export const scriptName: RegExp = /\.[cm]?[jt]sx?$|^node$/;

const nameCharactersMax = 255;
let host: string | undefined;

/** Returns the process as the client names it, or undefined if its option `identity` is false. */
export function processOf(client: Namespace): ProcessInfo | undefined {
  const identity = client.context.identity;
  if (identity === false) return undefined;
  host ??= hostname();
  const { env, argv, pid } = process;
  const application = identity?.application ?? (env['OTEL_SERVICE_NAME'] || env['npm_package_name'] || basename(argv[1] ?? 'node'));
  const info = { application: application.slice(0, nameCharactersMax), host: identity?.host ?? host, pid: identity?.pid ?? pid };
  return withDetails(info, versionOf(identity), client.context.username);
}

function versionOf(identity: Identity | undefined): string | undefined {
  const { env } = process;
  const ofTelemetry = /(?:^|,)\s*service\.version=([^,\s]+)/.exec(env['OTEL_RESOURCE_ATTRIBUTES'] ?? '')?.[1];
  // A program that names itself may be a tool, which npm has started for another package.
  return identity?.version ?? ofTelemetry ?? (identity?.application === undefined ? env['npm_package_version'] : undefined);
}

function withDetails(info: { -readonly [Field in keyof ProcessInfo]: ProcessInfo[Field] }, version: unknown, user: unknown): ProcessInfo {
  if (typeof version === 'string' && version !== '') info.applicationVersion = version.slice(0, nameCharactersMax);
  if (typeof user === 'string' && user !== '') info.user = user.slice(0, nameCharactersMax);
  return info;
}

/** Returns the process that a record of the store names in its fields `application`, `host` and `pid`, or null. */
export function processIn(record: unknown): ProcessInfo | null {
  const { application, host: name, pid, applicationVersion, user } = Object(record) as Partial<ProcessInfo>;
  if (typeof application !== 'string' || typeof name !== 'string' || !Number.isSafeInteger(pid)) return null;
  const info = { application: application.slice(0, nameCharactersMax), host: name.slice(0, nameCharactersMax), pid: pid as number };
  return withDetails(info, applicationVersion, user);
}

/** Returns a time of a record in the form of `toISOString`, or null if it is none. */
export function timeIn(given: unknown): string | null {
  return typeof given === 'string' ? new Date(given).toJSON() : null;
}

/** Returns a text for messages, such as `cart on web-3, pid 41`. Quotes names with unusual characters, which come from the store. */
export function describeProcess({ application, host: name, pid }: ProcessInfo): string {
  const quoted = (text: string): string => (/^[\w@./:-]+$/.test(text) ? text : JSON.stringify(text));
  return `${quoted(application)} on ${quoted(name)}, pid ${pid}`;
}
