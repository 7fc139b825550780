import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import type { Dashboard } from '@conclave/dashboard';
import {
  type Config,
  type ConfigOptions,
  config,
  type DiscoverOptions,
  type Discovery,
  discover,
  type Flags,
  type FlagsOptions,
  flags,
} from '@conclave/recipes';
import { type Client, connect, type Logger } from '@conclave/sdk';
import { Conclave, inRealTime } from './conclave.ts';
import { invalidArgument } from './errors.ts';
import { LifeCycle } from './life-cycle.ts';
import { assertOptions, type ConclaveOptions, servicesOf } from './options.ts';

/** Connects, and loads all that the options name. @param log - logger of the framework, if it has one */
export async function openConclave(passed: ConclaveOptions, log: Logger | undefined): Promise<Conclave> {
  // With `fixed: isTest && values`, production must use the store.
  const options: ConclaveOptions = { ...passed, fixed: passed?.fixed || undefined };
  await assertOptions(options);
  const { name, url, cacheDir, fixed } = options;
  const hasCache = cacheDir !== undefined && fixed === undefined;
  if (hasCache) await inRealTime(options.client, mkdir(cacheDir, { recursive: true, mode: 0o700 }));
  const cacheOf = (kind: string, of: string): { readonly cache?: string } =>
    hasCache ? { cache: join(cacheDir, `${kind}-${encodeURIComponent(of)}.json`) } : {};
  const connecting = { log, lazy: hasCache, identity: { application: name }, ...options.connect };
  const client =
    fixed === undefined ? (options.client ?? (await (url === undefined ? connect(connecting) : connect(url, connecting)))) : undefined;
  let life: LifeCycle | undefined;
  try {
    life = client && new LifeCycle(client, name, options);
    const dashboard = client && options.dashboard && (await openDashboard(client, options.dashboard));
    const openFlags = ({ project, ...given }: FlagsOptions & { readonly project: string }): Promise<Flags> =>
      flags(client, project, { ...cacheOf('flags', project), ...given, ...(fixed && { fixed: fixed.flags ?? {} }) });
    const openService = async ([other, given]: [string, DiscoverOptions]): Promise<[string, Discovery]> => [
      other,
      await discover(client, other, { ...cacheOf('service', other), ...given, ...(fixed && { fixed: fixed.services?.[other] ?? [] }) }),
    ];
    const openSettings = (given: ConfigOptions): Promise<Config<unknown>> => {
      const verify = given.verify ?? (given.report ? verifyByHealth(life, options) : undefined);
      return config(client, name, {
        ...cacheOf('settings', name),
        ...given,
        ...(verify && { verify }),
        ...(fixed && { fixed: fixed.settings ?? {} }),
      });
    };
    const [settings, project, services] = await Promise.all([
      options.settings && openSettings(options.settings),
      options.flags === undefined ? undefined : openFlags(typeof options.flags === 'string' ? { project: options.flags } : options.flags),
      Promise.all(Object.entries(servicesOf(options.discover)).map(openService)),
    ]);
    if (hasCache && client?.state.state === 'failed') {
      const message = `the service ${name} starts without the store, on its last good state: check the endpoints and the network`;
      client.runtime.log.warn({ code: 'CONCLAVE_STORE_UNAVAILABLE', err: client.state.reason }, message);
    }
    return new Conclave({ options, client, life, settings, flags: project, services: new Map(services), dashboard });
  } catch (error) {
    life?.cancel();
    if (client !== options.client) await client?.close();
    throw error;
  }
}

function verifyByHealth(life: LifeCycle | undefined, { register }: ConclaveOptions): ConfigOptions['verify'] {
  if (life === undefined || register === false || !register?.health) return undefined;
  return (_, { signal }) => life.verify(signal);
}

async function openDashboard(client: Client, { path, ...options }: NonNullable<ConclaveOptions['dashboard']>): Promise<Dashboard<never>> {
  if (typeof path !== 'string' || !path.startsWith('/')) throw invalidArgument("dashboard.path must be a path, such as '/admin/conclave'");
  return (await inRealTime(client, import('@conclave/dashboard'))).dashboard(client, options);
}
