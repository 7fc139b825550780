import type { InstanceInfo, ServiceDetails, ServiceInfo, ServiceList, ServiceOptions } from '@conclave/recipes/operations';
import { type Command, confirmOptions, dryRunOption, type Parameters, reasonOption, watchOption } from '../command.ts';
import type { Context } from '../context.ts';
import { assertPermitted, exitCodes, Failure, notFound } from '../failure.ts';
import { absenceState, absenceText, withAbsent } from '../output/absence.ts';
import { outcome } from '../output/change.ts';
import { details, line, table, type View } from '../output/layout.ts';
import { count, moment, processName, type Text, tinted } from '../output/text.ts';

interface Input {
  readonly name: string;
  readonly id: string;
  readonly go?: boolean | undefined;
}

const instanceArguments: Parameters = { '<name>': 'Name of the service', '<id>': 'Id of the instance, from the list' };
const layoutOption: Parameters = { '--go': "The service has the layout of Go's naming/endpoints" };
const lastInstance = 'It asks only if no other instance gets calls.';

const drain: Command<Input> = {
  name: 'drain',
  summary: 'Send no new calls to an instance, until it is restored',
  details: [`The override belongs to the id, so it outlasts a restart. ${lastInstance}`],
  examples: [['Take an instance out of traffic', "conclave services drain cart cart-1 --reason 'slow disk'"]],
  arguments: instanceArguments,
  options: { ...layoutOption, ...reasonOption, ...confirmOptions },
  complete: completeNames,
  async run(input, cli) {
    const { name, id } = input;
    if (!(await mayChange(input, { plan: `This drains ${id} of ${name}.`, isEndOfCalls: true }, cli))) return;
    const changed = await (await cli.operations()).services.drain(name, id, { ...(await layoutOf(input)), ...cli.change });
    cli.show(changed, outcome(changed, `Drained ${id} of ${name}`, `${id} is drained already`));
  },
};

const restore: Command<Input> = {
  name: 'restore',
  summary: 'Bring an instance back: its own state and weight apply again',
  examples: [['Bring a drained instance back', 'conclave services restore cart cart-1']],
  arguments: instanceArguments,
  options: { ...layoutOption, ...reasonOption, ...dryRunOption },
  complete: completeNames,
  async run(input, cli) {
    const { name, id } = input;
    if (
      cli.options.dryRun === true &&
      !(await mayChange(input, { plan: `This removes the override of ${id} of ${name}.`, isEndOfCalls: false }, cli))
    )
      return;
    const [{ services }, layout] = await Promise.all([cli.operations(), layoutOf(input)]);
    const changed = await services.restore(name, id, { ...layout, ...cli.change });
    cli.show(changed, outcome(changed, `Restored ${id} of ${name}`, `${id} has no override`));
    // The change is made, so a failure to look again must not fail the command.
    const now = await services.get(name, { ...layout, ...cli.request }).catch(() => undefined);
    const why = (await cli.forPeople(now))?.instances.find((one) => one.id === id)?.whyNoCalls;
    if (why) cli.terminal.warn(`${id} still gets no calls: it ${why.message}`);
  },
};

const weight: Command<Input & { weight: number | null }> = {
  name: 'weight',
  summary: 'Change the share of calls that an instance gets',
  details: [`Instances have the weight 1 unless they say otherwise. With 0, the instance gets no calls. ${lastInstance}`],
  examples: [
    ['Give an instance a tenth of the usual share', 'conclave services weight cart cart-1 0.1'],
    ['Let its own weight apply again', 'conclave services weight cart cart-1 own'],
  ],
  arguments: { ...instanceArguments, '<weight>': { help: 'Number of 0 or more, or "own"', parse: parseWeight } },
  options: { ...layoutOption, ...reasonOption, ...confirmOptions },
  complete: completeNames,
  async run(input, cli) {
    const { name, id, weight: share } = input;
    const words = share === null ? 'its own weight' : `the weight ${share}`;
    if (!(await mayChange(input, { plan: `This gives ${id} of ${name} ${words}.`, isEndOfCalls: share === 0 }, cli))) return;
    const changed = await (await cli.operations()).services.weight(name, id, share, { ...(await layoutOf(input)), ...cli.change });
    cli.show(changed, outcome(changed, `Gave ${id} of ${name} ${words}`, `${id} has ${words} already`));
  },
};

