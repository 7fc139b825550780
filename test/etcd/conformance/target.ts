import type { Connection } from '@conclave/wire';

/** Server settings for cases. Each target translates them to its own options. */
export interface Settings {
  readonly progressNotifyIntervalMs?: number;
  readonly bcryptCost?: number;
  readonly authToken?: string;
  readonly maxTxnOps?: number;
  readonly maxRequestBytes?: number;
}

/** Server under test. */
export interface Target {
  readonly name: string;
  /** etcd release whose behaviour the server implements. */
  readonly version: string;
  /** True for our servers. Only they may differ as listed in differences.ts. */
  readonly isOurs: boolean;
  readonly hasSocket: boolean;
  /** False if the backend never completes a commit. Requests that wait for one would never end. */
  readonly commits: boolean;
  start(settings: Settings): Promise<StartedTarget>;
}

export interface StartedTarget extends AsyncDisposable {
  /** Opens a new connection. The caller closes it. */
  connect(): Connection;
  /** `host:port` for clients; undefined for servers in this process. */
  readonly address: string | undefined;
}
