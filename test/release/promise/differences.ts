import type { Version } from '../versions.ts';
import type { Difference } from './verdict.ts';

type ByVersion<T> = Readonly<Partial<Record<Version, readonly T[]>>>;

function all(wrong: string, tests: readonly (readonly [file: string, test: string])[]): Difference[] {
  return tests.map(([file, test]) => ({ file, test, wrong }));
}

const correctedIn030: readonly Difference[] = [
  {
    file: 'packages/recipes/src/followers-warnings.test.ts',
    test: 'is named in a warning after 30 s without the store, and does not hide a missing permission',
    wrong: 'A service with a cache did not start once its user had lost a permission, although it did in the release before.',
  },
  {
    file: 'packages/recipes/src/queue/queue.test.ts',
    test: 'retries with growing waits, then keeps a dead letter, which counts towards the limit',
    wrong: 'An add with the id of a dead letter had the same result as a harmless duplicate. The result now has a state.',
  },
  {
    file: 'packages/recipes/src/queue/queue.test.ts',
    test: 'adds that overlap share one count',
    wrong: 'Adds that began together each sent the same read. They now share it.',
  },
  {
    file: 'packages/recipes/src/services/services-trouble.test.ts',
    test: '50 registrations are back within 2 s after an outage of three TTLs (the server is down)',
    wrong: 'Each registration took a new lease although the store still had its own. In a large fleet, those writes made others expire.',
  },
  {
    file: 'test/cli/recipes.test.ts',
    test: 'creates, rolls out, kills, evaluates and copies flags',
    wrong: 'The history called a flag "on 100%" that was on only within a rule.',
  },
  {
    file: 'test/e2e/session-late.test.ts',
    test: 'needs no further conditions on a lease without a session',
    wrong: 'A proclamation did not compare the last revision of its key, so a late copy replaced a newer value.',
  },
  ...[
    'a warm client takes and releases a lock in two calls, and finds a taken one in one',
    'a lease is not reused for another TTL, after a third of its TTL, or if its TTL is above a minute',
    'a reused lease is renewed as early as any other',
    'a hand-over within one client costs a fixed number of calls, however many wait',
    'a hand-over within two clients costs a fixed number of calls, however many wait',
  ].map((test) => ({
    file: 'test/e2e/idle-leases.test.ts',
    test,
    wrong: 'A lease was reused although its holder had read the key, which names it. Keys that were put on it outlived the lock.',
  })),
  ...all('A misspelt option was refused here, and caused a warning in other recipes. Now all of them warn.', [
    ['packages/recipes/src/barrier/barrier.test.ts', 'refuses wrong arguments of barriers and latches, and needs no client when fixed'],
    ['packages/recipes/src/counter/counter.test.ts', 'refuses wrong arguments of counters and ids before anything is written'],
    ['packages/recipes/src/rate-limit/rate-limit.test.ts', 'refuses wrong arguments of a rate limit, and needs no client when fixed'],
    ['packages/recipes/src/jobs/jobs.test.ts', 'once() and schedule() reject invalid arguments'],
    ['packages/recipes/src/queue/queue.test.ts', 'refuses wrong arguments before it sends anything'],
    ['test/e2e/semaphore.test.ts', 'a semaphore refuses the options { limit: 3, timeout: 5 } without a call'],
    ['test/e2e/read-write-lock.test.ts', 'read and write locks need a body, refuse unknown options, and can be fixed'],
    ['packages/recipes/src/config/config-start.test.ts', 'a misspelt option'],
    ['packages/recipes/src/flags/flags-start.test.ts', 'a misspelt option'],
    ['packages/recipes/src/config/config-sources.test.ts', 'rejects {"report":{"schema":{}}}'],
    ['packages/recipes/src/services/health-check.test.ts', 'is rejected with {"health":{"check":"/","interval":5}}'],
    ['packages/recipes/src/services/services-calls.test.ts', 'invalid options are rejected with a suggestion'],
    ['test/frameworks/register-server.test.ts', 'refuses the options {"zoone":"a"}, and leaves no listener for signals'],
    ['test/frameworks/adapters.test.ts', 'refuses wrong options, and says \'did you mean "weight"\''],
  ]),
  ...all('A value was refused here, and accepted for the same option in another recipe.', [
    ['packages/recipes/src/services/health-check.test.ts', 'is rejected with {"health":null}'],
    ['packages/recipes/src/services/selection.test.ts', 'is rejected with {"timeoutMs":0}'],
    ['packages/recipes/src/config/config-start.test.ts', 'invalid arguments of its methods'],
    [
      'packages/recipes/src/jobs/attempts.test.ts',
      'schedule() rejects the options {"retryDelayMs":5,"maxRetryDelayMs":4} and writes nothing',
    ],
  ]),
  ...all('The message about an option differed from that of other recipes.', [
    ['packages/recipes/src/core/journal.test.ts', 'refuses bad options with their cure, and fails when the store is down'],
    ['packages/recipes/src/services/health-check.test.ts', 'is rejected with {"timeoutMs":-1}'],
    ['packages/recipes/src/recipes-arguments.test.ts', 'a misspelt option causes one warning with the correct name'],
    ['packages/recipes/src/jobs/attempts.test.ts', 'schedule() rejects the options {"retries":-1} and writes nothing'],
    ['packages/recipes/src/jobs/attempts.test.ts', 'schedule() rejects the options {"retries":"3"} and writes nothing'],
  ]),
  {
    file: 'packages/recipes/src/jobs/operations.test.ts',
    test: 'bad input is rejected with its cure, and writes nothing',
    wrong: 'A message recommended watchJob, although the other operations call it watchOne.',
  },
  ...all('An issue lacked the code and the message that the issues of other recipes have.', [
    [
      'packages/recipes/src/config/config.test.ts',
      'keep their last valid value when an invalid one is written, and report it with layer, path and reason',
    ],
    ['packages/recipes/src/flags/flags.test.ts', 'that are invalid are reported, and do not affect others'],
  ]),
];

