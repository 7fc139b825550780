import type { Absences, CallOptions, Changed, ForgetOptions, Listing, NameFilter, Operations } from '@conclave/recipes/operations';
import { type Command, confirmOptions, reasonOption } from '../command.ts';
import { assertPermitted, Failure, notFound } from '../failure.ts';
import { absenceText } from '../output/absence.ts';
import { outcome } from '../output/change.ts';
import { line } from '../output/layout.ts';

interface Kind {
  /** Word on the command line. */
  readonly name: string;
  readonly noun: string;
  /** Data that is deleted beside the record. */
  readonly loss: string;
  readonly example: string;
  /** Returns the list, with the names of its entries. */
  list(ops: Operations, options: NameFilter & CallOptions): Promise<Listing & Absences & { readonly names: readonly string[] }>;
  forget(ops: Operations, name: string, options: ForgetOptions): Promise<Changed>;
}

const withNames = <T>(list: T, entries: readonly { readonly name: string }[]) => ({ ...list, names: entries.map(({ name }) => name) });

const kinds: readonly Kind[] = [
  {
    name: 'service',
    noun: 'service',
    loss: ', with its overrides',
    example: 'old-cart',
    list: (ops, options) => ops.services.list(options).then((list) => withNames(list, list.services)),
    forget: (ops, name, options) => ops.services.forget(name, options),
  },
  {
    name: 'job',
    noun: 'job',
    loss: ', with its runs, pause and requests',
    example: 'old-report',
    list: (ops, options) => ops.jobs.list(options).then((list) => withNames(list, list.jobs)),
    forget: (ops, name, options) => ops.jobs.remove(name, options),
  },
  {
    name: 'shards',
    noun: 'group of shards',
    loss: '',
    example: 'old-tenants',
    list: (ops, options) => ops.shards.list(options).then((list) => withNames(list, list.groups)),
    forget: (ops, name, options) => ops.shards.forget(name, options),
  },
  {
    name: 'election',
    noun: 'election',
    loss: '',
    example: 'old-mailer',
    list: (ops, options) => ops.leaders.list(options).then((list) => withNames(list, list.elections)),
    forget: (ops, name, options) => ops.leaders.forget(name, options),
  },
];

function verbOf(kind: Kind): Command<{ name: string }> {
  const { noun, loss } = kind;
  return {
    name: kind.name,
    summary: `Forget ${noun === 'election' ? 'an' : 'a'} ${noun} that has died or stopped${loss}`,
    details: kind.name === 'job' ? ['To let work of "once", such as a migration, run again, use "conclave jobs forget".'] : [],
    examples: [[`Forget a retired ${noun}`, `conclave forget ${kind.name} ${kind.example} --reason retired`]],
    arguments: { '<name>': `Name of the ${noun}` },
    options: { ...reasonOption, ...confirmOptions },
    complete: async (typed, cli) =>
      typed.length > 0 ? [] : ((await kind.list(await cli.operations(), cli.request)).absent ?? []).map(({ name }) => name),
    async run({ name }, cli) {
      const ops = await cli.operations();
      const list = await kind.list(ops, { name, ...cli.request });
      const [absence] = list.absent ?? [];
      if (absence === undefined) {
        assertPermitted({ problems: list.recordsDenied === undefined ? list.problems : [list.recordsDenied] });
        if (list.names.length > 0) {
          const hints = kind.name === 'job' ? ['"conclave jobs remove" deletes a job in any case.'] : [];
          const message = `the ${noun} "${name}" is not known to have died or stopped, so nothing was changed`;
          throw new Failure(
            'conflict',
            message,
            'Stop its processes first. After a crash, wait until their leases have expired.',
            ...hints,
          );
        }
        const { names, absent = [] } = await kind.list(ops, cli.request);
        throw notFound(noun, name, [...names, ...absent.map((one) => one.name)]);
      }
      const effect = `This forgets the ${noun} "${name}"${loss}. It cannot be undone.`;
      if (!(await cli.confirm('Forget it?', (shown) => [line(absenceText(shown.absence, kind.name)), effect], { absence }))) return;
      const changed = await kind.forget(ops, name, { ifRevision: absence.revision, ...cli.change });
      cli.show(changed, outcome(changed, `Forgot the ${noun} "${name}"`, `"${name}" is forgotten already`));
    },
  };
}

export const forget: Command = {
  name: 'forget',
  summary: 'Forget a service, job, group of shards or election that is gone for good',
  details: [
    'The store remembers them after their last process has ended, so that "conclave doctor" notices a death. A process that starts later is remembered again.',
  ],
  examples: [
    ['A retired service is reported as dead', 'conclave forget service old-cart'],
    ['A job was deleted from the code', 'conclave forget job old-report'],
  ],
  changeKind: 'absence',
  verbs: kinds.map(verbOf),
};
