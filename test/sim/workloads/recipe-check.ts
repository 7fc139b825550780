import type { Client } from '@conclave/sdk';
import type { ClientProcess } from '../world/client.ts';

/** Use of a recipe by one process, from its start until it is killed or closed. */
export interface Activity {
  /** Description of the work in progress; empty if there is none. After `stop`, it must become empty. */
  readonly underWay: string;
  /** Starts no new work. */
  stop(): void;
  /** Called when the process was paused or killed, and so cannot act on what it holds. */
  interrupted(): void;
}

/** Specification of a recipe, for one run. Adds each violation to `world.findings`. */
export interface RecipeCheck {
  /**
   * Set if the recipe writes with `once`. Each such write leaves a key for up to ten minutes, so live keys can fill the tiny quotas of
   * a run, and compaction cannot help. The run then waits that long when the faults end, and again when the clients have stopped.
   */
  readonly outgrowsQuota?: boolean;
  /** Returns true for an error that the workload makes a process log on purpose. Any other is a finding. */
  isExpectedError?(message: string): boolean;
  /** Called for each new process of a client. */
  start(process: ClientProcess): Activity;
  /** Called when the faults have ended and the cluster serves, while the processes still work. Has 120 simulated seconds. */
  recovered?(): Promise<void>;
  /** Called when all processes are idle, with a client that has no faults. Has 120 simulated seconds. */
  finish?(client: Client): Promise<void>;
}