const correctedAfter030: readonly Difference[] = [
  {
    file: 'packages/sdk/src/watch/relist.test.ts',
    test: 'reads the keys again if their revision is compacted between two pages',
    wrong: 'The watch began at the revision of its second read, and so skipped writes that followed the subscription.',
  },
  ...all('A view took the progress of its own member for proof, although that member could be behind. It now asks a quorum.', [
    ['packages/sdk/src/view/view.test.ts', 'becomes silent without confirmations from the server, and synced with the next one'],
    ['packages/sdk/src/view/view.test.ts', 'stays disconnected after an interruption until the server confirms that nothing is missing'],
    ['packages/sdk/src/view/view.test.ts', 'stops additional progress requests after a timeout'],
  ]),
  ...all('A client waited too long for a silent member. It now hedges and probes after a timeout that follows the store.', [
    ['packages/sdk/src/connection/breaker.test.ts', 'sends a read to a third endpoint when the second is slow too'],
    ['packages/sdk/src/connection/breaker.test.ts', 'hedges a tenth of the calls when all members are slow, after a reserve of twenty'],
  ]),
  {
    file: 'packages/sdk/src/watch/watch.test.ts',
    test: 'closes the stream with the last watch',
    wrong: 'A client took its own stalls for a slow store. The test counts the background timer that detects them, which lasts 25 ms.',
  },
];

const ofPresenceIn030: readonly Difference[] = all(
  'The store had no key that named a dead process or a candidate, so the doctor missed crash loops, and a leader had no process.',
  [
    [
      'packages/recipes/src/doctor/absence-faults.test.ts',
      'reports the death of the last process until it is forgotten, and stays one key',
    ],
    [
      'packages/recipes/src/waitlist/contend.test.ts',
      "'campaign' with a timeoutMs of 0 names the holder of a taken place, and gets a free one",
    ],
  ],
);

