const sliceMs = 1_000;
const slicesMax = 20;
/** Slices in a row without a gain after which the code counts as optimised. */
const steadySlices = 3;
const gainMin = 0.03;

/** Repeats a load in slices of a second until the cost per call stops falling. V8 has then optimised the code. */
export async function warmUp(costOf: (ms: number) => Promise<number>): Promise<void> {
  let least = Number.POSITIVE_INFINITY;
  for (let slice = 0, steady = 0; slice < slicesMax && steady < steadySlices; slice++) {
    const cost = await costOf(sliceMs);
    steady = cost < least * (1 - gainMin) ? 0 : steady + 1;
    least = Math.min(least, cost);
  }
}

/** Calls after which V8 has optimised the code that runs once for each batch. */
const singleCalls = 15_000;
const singleSlicesMax = 45;

/**
 * Repeats a load of one call at a time. A concurrent load has too few batches to warm up the code for this one, and its cost falls
 * too slowly for {@link warmUp} to notice.
 */
export async function warmUpSingleCalls(perform: (ms: number) => Promise<{ readonly operations: number }>): Promise<void> {
  for (let slice = 0, calls = 0; slice < singleSlicesMax && calls < singleCalls; slice++) calls += (await perform(sliceMs)).operations;
}
