import type { NameInfo, NameKind } from '@conclave/recipes/operations';
import { linkTo, type Parameters } from './place.ts';

interface KindView {
  readonly label: string;
  readonly screen: string;
  /** Returns the parameters with which the screen shows a name. Default: `name`. */
  parametersOf?(name: NameInfo): Parameters;
}

const filtered = ({ name }: NameInfo): Parameters => ({ q: name });
const withinOwner = ({ name, owner }: NameInfo): Parameters => ({ name: owner, q: name });

/** Tells the search where a name leads, and the menu which screens have nothing to show. */
export const nameKinds: Readonly<Record<NameKind, KindView>> = {
  application: { label: 'Application', screen: 'apps' },
  host: { label: 'Host', screen: 'apps', parametersOf: withinOwner },
  service: { label: 'Service', screen: 'services' },
  instance: { label: 'Instance', screen: 'services', parametersOf: withinOwner },
  job: { label: 'Job', screen: 'jobs' },
  once: { label: 'One-time job', screen: 'jobs', parametersOf: filtered },
  queue: { label: 'Queue', screen: 'queues' },
  flag: { label: 'Flag', screen: 'flags', parametersOf: ({ project, name }) => ({ project, name }) },
  setting: {
    label: 'Setting',
    screen: 'settings',
    parametersOf: ({ name, target: { layer, environment, service, instance } = {} }) => ({
      layer: service === undefined ? layer : undefined,
      environment,
      service,
      instance,
      path: name,
    }),
  },
  lock: { label: 'Lock', screen: 'locks' },
  election: { label: 'Election', screen: 'leaders' },
  semaphore: { label: 'Semaphore', screen: 'semaphores' },
  shards: { label: 'Shard group', screen: 'shards' },
  barrier: { label: 'Barrier', screen: 'barriers' },
  latch: { label: 'Latch', screen: 'barriers' },
  counter: { label: 'Counter', screen: 'counters', parametersOf: filtered },
  ids: { label: 'ID generator', screen: 'counters', parametersOf: filtered },
  'rate-limit': { label: 'Rate limit', screen: 'counters', parametersOf: filtered },
};

export function linkToName(name: NameInfo): string {
  const { screen, parametersOf } = nameKinds[name.kind];
  return linkTo(screen, parametersOf?.(name) ?? { name: name.name });
}

/** Returns whether a screen shows recipes, and all of them are among the kinds. */
export function showsOnly(screen: string, kinds: readonly string[]): boolean {
  const own = Object.entries(nameKinds).filter(([, view]) => view.screen === screen && view.parametersOf !== withinOwner);
  return own.length > 0 && own.every(([kind]) => kinds.includes(kind));
}
