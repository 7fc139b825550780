/**
 * Divides a long read into slices, so that it shares the event loop. The caller provides it, because this layer has no clock. A
 * read asks `isSpent` every few rows; when the slice is spent, it continues after `nextSlice`. Slices of at most 2 ms keep
 * heartbeats and small requests on time during a read of a million keys.
 */
export interface Slicer {
  /** Returns true when the current slice has used up its time. */
  isSpent(): boolean;
  /**
   * Resolves in a later turn of the event loop and starts a new slice. Rejects when the caller is gone; the
   * read then ends with the same error.
   */
  nextSlice(): Promise<void>;
}

/** Takes all steps of some work, and pauses as the slicer demands. */
export async function inSlices<T>(steps: Iterator<unknown, T>, slicer: Slicer): Promise<T> {
  for (let step = steps.next(); ; step = steps.next()) {
    if (step.done) return step.value;
    if (slicer.isSpent()) await slicer.nextSlice();
  }
}
