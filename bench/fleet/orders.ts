/** The messages between the benchmark and its worker processes, and the names that both use. */
import tls from 'node:tls';
import type { Message } from './observed-transport.ts';

export type Counts = Record<string, number>;

/** The part of the fleet that one worker runs. The worker gets it as its argument. */
export interface Share {
  /** Folder of the checkout whose built packages the clients use. */
  readonly tree: string;
  readonly endpoints: readonly string[];
  readonly caFile: string;
  readonly services: number;
  /** Numbers of the clients. */
  readonly clients: readonly number[];
  /** Number of clients that start at the same time. */
  readonly atOnce: number;
  /** Makes real clients keep all that they send. */
  readonly isRecording?: boolean;
}

/** The messages of one real client, for the light clients to repeat. */
export interface Recording {
  readonly start: readonly Message[];
  /** Messages that the client repeats at rest. A beat without a message is a ping. */
  readonly beats: readonly Beat[];
  /** Messages that follow a change of the setting, with their time since the change. */
  readonly reaction: readonly { readonly message: Message; readonly delayMs: number }[];
  /** Hexadecimal ids that another client of the same service does not send. */
  readonly ownIds: readonly string[];
}

export interface Beat {
  readonly message: Message | undefined;
  readonly intervalMs: number;
  /** The lease that the message renews, if any. */
  readonly leaseId: bigint | undefined;
}

export type Order =
  | { readonly kind: 'start'; readonly isTicking: boolean }
  | { readonly kind: 'schedule'; readonly isTicking: boolean }
  | { readonly kind: 'learn'; readonly recording: Recording; readonly connections: number }
  | { readonly kind: 'hand over' }
  | { readonly kind: 'report'; readonly setting: number };

/** Counts since the start of the worker. */
export interface Report {
  /** Clients that have carried out the last order to start or to change their schedule. */
  ready: number;
  /** Runs of schedules. */
  runs: number;
  readonly failedStarts: Counts;
  readonly warnings: Counts;
  readonly requests: Counts;
  /** Times since the epoch at which clients received the setting that the order names, in milliseconds. */
  readonly arrivals: readonly number[];
}

export const clientsPerService = 20;
/** The warning that a light client counts once for each lease that it has lost. */
export const lostLease = 'lease lost';

export function serviceName(number: number, services: number): string {
  return `service-${number % services}`;
}

/**
 * Makes this process offer the curve that Node and Go prefer, whatever the system's OpenSSL puts first, so that machines compare.
 * With P-384, a handshake costs several times as much. `CONCLAVE_BENCH_CURVE=auto` keeps the system's choice.
 */
export function chooseCurve(): void {
  tls.DEFAULT_ECDH_CURVE = process.env['CONCLAVE_BENCH_CURVE'] ?? 'X25519';
}

export function credentialsOf(service: string): { readonly username: string; readonly password: string } {
  return { username: service, password: `the password of ${service}` };
}

export function count(counts: Counts, name: string, amount = 1): void {
  counts[name] = (counts[name] ?? 0) + amount;
}

/** Calls `work` for each item, `atOnce` at a time. */
export async function inParallel<T>(items: readonly T[], atOnce: number, work: (item: T) => Promise<void>): Promise<void> {
  const waiting = items.values();
  const drain = async (): Promise<void> => {
    for (const item of waiting) await work(item);
  };
  await Promise.all(Array.from({ length: atOnce }, drain));
}
