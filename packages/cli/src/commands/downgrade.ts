import { nameOf, readMembers } from '../cluster/status.ts';
import { patiently } from '../cluster/waiting.ts';
import { type Command, confirmOptions } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';

const nextStep =
  'Wait until "conclave status" shows the target as the STORAGE of every member. Then restart one at a time with the older release.';

export const downgrade: Command<{ version?: string; cancel?: boolean }> = {
  name: 'downgrade',
  summary: 'Prepare a cluster of etcd for a downgrade, or cancel one',
  details: ['Take a backup first. etcd 3.4 has no downgrade. Conclave needs none for its previous release, and refuses it.'],
  examples: [
    ['Check whether a downgrade is possible', 'conclave members downgrade 3.6 --dry-run'],
    ['End a downgrade early', 'conclave members downgrade --cancel'],
  ],
  arguments: { '[version]': 'Version to go back to, such as 3.6' },
  options: { '--cancel': 'End a downgrade that has begun', ...confirmOptions },
  async run({ version, cancel = false }, cli) {
    if ((version === undefined) !== cancel) throw new Failure('usage', 'pass either a version or --cancel');
    try {
      await (version === undefined ? end(cli) : begin(version, cli));
    } catch (error) {
      const { code = '', message } = error as { code?: string; message: string };
      if (code === 'unimplemented') throw new Failure('failed', 'this store has no downgrade, which came with etcd 3.5');
      const reason = message.replace(/^etcdserver: /, '');
      if (code === 'downgrade-in-progress') {
        throw new Failure('failed', reason, nextStep, 'To end it early, run "conclave members downgrade --cancel".');
      }
      if (!code.startsWith('downgrade-version')) throw error;
      throw new Failure('usage', reason, 'For etcd, name the minor version before that of the members, which "conclave status" shows.');
    }
  },
};

async function begin(version: string, cli: Context): Promise<void> {
  const { members } = await readMembers(cli);
  const { maintenance } = await cli.connect();
  const from = await maintenance.validateDowngrade(version, cli.request);
  const plan = `This lets the cluster go back from ${from} to ${version}. Features that ${version} lacks stop working.`;
  if (!(await cli.confirm('Begin the downgrade?', plan, { from, version }))) return;
  await maintenance.enableDowngrade(version, cli.request).catch(async (error: { outcome?: string }) => {
    // etcd 3.5 begins the downgrade without an answer.
    const check =
      error.outcome === 'unknown' ? await maintenance.validateDowngrade(version, cli.request).catch((now) => now.code) : undefined;
    if (check !== 'downgrade-in-progress') throw error;
  });
  const reported = `${version.split('.', 2).join('.')}.`;
  for (const member of members) {
    const late = new Failure(
      'failed',
      `the downgrade has begun, but ${nameOf(member)} has not confirmed it: do not give it the older release yet`,
      nextStep,
    );
    await patiently(
      cli,
      { waitMs: 30_000, activity: `Waiting for ${nameOf(member)}`, isTooEarly: (error) => error === late && member.isReachable },
      async () => {
        if (member.address === null) throw late;
        const { storageVersion } = await maintenance.at(member.address).status(cli.request);
        if (storageVersion?.startsWith(reported) === false) throw late;
      },
    );
  }
  const hasConverted = members.every(({ storageVersion }) => storageVersion !== null);
  cli.show(
    { from, version },
    `The downgrade has begun${hasConverted ? ', and every member has converted its data' : ''}. Restart one member at a time with the release of ${version}.`,
  );
}

async function end(cli: Context): Promise<void> {
  const { maintenance } = await cli.connect();
  if (!(await cli.confirm('Cancel the downgrade?', 'This ends the downgrade. Members of the older release can no longer join.'))) return;
  // The cancellation succeeds without a downgrade too. Members before 3.6 do not tell whether there is one.
  const { members } = await readMembers(cli);
  const wasIdle =
    members.some(({ role, storageVersion }) => role === 'leader' && storageVersion !== null) &&
    members.every(({ downgradeVersion }) => downgradeVersion === null);
  cli.show(
    { version: await maintenance.cancelDowngrade(cli.request) },
    wasIdle ? 'No downgrade was in progress.' : 'The downgrade is cancelled.',
  );
}