export const services: Command<Partial<Input>> = {
  name: 'services',
  summary: 'Show instances and why they get no traffic; drain them and bring them back',
  details: [
    'The reasons are those that hold for all callers. A caller may have its own, such as its zone or failed calls.',
    'The name of a service that has stopped or died gives the exit code 3.',
  ],
  examples: [
    ['Does every service have a healthy instance?', 'conclave services'],
    ['Why does this instance get no traffic?', 'conclave services cart'],
    ['Drain an instance', 'conclave services drain cart cart-1'],
    ['Bring it back', 'conclave services restore cart cart-1'],
  ],
  arguments: { '[name]': 'Show the instances of this service', '[id]': 'Show everything about this instance' },
  options: { ...layoutOption, ...watchOption },
  changeKind: 'override',
  verbs: [drain, restore, weight],
  complete: completeNames,
  async run({ name, id, go }, cli) {
    const ops = await cli.operations();
    if (name === undefined) {
      if (go === true) throw new Failure('usage', '--go needs the name of a service, because the store has no list of them');
      return void (await cli.list({
        read: () => ops.services.list(cli.request),
        watch: () => ops.services.watch(),
        view: overview,
      }));
    }
    const layout = await layoutOf({ go });
    // Rejects a mistyped name, for which a feed would wait.
    const first = await ops.services.get(name, { ...layout, ...cli.request });
    if (id !== undefined) assertKnown(first, id);
    await cli.list({
      read: async () => first,
      select: (service) => ({ ...service, instances: service.instances.filter((one) => one.id === (id ?? one.id)) }),
      watch: () => ops.services.watchOne(name, layout),
      view: (service) => (id === undefined ? instanceTable(service) : instanceDetails(service, id)),
    });
    const isGone = first.instances.length === 0 && Boolean(first.absent?.length);
    if (isGone && cli.options.watch !== true) cli.exitCode = exitCodes['not-found'].code;
  },
};

function parseWeight(text: string): number | null {
  if (text !== 'own' && !/^(\d+\.?\d*|\.\d+)$/.test(text)) throw new Error(`"${text}" is neither a number such as 0.5, nor "own"`);
  return text === 'own' ? null : Number(text);
}

async function layoutOf({ go }: Pick<Input, 'go'>): Promise<ServiceOptions> {
  return go === true ? { layout: (await import('@conclave/recipes')).goEndpoints } : {};
}

function idsOf({ instances, unusedOverrides }: ServiceInfo): string[] {
  return [...instances, ...unusedOverrides].map(({ id }) => id);
}

function assertKnown(service: ServiceDetails, id: string): void {
  if (idsOf(service).includes(id)) return;
  assertPermitted(service);
  throw notFound(
    `instance of ${service.name} with the id`,
    id,
    idsOf(service),
    `Its ids include ${idsOf(service).slice(0, 5).join(', ')}.`,
  );
}

/** Obeys `--dry-run`, and asks before a service loses the last instance that gets calls. */
async function mayChange(input: Input, { plan, isEndOfCalls }: { plan: string; isEndOfCalls: boolean }, cli: Context): Promise<boolean> {
  const service = await (await cli.operations()).services.get(input.name, { ...(await layoutOf(input)), ...cli.request });
  assertKnown(service, input.id);
  const instance = service.instances.find(({ id }) => id === input.id) ?? null;
  const data = { instance, available: service.available };
  const view = [plan, instance !== null && line(`It is ${instance.state} now, with the weight `, weightOf(instance), '.')];
  if (!isEndOfCalls || service.available > 1 || instance?.whyNoCalls !== null) return !cli.isDryRun(view, data);
  return await cli.confirm(
    'Go ahead?',
    [view, tinted('bad', `No other instance gets calls, so all calls to ${input.name} will fail.`)],
    data,
  );
}

