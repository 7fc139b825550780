/** Compares the outcomes of old tests with the list of those that are expected to differ. */

/** The result of a test that ran. */
export interface Outcome {
  readonly file: string;
  /** Its own title, without those of its groups, which name the servers that are installed. */
  readonly test: string;
  readonly isPassed: boolean;
  readonly message: string;
}

/** A test of a release that asserts a wrong result. */
export interface Difference {
  readonly file: string;
  readonly test: string;
  /** The wrong result that was corrected. */
  readonly wrong: string;
}

type Named = Pick<Outcome, 'file' | 'test'>;

const nameOf = ({ file, test }: Named): string => `${file}: ${test}`;

/** Returns the problems of a run on today's packages: failures that are not listed, and listed tests that pass. */
export function problemsToday(outcomes: readonly Outcome[], differences: readonly Difference[]): string[] {
  const listed = new Set(differences.map(nameOf));
  return outcomes.flatMap((outcome) => {
    if (listed.has(nameOf(outcome))) return outcome.isPassed ? [`${nameOf(outcome)}\npasses. Remove it from the differences.`] : [];
    return outcome.isPassed ? [] : [`${nameOf(outcome)}\n${outcome.message.split('\n').slice(0, 8).join('\n')}`];
  });
}

/** Returns the problems of a run on the release itself, where each listed test must pass. */
export function problemsOfRelease(outcomes: readonly Outcome[], differences: readonly Difference[]): string[] {
  const hasPassed = (name: string): boolean => {
    const runs = outcomes.filter((outcome) => nameOf(outcome) === name);
    return runs.length > 0 && runs.every(({ isPassed }) => isPassed);
  };
  return differences
    .map(nameOf)
    .filter((name) => !hasPassed(name))
    .map((name) => `${name}\nis listed, but did not pass on the release itself.`);
}
