import type { ClusterStatus, MemberInfo } from '@conclave/recipes/operations';
import { completeMember, findMember, nameOf, patienceOf, reachCluster, readMembers } from '../cluster/status.ts';
import { patiently } from '../cluster/waiting.ts';
import { type Command, confirmOptions, dryRunOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { line, table } from '../output/layout.ts';
import { count, shellWord, tinted } from '../output/text.ts';
import { parseDuration } from '../values.ts';
import { downgrade } from './downgrade.ts';
import { roleOf } from './status.ts';

const memberArgument = { '<member>': 'Name, id or peer URL of the member' };
const peerUrlsArgument = { '<peer-urls>': { help: 'URLs at which the other members reach it, separated by commas', parse: parsePeerUrls } };

const add: Command<{ name: string; peerUrls: string[]; voter?: boolean }> = {
  name: 'add',
  summary: 'Add a member as a learner, and print the flags to start it with',
  details: [
    'A learner does not count towards a majority. Start it with an empty data dir, and then promote it.',
    'Under conclave serve it only lifts a removal: a new machine joins by itself once it is on the list of peers.',
  ],
  examples: [
    ['Add a fourth member', 'conclave members add m4 http://10.0.0.4:2380'],
    ['Let a removed machine of conclave serve join again', 'conclave members add m5.internal https://m5.internal:2380'],
  ],
  arguments: { '<name>': { help: 'Name that it will be started with', parse: parseName }, ...peerUrlsArgument },
  options: { '--voter': 'Let it vote at once. It counts towards a majority even before it runs', ...confirmOptions },
  async run({ name, peerUrls, voter = false }, cli) {
    const status = await readMembers(cli);
    if (isServe(status)) return await liftRemoval(cli, status, { name, peerUrls, voter });
    // Only the metrics show whether the machines run conclave serve, which would take the new member for the lift of a removal.
    const late = status.problems.find(({ waitedFor }) => waitedFor === 'metrics');
    if (late !== undefined && status.members.every(({ requests }) => requests === null))
      throw new Failure('unavailable', `nothing was changed: ${late.message}`);
    const { members } = status;
    const taken = members.find((member) => member.name === name || member.peerUrls.some((url) => peerUrls.includes(url)));
    if (taken !== undefined) {
      const clash = taken.name === name ? `the name "${name}"` : 'this peer URL';
      throw new Failure(
        'conflict',
        `the member ${taken.id} has ${clash} already`,
        taken.error === null
          ? 'That member is running. Give the new one a name and a peer URL of its own.'
          : `If it has lost its data, or will never start, first run: conclave members remove ${taken.id}`,
      );
    }
    const plan = [
      `This adds ${name} at ${peerUrls.join(', ')} as a ${voter ? 'voting member' : 'learner'}.`,
      voter && marginOf([...members.filter(isVoter), { error: 'not started' }], 'Until it runs,'),
    ];
    if ((voter || cli.options.dryRun === true) && !(await cli.confirm('Add it?', plan, { name, peerUrls, isLearner: !voter }))) return;
    const { cluster } = await cli.connect();
    const added = await reconfigure(cli, members, () =>
      voter ? cluster.add(peerUrls, cli.request) : cluster.addLearner(peerUrls, cli.request),
    );
    const id = added.member.id.toString(16);
    const initialCluster = added.members
      .flatMap((one) => one.peerUrls.map((url) => `${one.id === added.member.id ? name : one.name || one.id.toString(16)}=${url}`))
      .sort()
      .join(',');
    const flags = ['--name', name, '--initial-advertise-peer-urls', peerUrls.join(','), '--initial-cluster', initialCluster];
    flags.push('--initial-cluster-state', 'existing');
    cli.terminal.say(`Added ${name} (${id}). Start it with an empty data dir, its client and listen URLs, and these flags:`);
    cli.show({ id, name, peerUrls, isLearner: !voter, initialCluster, flags }, flags.map(shellWord).join(' '));
    if (!voter) cli.terminal.say(cli.withConnection(`Then run: conclave members promote ${shellWord(name)}`));
  },
};

const promote: Command<{ member: string; wait: number }> = {
  name: 'promote',
  summary: 'Wait until a learner has caught up, and let it vote',
  examples: [['Finish adding a member', 'conclave members promote m4']],
  arguments: memberArgument,
  options: {
    '--wait <duration>': { help: 'Time to wait for it to start and catch up', default: '1m', parse: parseDuration },
    ...dryRunOption,
  },
  complete: completeMember,
  async run({ member: given, wait }, cli) {
    const { cluster } = await reachCluster(cli);
    if (cli.options.dryRun === true) {
      const member = findMember((await readMembers(cli)).members, given);
      const plan =
        member.role === 'learner' ? `This lets ${nameOf(member)} vote once it has caught up.` : `${nameOf(member)} votes already.`;
      return void cli.isDryRun(plan, { member });
    }
    let isNameless = false;
    const isTooEarly = (error: { code?: string }): boolean =>
      error instanceof Failure
        ? isNameless && error.kind === 'not-found'
        : /^(learner-not-ready|unhealthy-cluster)$/.test(error.code ?? '');
    const promoted = await patiently(
      cli,
      { waitMs: wait, activity: `Waiting for ${given} to start and catch up`, isTooEarly },
      async () => {
        const { members } = await readMembers(cli);
        isNameless = members.some(({ name, role }) => name === '' && role === 'learner');
        const member = findMember(members, given);
        if (member.role === 'learner') await cluster.promote(idOf(member), cli.request);
        return member;
      },
    ).catch((error: { code?: string }) => {
      if (error.code !== 'learner-not-ready') throw error;
      throw new Failure(
        'failed',
        `${given} has not caught up with the leader`,
        '"conclave status" shows whether it runs, and its lag. --wait waits longer.',
      );
    });
    const isChanged = promoted.role === 'learner';
    cli.show({ id: promoted.id, isChanged }, `${nameOf(promoted)} ${isChanged ? 'is now a voting member' : 'votes already'}.`);
  },
};

const update: Command<{ member: string; peerUrls: string[] }> = {
  name: 'update',
  summary: 'Change the URLs at which the other members reach a member',
  examples: [['Move a member to TLS', 'conclave members update m1 https://10.0.0.1:2380']],
  arguments: { ...memberArgument, ...peerUrlsArgument },
  options: confirmOptions,
  complete: completeMember,
  async run({ member: given, peerUrls }, cli) {
    const { members } = await readMembers(cli);
    const member = findMember(members, given);
    const plan = [
      `This changes the peer URLs of ${nameOf(member)} from ${member.peerUrls.join(', ')} to ${peerUrls.join(', ')}.`,
      'If it does not listen there, it is cut off from the cluster.',
    ];
    if (!(await cli.confirm('Change them?', plan, { member, peerUrls }))) return;
    await (await cli.connect()).cluster.update(idOf(member), peerUrls, cli.request);
    cli.show({ id: member.id, peerUrls }, `${nameOf(member)} is now reached at ${peerUrls.join(', ')}.`);
  },
};

const remove: Command<{ member: string }> = {
  name: 'remove',
  summary: 'Remove a member for good',
  details: [
    'A member that runs stops by itself. Its data dir can never be used again.',
    'Under conclave serve it keeps the machine out, also with an empty disk, until "conclave members add" lifts the removal. A machine that has lost its disk heals without it.',
  ],
  examples: [
    ['Remove a member of conclave-server that has lost its disk', 'conclave members remove m3'],
    ['Retire a machine of conclave serve', 'conclave members remove m5.internal'],
  ],
  arguments: memberArgument,
  options: confirmOptions,
  complete: completeMember,
  async run({ member: given }, cli) {
    const status = await readMembers(cli);
    const { members } = status;
    const member = findMember(members, given);
    const rest = members.filter((one) => isVoter(one) && one !== member);
    if (rest.length === 0) throw new Failure('usage', `${nameOf(member)} is the only voting member, and cannot be removed`);
    const lift = `conclave members add ${shellWord(member.name || 'NAME')} ${shellWord(member.peerUrls.join(','))}`;
    const bar = isServe(status) && cli.withConnection(`Its machine stays out, also with an empty disk, until you run: ${lift}`);
    const plan = [
      line(`This removes ${nameOf(member)} (`, roleOf(member), `, at ${member.peerUrls.join(', ')}) for good.`),
      bar,
      marginOf(rest, 'Afterwards,'),
    ];
    if (!(await cli.confirm('Remove it?', plan, { member }))) return;
    const { cluster } = await cli.connect();
    try {
      await reconfigure(cli, members, () => cluster.remove(idOf(member), cli.request));
    } catch (error) {
      // A member that removes itself may stop before it answers.
      const now =
        (error as { outcome?: string }).outcome === 'unknown' ? await cluster.members(cli.request).catch(() => undefined) : undefined;
      if (now === undefined || now.some(({ id }) => id === idOf(member))) throw error;
    }
    cli.show({ id: member.id, name: member.name }, `Removed ${nameOf(member)}.`);
    if (bar !== false) cli.terminal.say(bar);
  },
};

const moveLeader: Command<{ member: string }> = {
  name: 'move-leader',
  summary: 'Hand the leadership of the cluster to a member',
  examples: [['Move the leader before its machine is serviced', 'conclave members move-leader m2']],
  arguments: memberArgument,
  options: dryRunOption,
  complete: completeMember,
  async run({ member: given }, cli) {
    const { members, leader } = await readMembers(cli);
    const member = findMember(members, given);
    const client = await cli.connect();
    if (leader === member.id) return cli.show({ leader, isChanged: false }, `${nameOf(member)} leads already.`);
    if (member.role === 'learner') throw new Failure('usage', `${nameOf(member)} is a learner, and cannot lead: promote it first`);
    // The cluster takes no writes while it waits for such a member.
    if (member.error !== null && member.isConnected !== true && (member.version !== null || !member.isReachable))
      throw new Failure('unavailable', `${nameOf(member)} cannot lead now: ${member.error}`);
    if (cli.isDryRun(`This hands the leadership to ${nameOf(member)}.`, { member })) return;
    // Only the leader can hand over.
    const address = members.find(({ id }) => id === leader)?.address;
    if (address && !client.state.endpoints.some((endpoint) => endpoint.address === address)) await client.sync(cli.request);
    await client.maintenance.moveLeader(idOf(member), cli.request);
    cli.show({ leader: member.id, isChanged: true }, `${nameOf(member)} leads now.`);
  },
};

export const members: Command = {
  name: 'members',
  summary: 'List, add, promote and remove the members of the cluster',
  details: ['Change one member at a time. With authentication, changes need the role root.'],
  examples: [
    ['Which members are there?', 'conclave members'],
    ['Add a member', 'conclave members add m4 http://10.0.0.4:2380'],
  ],
  options: watchOption,
  verbs: [add, promote, update, remove, moveLeader, downgrade],
  async run(_, cli) {
    await reachCluster(cli);
    const { cluster } = await cli.operations();
    const rowOf = (one: MemberInfo) => [
      one.name || null,
      one.id,
      roleOf(one),
      one.peerUrls.join(',') || null,
      one.clientUrls.join(',') || null,
    ];
    await cli.list({
      read: () => readMembers(cli),
      watch: () => cluster.watch(patienceOf(cli)),
      view: (status) => table(['NAME', 'ID', 'ROLE', 'PEER URLS', 'CLIENT URLS'], status.members.map(rowOf)),
    });
  },
};

function isServe({ machines = [] }: ClusterStatus): boolean {
  return machines.length > 0;
}

/**
 * Lets a removed machine of `conclave serve` join again. Adding a learner at its address lifts the bar; the machine then replaces that
 * learner with its own.
 */
async function liftRemoval(
  cli: Context,
  { members, machines = [] }: ClusterStatus,
  given: { name: string; peerUrls: string[]; voter: boolean },
): Promise<void> {
  const { urlOf } = await import('@conclave/server/internal/serve');
  const { peerUrls, voter } = given;
  const name = machines.find(({ address }) => given.name === `${address}:2379`)?.address ?? given.name;
  const purpose = 'Under conclave serve, this command only lifts a removal.';
  if (voter) throw new Failure('usage', '--voter is not for conclave serve, whose machines get their vote by themselves', purpose);
  if (members.some((member) => member.name === name || member.peerUrls.some((url) => peerUrls.includes(url)))) {
    throw new Failure('conflict', `${name} is a member already`, `${purpose} A machine that has lost its data rejoins by itself.`);
  }
  if (!machines.some(({ address }) => address === name)) {
    const list = `The list has ${machines.map(({ address }) => address).join(', ')}.`;
    throw new Failure('usage', `${name} is not on the list of peers`, list, `${purpose} A new machine joins once every member lists it.`);
  }
  const url = urlOf(name, 'peer');
  if (peerUrls.join() !== url) throw new Failure('usage', `the peer URL of ${name} is ${url}`);
  if (cli.isDryRun(`This lifts the removal of ${name}.`, { name, peerUrls, isLearner: true })) return;
  const { cluster } = await cli.connect();
  const { member } = await reconfigure(cli, members, () => cluster.addLearner(peerUrls, cli.request));
  cli.show(
    { id: member.id.toString(16), name, peerUrls, isLearner: true, initialCluster: '', flags: [] },
    `Lifted the removal of ${name}. While conclave serve runs there, it joins and gets its vote by itself, in about 15s.`,
  );
}

/** Makes a change of members. The store refuses one until all members have been connected for five seconds. */
async function reconfigure<T>(cli: Context, all: readonly MemberInfo[], change: () => Promise<T>): Promise<T> {
  const isTooEarly = ({ code }: { code?: string }): boolean => code === 'unhealthy-cluster';
  try {
    return await patiently(cli, { waitMs: 8_000, activity: 'Waiting until the members have been connected for 5s', isTooEarly }, change);
  } catch (error) {
    const { code } = error as { code?: string };
    if (code === 'too-many-learners') throw new Failure('conflict', 'the cluster takes no more learners: promote or remove one first');
    if (code !== 'unhealthy-cluster' && code !== 'not-enough-started-members') throw error;
    const absent = all.filter((one) => one.error !== null).map((one) => `${nameOf(one)}: ${one.error}`);
    const cure = 'Start the members that are down, or remove them first.';
    throw new Failure('failed', 'the cluster refuses the change, because it might lose its majority', ...absent, cure);
  }
}

/** Tells how many failures a cluster of these voters survives. */
function marginOf(voters: readonly Pick<MemberInfo, 'error'>[], when: string) {
  const working = voters.filter(({ error }) => error === null).length;
  const spare = working - Math.floor(voters.length / 2) - 1;
  const effect = spare < 0 ? 'takes no writes' : `survives ${spare === 0 ? 'no failure' : count(spare, 'failure')}`;
  return tinted(
    spare < 0 ? 'bad' : 'plain',
    `${when} the cluster has ${working} of ${count(voters.length, 'voting member')} at work, and ${effect}.`,
  );
}

function isVoter({ role }: MemberInfo): boolean {
  return role !== 'learner';
}

function idOf({ id }: MemberInfo): bigint {
  return BigInt(`0x${id}`);
}

function parseName(text: string): string {
  if (text === '' || /[,=\p{Cc}]/u.test(text)) throw new Error('it must not be empty, or have a comma or =');
  return text;
}

function parsePeerUrls(text: string): string[] {
  return text.split(',').map((part) => {
    const url = part.trim().replace(/\/$/, '');
    if (!/^(https?:\/\/[^\s/@]+:\d+|unixs?:\S+)$/.test(url)) throw new Error(`"${part}" is not a URL such as http://10.0.0.4:2380`);
    return url;
  });
}
