import type { Access, AccessKind, AccessResult } from '@conclave/recipes/operations';
import { showPolled } from '../cluster/waiting.ts';
import { type Command, confirmOptions, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { details, table, type View } from '../output/layout.ts';
import { count, shellWord, tinted } from '../output/text.ts';
import { ServiceLogin } from '../service-login.ts';
import { parseAccountName } from './roles.ts';
import { isEnabled } from './users.ts';

const nameArgument = { '<name>': { help: 'Name of the service or person', parse: parseAccountName } };
const filesOption = { '--files <folder>': 'Also write the login and the CA certificate to files, for etcdctl and other languages' };

const processesShownMax = 20;

interface AddInput {
  readonly name: string;
  readonly env?: string[];
  readonly shared?: string[];
  readonly operator?: boolean;
  readonly readOnly?: boolean;
  readonly files?: string;
}

const add: Command<AddInput> = {
  name: 'add',
  summary: 'Give a service or a person a narrow role, and print its URL',
  details: [
    'A service may register itself, find all services, read its settings and all flags, and use the other recipes under its own name.',
    'If you repeat the command, the role gets exactly what the options say, and the password stays.',
  ],
  examples: [
    ['Give a service access', 'conclave access add cart --env prod'],
    ['Let it also use the locks, jobs and queues named orders or orders/…', 'conclave access add cart --env prod --shared orders'],
    ['Give a person access to everything but users and members', 'conclave access add ada --operator'],
  ],
  arguments: nameArgument,
  options: {
    '--env <name>': { help: 'Environment of its settings. Default: default', isRepeatable: true },
    '--shared <name>': { help: 'Further name for locks, jobs and the kit', isRepeatable: true },
    '--operator': 'Allow reading and changing all keys',
    '--read-only': 'Allow reading all keys, including secret settings',
    ...filesOption,
    ...reasonOption,
    ...confirmOptions,
  },
  async run(input, cli) {
    const { name, files } = input;
    const options = { kind: kindOf(input), environments: input.env, shared: input.shared, ...cli.change };
    const { access } = await cli.operations();
    const plan = await access.add(name, { ...options, preview: true });
    const login = plan.access.users.length === 0 ? await ServiceLogin.prepare(cli, name, files) : undefined;
    if (login === undefined && files !== undefined)
      throw new Failure('conflict', `the password of "${name}" cannot be read again, so no files can be written`, rotateHint(name, files));
    const { granted, revoked } = plan;
    const data = { access: plan.access, granted, revoked };
    const isAgreed = revoked.length > 0 ? await cli.confirm('Change the role?', planOf(plan), data) : !cli.isDryRun(planOf(plan), data);
    if (!isAgreed) return;
    const result = await access.add(name, options);
    if (result.credentials === null) {
      const change = `gained ${count(granted.length, 'permission')} and lost ${revoked.length}`;
      cli.terminal.say(
        `The role of "${name}" ${granted.length + revoked.length === 0 ? 'is up to date' : change}. Its URL stays the same.`,
        cli.withConnection(`If that is lost, run: conclave access rotate ${shellWord(name)}`),
      );
      cli.show({ ...data, url: null, files: [] }, false);
    } else await handOver(result, login ?? (await ServiceLogin.prepare(cli, name, files)), cli);
    if (result.credentials !== null && result.credentials.username !== name) await explainNamesake(result.access, cli);
    if ((await isEnabled(cli)) === false)
      cli.terminal.warn(cli.withConnection('authentication is off, so any client may still do anything: run "conclave auth enable"'));
  },
};

const list: Command = {
  name: 'list',
  summary: 'List the services and people that have access',
  examples: [['Who has access?', 'conclave access list']],
  options: watchOption,
  run: (_, cli) => showList(cli),
};

const rotate: Command<{ name: string; finish?: boolean; files?: string }> = {
  name: 'rotate',
  summary: 'Replace a password without an outage',
  details: ['The first step adds a second user with the same role. Deploy its URL, and then remove the first user with --finish.'],
  examples: [
    ['Print a URL with a new password', 'conclave access rotate cart'],
    ['Remove the old password', 'conclave access rotate cart --finish'],
  ],
  arguments: nameArgument,
  options: { '--finish': 'Remove the old user', ...filesOption, ...reasonOption, ...confirmOptions },
  complete: completeName,
  async run({ name, finish = false, files }, cli) {
    if (finish && files !== undefined) throw new Failure('usage', '--files belongs to the first step, which makes the password');
    const { access } = await cli.operations();
    const before = await access.get(name, cli.request);
    if (finish) return await finishRotation(before, cli);
    const newest = before.users.at(-1) ?? '';
    if (before.users.length > 1)
      throw new Failure(
        'conflict',
        `the password of "${name}" is being rotated already, to the user "${newest}"`,
        `Once its URL is deployed, run: conclave access rotate ${shellWord(name)} --finish`,
        `If that URL was lost before any process got it, start again after: conclave users remove ${shellWord(newest)}`,
      );
    const login = await ServiceLogin.prepare(cli, name, files);
    if (cli.isDryRun(`This adds another user with the role of "${name}".`, { access: before })) return;
    await handOver(await access.rotate(name, cli.change), login, cli);
    cli.terminal.say(cli.withConnection(`The old URL works until you run: conclave access rotate ${shellWord(name)} --finish`));
  },
};

const remove: Command<{ name: string }> = {
  name: 'remove',
  summary: 'Remove the users and the role of a service or a person',
  details: ['Its keys, such as its settings and queues, stay. So does its access in other namespaces, which the command names.'],
  examples: [['Remove the access of a retired service', 'conclave access remove billing']],
  arguments: nameArgument,
  options: { ...reasonOption, ...confirmOptions },
  complete: completeName,
  async run({ name }, cli) {
    const { access } = await cli.operations();
    await warnOfOwnUser(name, cli);
    const before = await access.get(name, cli.request);
    const { places } = await access.elsewhere(name, cli.request);
    if (places !== null) cli.terminal.warn(`after this, "${name}" still has access ${places}: repeat the command there to remove it`);
    const plan = [`This removes the access of "${name}". Its clients are refused from then on.`, detailsOf(before)];
    if (!(await confirmRemoval(cli, plan, { access: before, users: before.users }))) return;
    await access.remove(name, cli.change);
    cli.show({ name }, `Removed the access of "${name}".`);
  },
};

export const access: Command<{ name?: string }> = {
  name: 'access',
  changeKind: 'access',
  summary: 'Give services and people narrow roles, and rotate their passwords',
  details: ['With authentication, this needs the role root. "conclave users" also lists the users that were made by hand.'],
  examples: [
    ['Who has access?', 'conclave access'],
    ['Give a service access', 'conclave access add cart'],
  ],
  arguments: { '[name]': { help: 'Show only this service or person', parse: parseAccountName } },
  options: watchOption,
  verbs: [add, list, rotate, remove],
  complete: completeName,
  async run({ name }, cli) {
    if (name === undefined) return await showList(cli);
    const { access: store } = await cli.operations();
    await showPolled(cli, { read: () => store.get(name, cli.request), view: detailsOf });
  },
};

async function showList(cli: Context): Promise<void> {
  cli.soundsComplete = true;
  const { access: store } = await cli.operations();
  await showPolled(cli, {
    read: () => store.list(cli.request),
    view: ({ entries }) =>
      table(
        ['NAME', 'KIND', 'ENVIRONMENTS', 'SHARED NAMES', 'USERS'],
        entries.map((one) => [one.name, one.kind, one.environments.join(', ') || null, one.shared.join(', ') || null, usersOf(one)]),
        `Nobody has been given access ${cli.namespace === undefined ? 'without a namespace' : 'in this namespace'}. "conclave access add NAME" does that.`,
      ),
  });
}

function kindOf({ operator = false, readOnly = false, env, shared }: AddInput): AccessKind {
  if (operator && readOnly) throw new Failure('usage', 'pass --operator or --read-only, not both');
  if (!operator && !readOnly) return 'service';
  if ((env ?? shared) !== undefined) throw new Failure('usage', '--operator and --read-only cover all keys, and take no --env or --shared');
  return operator ? 'operator' : 'read-only';
}

/** Prints the URL, which is the only output so that a script can capture it. Then writes the files, and tries the URL. */
async function handOver({ credentials, ...result }: AccessResult, login: ServiceLogin, cli: Context): Promise<void> {
  if (credentials === null) return;
  const url = login.urlOf(credentials);
  cli.terminal.showsPasswords = true;
  cli.show({ ...result, url, files: login.files }, url);
  cli.terminal.say(`Added the user "${credentials.username}". Store the URL as its CONCLAVE_URL: the password cannot be shown again.`);
  if (result.access.kind !== 'service')
    cli.terminal.say(
      `On the dashboard, log in as "${credentials.username}". The password stands between the colon after that name and the @.`,
    );
  await login.writeFiles(credentials);
  await login.verify(credentials);
}

async function finishRotation(before: Access, cli: Context): Promise<void> {
  const { name, users } = before;
  if (users.length < 2) return cli.show({ access: before }, `The password of "${name}" is not being rotated, so nothing was changed.`);
  const old = users.slice(0, -1).join(', ');
  const plan = `This removes the user ${old}, and keeps ${users.at(-1)}. Clients with the old URL are refused from then on.`;
  if (!(await confirmRemoval(cli, plan, { access: before, users: users.slice(0, -1) }))) return;
  const after = await (await cli.operations()).access.finishRotation(name, cli.change);
  cli.show({ access: after }, `Removed the user ${old}.`);
}

/** Explains why a new user has a number. Users belong to the whole store, so the namesake may be the login of another namespace. */
async function explainNamesake({ name, role }: Access, cli: Context): Promise<void> {
  const { roles } = await (await cli.connect()).users.get(name, cli.request);
  if (roles.some((one) => one.startsWith('access:')))
    return cli.terminal.say(`The user "${name}" belongs to another service or namespace, and stays as it is.`);
  const removal = `. Once no process logs in as "${name}" any more, run: conclave users remove ${shellWord(name)}`;
  const advice = role === `access:${name}` ? cli.withConnection(removal) : ', perhaps for another namespace';
  cli.terminal.warn(`the user "${name}" exists already, and keeps its own roles${advice}`);
}

/** Warns of a user with this name that was made by hand, and so keeps its permissions. */
async function warnOfOwnUser(name: string, cli: Context): Promise<void> {
  const { users } = await cli.connect();
  if (name === 'root' || !(await users.list(cli.request)).includes(name)) return;
  const { roles } = await users.get(name, cli.request);
  if (roles.length === 0 || roles.some((one) => one.startsWith('access:'))) return;
  const removal = cli.withConnection(`conclave users remove ${shellWord(name)}`);
  cli.terminal.warn(`the user "${name}" was made by hand, and keeps its roles (${roles.join(', ')}). To remove it, run: ${removal}`);
}

/** Asks before users are removed, and shows the processes that still log in as them. */
async function confirmRemoval(cli: Context, plan: View, { access, users }: { access: Access; users: readonly string[] }): Promise<boolean> {
  const seen = await (await cli.operations()).apps.processes(cli.request);
  const processes = seen.processes.filter(({ user }) => user !== undefined && users.includes(user));
  const unknown = seen.processes.filter(({ user }) => user === undefined);
  const tableOf = (some: typeof processes): View => [
    table(
      ['APPLICATION', 'HOST', 'PID'],
      some.slice(0, processesShownMax).map(({ application, host, pid }) => [application, host, `${pid}`]),
      '',
    ),
    some.length > processesShownMax && `--json lists all ${some.length}.`,
  ];
  const login = users.join(' or ') || access.name;
  const view = [
    plan,
    processes.length === 0
      ? `No process was seen to log in as ${login}.`
      : [`These processes still log in as ${login}, and would lose their locks and registrations:`, tableOf(processes)],
    unknown.length > 0 && ['The user of these processes is unknown, because they have no password:', tableOf(unknown)],
    'Not seen are processes that only read, wait for a schedule or have "identity: false", and other clients of etcd.',
    seen.unread.length > 0 && `These areas could not be read: ${seen.unread.join(', ')}.`,
  ];
  const isAgreed = await cli.confirm('Remove it?', view, { access, processes, unknownProcesses: unknown });
  if (isAgreed && cli.options.yes === true && processes.length > 0) {
    cli.terminal.warn(`these processes still log in as ${login}, and need a working URL`);
    cli.terminal.say(tableOf(processes));
  }
  return isAgreed;
}

function planOf({ access: { name, users }, granted, revoked }: AccessResult): View {
  const rows = [...granted.map((text) => ['grant', text]), ...revoked.map((text) => [tinted('warn', 'revoke'), text])];
  return [
    users.length === 0 ? `This adds a user for "${name}".` : `This updates the role of "${name}".`,
    table(['CHANGE', 'PERMISSION'], rows, 'The role is up to date.'),
  ];
}

function detailsOf(one: Access): View {
  return details([
    ['Name', one.name],
    ['Kind', one.kind],
    one.kind === 'service' && ['Environments', one.environments.join(', ') || null],
    one.kind === 'service' && ['Shared names', one.shared.join(', ') || null],
    ['Role', one.role],
    ['Users', usersOf(one)],
  ]);
}

function usersOf({ users }: Access): string {
  return users.length === 0 ? 'none' : users.join(', ') + (users.length > 1 ? ' (rotating)' : '');
}

function rotateHint(name: string, files: string): string {
  return `For a new password, run: conclave access rotate ${shellWord(name)} --files ${shellWord(files)}`;
}

async function completeName(typed: readonly string[], cli: Context): Promise<readonly string[]> {
  return typed.length > 0 ? [] : (await (await cli.operations()).access.list(cli.request)).entries.map(({ name }) => name);
}
