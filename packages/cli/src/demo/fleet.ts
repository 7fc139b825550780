import type { Client } from '@conclave/sdk';

export interface FleetMember {
  readonly name: string;
  readonly service: 'web' | 'cart' | 'payments';
  readonly zone: string;
  readonly version: string;
  readonly tags: readonly string[];
}

export const fleet: readonly FleetMember[] = [
  { name: 'web-1', service: 'web', zone: 'eu-1', version: '3.2.0', tags: ['public'] },
  { name: 'cart-1', service: 'cart', zone: 'eu-1', version: '1.4.2', tags: ['stable'] },
  { name: 'cart-2', service: 'cart', zone: 'eu-2', version: '1.5.0', tags: ['canary'] },
  { name: 'payments-1', service: 'payments', zone: 'eu-1', version: '2.0.1', tags: ['cards', 'invoices'] },
  { name: 'payments-2', service: 'payments', zone: 'eu-2', version: '2.0.1', tags: ['cards'] },
];

/** Message of a process to its parent: a sentence for the terminal, or the port at which it is ready. */
export type Report = { readonly sentence: string } | { readonly port: number };

export interface ShopProcess extends FleetMember {
  readonly client: Client;
  /** Prints a sentence in the terminal of the demo. */
  say(sentence: string): void;
  /** Runs the work again and again in the background, also after it has failed. */
  repeat(pauseMs: number, work: () => Promise<unknown>): void;
}

/** Answers a request with HTML or JSON. An error becomes the status 503. */
export type Answer = (url: URL) => Promise<string | object>;

/** Short, so that the others soon notice a killed process. */
export const ttlSeconds = 5;