const ofLoginIn030: Difference = {
  file: 'packages/sdk/src/connection/password-login.test.ts',
  test: 'is repeated ever more seldom while working members keep timing out',
  wrong: 'A login paused for up to two minutes after a stalled disk had recovered. Now it pauses that long only while probes are slow.',
};

const ofImportIn030: Difference = {
  file: 'test/cli/secrets.test.ts',
  test: 'flags import shop - --dry-run hides the secret, which --json keeps',
  wrong: 'The preview of an import printed secrets with --json, and so put them into the logs of a pipeline.',
};

const ofCopiesIn040 = all('A slow write was sent again without evidence that it was lost, which kept a busy store overloaded.', [
  // The mocked members of these two never answer a read, and so look like an overloaded store even after their election.
  ['packages/sdk/src/kv/once-commit.test.ts', '30 writes succeed although the members drop each grant during an election of 2 s'],
  ['packages/sdk/src/kv/once-commit.test.ts', '30 writes succeed although the members drop each transaction during an election of 2 s'],
]);

const sickMember = 'test/product/e2e/sick-member.slow.test.ts';
const ofSlowDisksIn040: readonly Difference[] = ['leader', 'follower'].flatMap((role) => [
  ...all(
    'A member with a slow disk refused a client that could reach no other member.',
    [1000, 2000].map((ms) => [sickMember, `makes a '${role}' stand aside whose flushes take ${ms} ms, and costs no lease`]),
  ),
  {
    file: sickMember,
    test: `ends a write in flight at a ${role} with an unknown outcome`,
    wrong: 'A write failed after 1.2 s, long before its deadline, so a short pause of the disk failed writes that were stored.',
  },
]);

const ofFailedLeaderIn050: Difference = {
  file: 'packages/recipes/src/election/lead-errors.test.ts',
  test: 'a rejected lead counts as absent until a clean end: a close',
  wrong: 'A leader that failed at each start and closed its client counted as stopped on purpose, so the doctor missed that nobody led.',
};

const ofGuessedRefusalsIn050 = all(
  'Without evidence, a new process took a whole transaction for refused. A deploy with a stricter schema thus revived retired values.',
  [
    ...[
      'a new process uses all or nothing of a refused change',
      'a new process uses all or nothing of a refused change with a deletion',
      'a refused change stays unused behind more changes than a start replays',
      'if reading the reports fails with permission-denied, a stricter schema starts with 10 EUR',
      'if reading the reports fails with compacted, a stricter schema starts with 10 EUR',
      'a looser schema does not count if it was replaced before the change',
      'a process that overrides the invalid value does not count as having accepted it',
      'a small first change is refused as a whole, unless that leaves no valid settings',
    ].map((test) => ['packages/recipes/src/config/validation/recovery.test.ts', test] as const),
    ...[1, 3, 12].map(
      (seed) => ['packages/recipes/src/followers-agreement.test.ts', `late processes agree with one that saw all (seed ${seed})`] as const,
    ),
  ],
);

const ofPlainValues: Difference = {
  file: 'test/product/cli/flags.test.ts',
  test: 'the preview of an import shows both values and sentences, and deletions',
  wrong: 'The preview of a plain flag named its variant, "fixed", in place of its value.',
};

const ofLostClaimIn060: Difference = {
  file: 'test/product/e2e/expiring-keys.test.ts',
  test: 'stay after a lost response, which rejects with an unknown outcome',
  wrong: 'putIfAbsent rejected although it had written its key, and a repeat returned false. So nobody did the work of that key.',
};

