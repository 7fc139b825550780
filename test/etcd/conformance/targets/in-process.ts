import { etcdApiVersion } from '@conclave/protocol';
import { startServer } from '@conclave/server';
import type { StoragePorts } from '@conclave/server/internal';
import { commitPerEntry, ScratchDir, StalledBackend } from '@conclave/testkit';
import type { Settings, StartedTarget, Target } from '../target.ts';

/** Server in this process with a data dir. Clients connect without a socket. */
export const inProcessTarget: Target = {
  ...ours('in process'),
  start: (settings) => startOnDisk(settings, {}),
};

/** Server in this process without a data dir. */
export const inMemoryTarget: Target = {
  ...ours('in memory'),
  start: (settings) => startServing(settings, {}),
};

/** Server whose backend commits never complete. All reads use the generations of uncommitted rows in memory. */
export const stalledTarget: Target = {
  ...ours('in process, no commit ends'),
  commits: false,
  start: (settings) => startStalled(settings),
};

/** Server that commits every entry separately, and applies the next one only after the commit. */
// Background work keeps its usual steps. With small ones, each a commit, a physical compaction of all earlier cases takes too long.
export const commitPerEntryTarget: Target = {
  ...ours('in process, commit an entry'),
  start: (settings) => startOnDisk(settings, { bounds: { ...commitPerEntry, deferredChanges: 262_144 } }),
};

function ours(name: string): Omit<Target, 'start'> {
  return { name, version: etcdApiVersion, isOurs: true, hasSocket: false, commits: true };
}

async function startOnDisk(settings: Settings, storage: StoragePorts): Promise<StartedTarget> {
  const dir = new ScratchDir('conformance');
  const started = await startServing(settings, storage, dir.path);
  return {
    ...started,
    async [Symbol.asyncDispose]() {
      await started[Symbol.asyncDispose]();
      dir[Symbol.dispose]();
    },
  };
}

/** Raises the limits for uncommitted data above what the suite writes, because nothing is ever committed. */
async function startStalled(settings: Settings): Promise<StartedTarget> {
  const stalled: StalledBackend[] = [];
  const backend: StoragePorts['backend'] = (usual) => {
    // The start needs one commit.
    const wrapped = new StalledBackend(usual(), 1);
    stalled.push(wrapped);
    return wrapped;
  };
  const bounds = { flushDelayMs: 1, generationBytesMax: 2 ** 30 };
  const started = await startOnDisk(settings, { backend, bounds });
  return {
    ...started,
    async [Symbol.asyncDispose]() {
      for (const one of stalled) one.releaseAll();
      await started[Symbol.asyncDispose]();
    },
  };
}

async function startServing(settings: Settings, storage: StoragePorts, dataDir?: string): Promise<StartedTarget> {
  const { progressNotifyIntervalMs, maxTxnOps, maxRequestBytes, bcryptCost, authToken } = settings;
  const server = await startServer({
    storage,
    ...(dataDir !== undefined && { dataDir }),
    ...(progressNotifyIntervalMs !== undefined && { watchProgressNotifyMs: progressNotifyIntervalMs }),
    ...(bcryptCost !== undefined && { bcryptCost }),
    ...(authToken !== undefined && { authToken }),
    ...(maxTxnOps !== undefined && { maxTxnOps }),
    ...(maxRequestBytes !== undefined && { maxRequestBytes }),
  });
  return {
    address: undefined,
    connect: () => server.transport(server.name),
    [Symbol.asyncDispose]: () => server[Symbol.asyncDispose](),
  };
}
