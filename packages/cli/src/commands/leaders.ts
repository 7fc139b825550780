import type { Contender, ElectionInfo, ElectionList } from '@conclave/recipes/operations';
import { type Command, confirmOptions, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { absenceText } from '../output/absence.ts';
import { line, table, type View } from '../output/layout.ts';
import { asConfirmed, effectOf } from '../output/removal.ts';
import { brief, moment, processName, type Text, tinted } from '../output/text.ts';
import { parseRevision } from '../values.ts';

/** Number of changes of a leader that `--watch` keeps on the screen. */
const timelineMax = 10;

const depose: Command<{ name: string; token?: string }> = {
  name: 'depose',
  summary: 'End the term of a leader, so that the next candidate leads',
  details: ['The leader is told, but its work may go on. A leader in Go is not told. This cannot be undone.'],
  examples: [['Move the leadership away from a host', "conclave leaders depose restocker --reason 'its host is slow'"]],
  arguments: { '<name>': 'Name of the election' },
  options: {
    '--token <token>': { help: 'Depose only the leader with this token', parse: parseRevision },
    ...reasonOption,
    ...confirmOptions,
  },
  complete: completeName,
  async run({ name, token }, cli) {
    const [election] = (await readElection(name, cli)).elections as [ElectionInfo];
    const { leader } = await cli.forPeople(election);
    if (leader === null) throw new Failure('conflict', `the election "${name}" has no leader: the key "${election.blockedBy}" blocks it`);
    if (token !== undefined && token !== leader.token)
      throw new Failure('conflict', `the leader of "${name}" has the token ${leader.token}, not ${token}, so nothing was changed`);
    const ops = await cli.operations();
    const preview = await ops.leaders.depose(name, { token: leader.token, preview: true, ...cli.request });
    const plan = [
      line('This ends the term of ', labelOf(leader), ` in "${name}".`),
      effectOf(await cli.forPeople(preview), 'leader', labelOf),
    ];
    if (!(await cli.confirm('Depose it?', plan, { election, preview }))) return;
    const changed = await ops.leaders.depose(name, { token: leader.token, ...asConfirmed(preview, cli), ...cli.change });
    cli.show(changed, [line('Deposed ', labelOf(leader), ` in "${name}".`), effectOf(await cli.forPeople(changed), 'leader', labelOf)]);
  },
};

export const leaders: Command<{ name?: string; prefix?: string[] }> = {
  name: 'leaders',
  summary: 'Show who leads each election, and the candidates',
  details: [
    'Past leaders are not recorded: --watch and the screen Leaders of "conclave ui" list the changes that they see. Each new leader has a higher token.',
    'A Go client shows only the value with which it campaigns. So may a process with an older role. An election without values may be a lock of a Go client.',
  ],
  examples: [
    ['Who leads?', 'conclave leaders'],
    ['Does the leader keep changing?', 'conclave leaders restocker --watch'],
  ],
  arguments: { '[name]': 'Show the candidates of this election' },
  options: { '--prefix <prefix>': { help: 'List only names that begin with this', isRepeatable: true }, ...watchOption },
  verbs: [depose],
  complete: completeName,
  async run({ name, prefix }, cli) {
    if (name !== undefined && prefix !== undefined) throw new Failure('usage', 'pass a name or --prefix, not both');
    const ops = await cli.operations();
    const timeline = timelineOf((await cli.connect()).runtime);
    // A process is named a moment after its candidacy, which a piped watch would print as a second change of the leader.
    const showsProcess = cli.options.watch !== true || cli.terminal.canRedraw();
    await cli.list({
      read: () => (name === undefined ? ops.leaders.list({ prefix, ...cli.request }) : readElection(name, cli)),
      watch: () => ops.leaders.watch({ name, prefix }),
      view: ({ elections, absent = [] }) => [
        name === undefined ? overview(elections, showsProcess) : queue(name, elections[0]),
        absent.map((absence) => line(absenceText(absence, 'election'))),
        cli.terminal.canRedraw() && timeline(elections),
      ],
    });
    if (name !== undefined && cli.options.watch !== true && cli.options.json !== true)
      cli.terminal.say(
        'The store keeps no times of leaders. To see changes from now on, add --watch, or keep the screen Leaders of the dashboard open.',
      );
  },
};

/** Returns the list with exactly this election. */
async function readElection(name: string, cli: Context): Promise<ElectionList> {
  const ops = await cli.operations();
  const list = await ops.leaders.list({ name, ...cli.request });
  if (list.elections.length > 0) return list;
  if (list.absent !== undefined)
    throw new Failure(
      'not-found',
      `the election "${name}" has lost all its candidates`,
      '"conclave doctor" shows the last one, and the cure.',
    );
  if (list.problems[0] !== undefined) throw new Failure('denied', list.problems[0].message);
  if ((await ops.locks.list({ name, ...cli.request })).locks.length > 0)
    throw new Failure('not-found', `"${name}" is a lock`, '"conclave locks" lists those.');
  throw notFound('election', name, await completeName([], cli), 'An election exists only while it has a candidate.');
}

async function completeName(typed: readonly string[], cli: Context): Promise<string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).leaders.list(cli.request)).elections.map(({ name }) => name);
}

