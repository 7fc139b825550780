import { type Mutant, simulatedWith } from './mutant.ts';

const folder = 'packages/recipes/src/jobs';

/** Bugs in `schedule`, one for each promise: a time runs once, runs do not overlap, and no due run is lost. */
export const jobMutants: readonly Mutant[] = [
  {
    name: 'job-repeated-after-its-end',
    origin: 'a process that is closing does not record the end of its run, so the next one repeats a run that has succeeded',
    edits: [
      {
        file: `${folder}/worker.ts`,
        find: "    if (held.isHeld || run.result !== 'interrupted') {",
        replace: "    if (job.lifetime.isClosing) return false;\n    if (held.isHeld || run.result !== 'interrupted') {",
      },
    ],
    finders: [simulatedWith('schedule', 20)],
  },
  {
    name: 'job-unlocked-before-its-body-ended',
    origin: 'an attempt counts as ended as soon as its signal aborts, so the next run starts beside a body that goes on',
    edits: [
      {
        file: `${folder}/call-body.ts`,
        find: 'await held.resultOf(body(withSignal(held, signal)))',
        replace:
          "await Promise.race([body(withSignal(held, signal)), new Promise((resolve) => signal.addEventListener('abort', resolve))])",
      },
    ],
    finders: [simulatedWith('schedule', 30)],
  },
  {
    name: 'job-missed-time-forgotten-at-start',
    origin: 'a process that starts does not make up for a time that was due while no process was running',
    edits: [{ file: `${folder}/planner.ts`, find: "if (settings.missed !== 'skip') this.#due ??= latest;", replace: '' }],
    finders: [simulatedWith('schedule', 30)],
  },
];
