import type { ConclaveError } from '../errors/conclave-error.ts';

/**
 * State of a view.
 *
 * - `synced`: the server has recently confirmed that the view is up to date.
 * - `stale`: the view shows the store at its revision, and may be behind. It recovers on its own.
 * - `failed`: the server has rejected a request of the view, or an index function threw. The view can no longer be read.
 * - `closed`: the view or its client was closed.
 */
export type ViewState =
  | { readonly state: 'synced' }
  | { readonly state: 'stale'; readonly reason: StaleReason }
  | { readonly state: 'failed'; readonly error: ConclaveError }
  | { readonly state: 'closed' };

/**
 * Reason why a view may be behind.
 *
 * - `listing`: the keys are being read for the first time. This state ends before `client.view` returns the view.
 * - `disconnected`: there is no stream for changes, or a new one has not caught up yet.
 * - `silent`: there is a stream, but the server has not confirmed for `staleAfterMs` that the view is up to date.
 * - `compacted`: the history that the view missed was compacted, or the store was restored, and all keys are being read again.
 */
export type StaleReason = 'listing' | 'disconnected' | 'silent' | 'compacted';
