import { HistoryRecorder, type Operation } from '@conclave/testkit';

type Request = Operation['request'];
type PendingOperation = ReturnType<HistoryRecorder['call']>;

/** Recorder that lets a check follow the requests during the run. */
export class ObservedRecorder extends HistoryRecorder {
  onCall: ((request: Request) => void) | undefined;
  /** Called with the error code of each request that the store has refused. */
  onFailed: ((code: string) => void) | undefined;

  override call(client: number, at: number, request: Request): PendingOperation {
    this.onCall?.(request);
    const pending = super.call(client, at, request);
    const { onFailed } = this;
    if (onFailed === undefined) return pending;
    const failed = (returned: number, code: string): void => {
      pending.failed(returned, code);
      onFailed(code);
    };
    return { ok: pending.ok, failed, unknown: pending.unknown };
  }
}
