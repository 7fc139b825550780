/** Tells where the keys of each recipe have their names. */

import type { KeyValue } from '@conclave/sdk';
import { barrierRoot, latchRoot } from '../../barrier/layout.ts';
import { reportsIn } from '../../config/reports/report.ts';
import { isAuthorKey, type LayerAddress, locate, placeOf, prefixBelow, storedLayers, textOf } from '../../config/storage/layout.ts';
import { rewritten } from '../../config/validation/json-schema.ts';
import { nameOfPart } from '../../core/arguments.ts';
import { presenceRootOf } from '../../core/presence/presence.ts';
import { counterRoot, idsRoot } from '../../counter/layout.ts';
import { placeOf as flagPlaceOf, flagsRoot } from '../../flags/layout.ts';
import { onceDoneRoot, onceQueueRoot, recordRoot, scheduleRoot } from '../../jobs/layout.ts';
import { queueRoot } from '../../queue/layout.ts';
import { rateLimitRoot } from '../../rate-limit/bucket.ts';
import { limitsRoot, placesRoot } from '../../semaphore/layout.ts';
import { servicesRoot } from '../../services/layout.ts';
import { shardsRoot } from '../../shards/layout.ts';
import type { SettingsNames } from '../config/target.ts';

/** Later releases may add kinds. */
export type NameKind =
  | 'application'
  | 'host'
  | 'service'
  | 'instance'
  | 'job'
  | 'once'
  | 'queue'
  | 'flag'
  | 'setting'
  | 'lock'
  | 'election'
  | 'semaphore'
  | 'shards'
  | 'barrier'
  | 'latch'
  | 'counter'
  | 'ids'
  | 'rate-limit';

/** Name that the store knows. */
export interface NameInfo {
  readonly kind: NameKind;
  /** For a setting, its path. */
  readonly name: string;
  /** Set for a host: an application that runs on it. Set for an instance: its service. */
  readonly owner?: string;
  /** Further words for a search: the owners that hold or wait for a lock, or the address of an instance. Missing if there are none. */
  readonly aliases?: readonly string[];
  /** Set for a flag. */
  readonly project?: string;
  /** Set for a setting: the layer that has it, or the service whose schema does. */
  readonly target?: SettingsNames;
}

type Name = Omit<NameInfo, 'kind'>;

/** Keys with names of one kind. */
export interface Place {
  readonly root: string;
  /** `folders` have one name for all keys up to the next slash, so that a reader can skip them. Only `values` need more than keys. */
  readonly form: 'folders' | 'keys' | 'values';
  namesIn(kv: KeyValue): readonly Name[];
}

/** Locks, elections, and applications with their hosts and instances have no place, because their keys can be anywhere. */
export const places = {
  service: folders(servicesRoot, presenceRootOf('service')),
  job: folders(`${scheduleRoot}jobs/`, recordRoot),
  once: folders(onceDoneRoot, onceQueueRoot),
  queue: folders(queueRoot),
  flag: [{ root: flagsRoot, form: 'keys', namesIn: flagIn }],
  setting: [
    ...storedLayers.map((layer): Place => ({ root: prefixBelow(layer, []), form: 'keys', namesIn: settingIn })),
    { root: prefixBelow('schema', []), form: 'values', namesIn: reportedSettingsIn },
  ],
  semaphore: folders(placesRoot, limitsRoot),
  shards: folders(shardsRoot, presenceRootOf('shards')),
  barrier: folders(barrierRoot),
  latch: folders(latchRoot),
  counter: folders(counterRoot),
  ids: folders(idsRoot),
  'rate-limit': folders(rateLimitRoot),
} as Readonly<Partial<Record<NameKind, readonly Place[]>>>;

function folders(...roots: readonly string[]): Place[] {
  return roots.map((root) => ({
    root,
    form: 'folders',
    namesIn: ({ key }) => {
      const [part] = key.slice(root.length).split('/');
      return part ? [{ name: nameOfPart(part) }] : [];
    },
  }));
}

function flagIn({ key }: KeyValue): Name[] {
  const place = flagPlaceOf(key);
  return place?.kind === 'flag' ? [{ name: place.name, project: place.project }] : [];
}

function settingIn({ key }: KeyValue): Name[] {
  const found = locate(key);
  return found === undefined || isAuthorKey(key) ? [] : [{ name: found.rest, target: targetOf(found.place) }];
}

/** Finds the settings that have no key, because they keep their default or come from a file. */
function reportedSettingsIn(kv: KeyValue): Name[] {
  // The list of the settings reports invalid records.
  return reportsIn([kv], []).flatMap(({ names, versions: [version] }) => {
    const paths = version?.layers.map(({ path }) => path) ?? [];
    rewritten(version?.schema, [], (part, path) => {
      if (path !== undefined && path.length > 0 && part['properties'] === undefined) paths.push(textOf(path));
      return part;
    });
    return paths.map((name) => ({ name, target: targetOf(placeOf(names)) }));
  });
}

function targetOf({ layer, names: [environment, service, instance] }: LayerAddress): SettingsNames {
  return { layer, ...(environment && { environment }), ...(service && { service }), ...(instance && { instance }) };
}