async function completeNames([name, id]: readonly string[], cli: Context): Promise<string[]> {
  const ops = await cli.operations();
  if (name === undefined) return (await ops.services.list(cli.request)).services.map((one) => one.name);
  return id === undefined ? idsOf(await ops.services.get(name, cli.request)) : [];
}

function overview(list: ServiceList): View {
  const distinct = (values: readonly (string | null)[]): Text => [...new Set(values.flatMap((one) => one ?? []))].sort().join(', ') || null;
  const rows = withAbsent(list.services, list.absent).map(({ name, entry, absence }) => {
    const { available = 0, instances = [] } = entry ?? {};
    const tone = available === 0 ? 'bad' : available < instances.length ? 'warn' : 'good';
    return [
      name,
      absence === undefined ? tinted(tone, `${available} of ${instances.length}`) : absenceState(absence),
      distinct(instances.map(({ zone }) => zone)),
      distinct(instances.map(({ version }) => version)),
    ];
  });
  return table(['SERVICE', 'HEALTHY', 'ZONES', 'VERSIONS'], rows, 'No service is registered.');
}

function trafficOf({ whyNoCalls }: InstanceInfo): Text {
  return whyNoCalls === null ? tinted('good', 'gets calls') : tinted('warn', `none: ${whyNoCalls.message}`);
}

function weightOf({ weight, own }: InstanceInfo): Text {
  return weight === own.weight ? weight : `${weight} (own: ${own.weight})`;
}

function instanceTable({ name, instances, unusedOverrides, absent = [] }: ServiceDetails): View {
  const rows = instances.map((one) => [one.id, one.address, one.state, weightOf(one), one.zone, one.version, trafficOf(one)]);
  return [
    absent.map((absence) => line(absenceText(absence))),
    table(['ID', 'ADDRESS', 'STATE', 'WEIGHT', 'ZONE', 'VERSION', 'TRAFFIC'], rows, `${name} has no instance.`),
    unusedOverrides.length > 0 && [
      '',
      `${count(unusedOverrides.length, 'override waits', 'overrides wait')} for an instance that is not registered:`,
    ],
    unusedOverrides.map(({ id, values }) => `  ${id} ${JSON.stringify(values)}`),
  ];
}

function instanceDetails({ instances }: ServiceInfo, id: string): View {
  const one = instances.find((instance) => instance.id === id);
  if (one === undefined) return `The instance ${id} is not registered.`;
  const { health, override } = one;
  const notes = Object.entries(override?.notes ?? {}).flatMap(([field, note]) =>
    note === null
      ? []
      : [['Override', [`${field} by ${note.by ?? 'unknown'} at `, moment(note.at), note.reason ? `: ${note.reason}` : '']] as const],
  );
  return details([
    ['Id', one.id],
    ['Address', one.address],
    ['Traffic', trafficOf(one)],
    ['State', `${one.state}, set by ${{ instance: 'the instance', health: 'its health check', operator: 'an operator' }[one.setBy]}`],
    ['Weight', weightOf(one)],
    ...notes,
    ['Health', health === null ? 'no check' : [health.state, ' since ', moment(health.since), health.reason ? `: ${health.reason}` : '']],
    ['Zone', one.zone],
    ['Version', one.version],
    ['Tags', one.tags.join(', ') || null],
    ['Metadata', one.metadata === null ? null : JSON.stringify(one.metadata)],
    ['Process', processName(one.process)],
    ['Registered', one.hasLease ? moment(one.since) : 'by hand, so it stays until it is deleted'],
  ]);
}
