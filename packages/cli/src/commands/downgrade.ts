import { nameOf, readMembers } from '../cluster/status.ts';
import { patiently } from '../cluster/waiting.ts';
import { type Command, confirmOptions } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';

export const downgrade: Command<{ version?: string; cancel?: boolean }> = {
  name: 'downgrade',
  summary: 'Prepare the cluster for the release before, or cancel that',
  details: [
    'Take a backup first. For conclave-server, 3.6 stands for its releases without TLS and users, and 3.7.0-format1 for those of data format 1. etcd 3.4 has no downgrade.',
  ],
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
      if (!code.startsWith('downgrade-version')) throw error;
      throw new Failure(
        'usage',
        `${message.replace(/^etcdserver: /, '')}: name the minor version before that of the members, which "conclave status" shows`,
      );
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
  // A version with a suffix has the minor version of the members.
  const reported = version.includes('-format') ? version : `${version.split('.', 2).join('.')}.`;
  for (const member of members) {
    const late = new Failure(
      'failed',
      `the downgrade has begun, but ${nameOf(member)} has not confirmed it: do not give it the older release yet`,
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
  cli.show({ from, version }, `The downgrade has begun. Restart one member at a time with the release of ${version}.`);
}

async function end(cli: Context): Promise<void> {
  const { maintenance } = await cli.connect();
  if (!(await cli.confirm('Cancel the downgrade?', 'This ends the downgrade. Members of the older release can no longer join.'))) return;
  cli.show({ version: await maintenance.cancelDowngrade(cli.request) }, 'The downgrade is cancelled.');
}