function labelOf(one: Contender): Text {
  if (one.process === null) return valueText(one);
  return one.value === '' ? processName(one.process) : [valueText(one), ' of ', processName(one.process)];
}

function valueText({ value }: Contender): Text {
  return value === '' ? tinted('dim', '(no value)') : brief(value);
}

function overview(elections: readonly ElectionInfo[], showsProcess: boolean): View {
  const rows = elections.map(({ name, leader, candidates, blockedBy }) => [
    name,
    leader === null ? tinted('bad', `blocked by the key ${blockedBy}`) : valueText(leader),
    candidates.length,
    leader?.token ?? null,
    ...(showsProcess ? [leader && processName(leader.process)] : []),
  ]);
  return table(['ELECTION', 'LEADER', 'WAITING', 'TOKEN', ...(showsProcess ? ['PROCESS'] : [])], rows, 'No election has a candidate.');
}

function queue(name: string, election: ElectionInfo | undefined): View {
  if (election === undefined) return `The election "${name}" has no candidate.`;
  const row = (place: Text, one: Contender): Text[] => [place, one.value || valueText(one), one.token, one.lease, processName(one.process)];
  const waiting = election.candidates.map((candidate, at) => row(`candidate ${at + 1}`, candidate));
  return [
    election.blockedBy !== null && tinted('bad', `Nobody leads while the key "${election.blockedBy}" exists.`),
    table(
      ['PLACE', 'VALUE', 'TOKEN', 'LEASE', 'PROCESS'],
      election.leader ? [row(tinted('good', 'leader'), election.leader), ...waiting] : waiting,
    ),
  ];
}

/** Returns a function that notes each change of a leader since its first call, and shows the latest ones. */
function timelineOf(clock: { wall(): number }): (elections: readonly ElectionInfo[]) => View {
  let known: Map<string, Contender | null> | undefined;
  const seen: { readonly at: string; readonly name: string; readonly leader: Contender | null }[] = [];
  return (elections) => {
    const now = new Map(elections.map(({ name, leader }) => [name, leader]));
    for (const name of known === undefined ? [] : new Set([...known.keys(), ...now.keys()]))
      if (known?.get(name)?.token !== now.get(name)?.token)
        seen.unshift({ at: new Date(clock.wall()).toISOString(), name, leader: now.get(name) ?? null });
    known = now;
    seen.splice(timelineMax);
    const rows = seen.map(({ at, name, leader }) => [moment(at), name, leader === null ? tinted('warn', 'nobody') : labelOf(leader)]);
    return rows.length > 0 && ['', table(['CHANGED', 'ELECTION', 'NEW LEADER'], rows)];
  };
}
