import { beatMs } from './framed-socket.ts';

/** Time limits of the connections between members. */
export interface PeerTimeouts {
  /**
   * Milliseconds for connecting and the handshake. The system repeats a lost SYN after 1, 2 and 4 s, so a new attempt is quicker
   * than a longer wait.
   */
  readonly dialMs: number;
  /** Milliseconds within which an accepted connection must send a hello, or fetch the description of the cluster. */
  readonly helloMs: number;
  /** Beats without data from the other side after which a connection counts as dead. */
  readonly silentBeatsMax: number;
}

/**
 * Returns the limits for an election timeout. Operators raise that for slow networks and slow machines, so the limits grow with
 * it. They never fall below those of the default, one second.
 */
export function peerTimeouts(electionMs: number): PeerTimeouts {
  const ms = Math.max(1_000, electionMs);
  return { dialMs: 2_000 + ms, helloMs: 8_000 + 2 * ms, silentBeatsMax: Math.ceil((2 * ms) / beatMs) };
}