const killedWrong = 'The list of flags said that nobody gets a killed flag. Its callers get their defaults, which may be true.';
const ofKilledFlagIn = (file: string): Difference => ({
  file,
  test: 'creates, rolls out, kills, evaluates and copies flags',
  wrong: killedWrong,
});
const ofKilledFlag = ofKilledFlagIn('test/product/cli/recipes.slow.test.ts');
const ofKilledValues = all(killedWrong, [
  ['test/product/cli/flags.test.ts', 'a value revives no killed flag, also if that was removed'],
  ['test/product/cli/flags.test.ts', 'a kill during the question stops the write of a value'],
]);

/** Tests of each release that must fail today, because they assert a wrong result. A changed default does not belong here. */
export const differences: ByVersion<Difference> = {
  '0.2.0': [...correctedIn030, ...correctedAfter030],
  '0.3.0': [...correctedAfter030, ...ofPresenceIn030, ofLoginIn030, ofImportIn030, ofKilledFlagIn('test/cli/recipes.test.ts')],
  '0.4.0': [...ofCopiesIn040, ...ofSlowDisksIn040, ofPlainValues, ofKilledFlag],
  '0.5.0': [ofFailedLeaderIn050, ...ofGuessedRefusalsIn050, ofPlainValues, ofKilledFlag],
  '0.6.0': [ofPlainValues, ofLostClaimIn060, ofKilledFlag, ...ofKilledValues],
  '0.7.0': [ofKilledFlag, ...ofKilledValues],
};

/** Expects a snapshot, but a leader whose database commits late still has the entries, and sends those. Today's test waits for the commit. */
const awaitingSnapshot = 'a member that lags too far receives a snapshot, writes it to disk';

/** Tests that also fail on their own release, in some runs or setups. No other test belongs here. */
const racing: ByVersion<string> = {
  '0.2.0': [
    // Expects a write to be stored before a command that was started at the same moment has read.
    'shows who is missing at a barrier, and refuses to remove one in use',
    // Takes etcd 3.7 for 3.5.
    'on etcd 3\\.7.*validates, enables and cancels a downgrade',
    // Expect a quick etcd 3.4, which cannot tell when its history has ended.
    'on etcd 3\\.4.*shows the history across deletions',
    'on etcd 3\\.4.*does not bring back a key whose lease has ended',
    awaitingSnapshot,
  ],
  '0.3.0': [awaitingSnapshot],
  '0.4.0': [awaitingSnapshot],
  '0.5.0': [awaitingSnapshot],
  '0.6.0': [awaitingSnapshot],
  '0.7.0': [awaitingSnapshot],
};

const waitingForExpiry = [
  'with simple tokens.*asks the application for another when it expires',
  'with simple tokens.*leases are kept while tokens expire',
];

/** Fails on a busy machine, also with the packages of 0.5.0: a renewal of a lease in the middle of its pause keeps the token valid. */
const pausingBetweenRenewals = ['conclave-server with simple tokens.*leases are kept while tokens expire'];

/** Tests that wait for a simple token to expire, which probes or renewals can keep valid. That breaks no program. They run with JWTs. */
const ofTokensKeptAlive: ByVersion<string> = {
  '0.2.0': waitingForExpiry,
  '0.3.0': waitingForExpiry,
  '0.4.0': pausingBetweenRenewals,
  '0.5.0': pausingBetweenRenewals,
};

/** Tests that expect a choice which was never promised, and which is random today. */
const ofRandomChoices: ByVersion<string> = {
  // Among equally loaded members, the newest got a shard. Since 0.3.0 their random ids decide.
  '0.2.0': ['the first grant of a replaced coordinator changes nothing'],
};

/** Tests that are right, and fail in some runs through a fault of today's packages. Remove an entry with its fault. */
export const openFaults: ByVersion<{ readonly test: string; readonly fault: string }> = {};

/** Returns patterns of the full names of the tests of a release that are not run. */
export function skippedIn(version: Version): string[] {
  const faulty = (openFaults[version] ?? []).map(({ test }) => test);
  return [...[racing, ofTokensKeptAlive, ofRandomChoices].flatMap((list) => list[version] ?? []), ...faulty];
}
