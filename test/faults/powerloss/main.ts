// `npm run powerloss`: simulates power cuts at random instants for real servers on a real file system, and checks that no
// acknowledged data is lost.
import { copyFileSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { ProcessFaults } from '@conclave/testkit';
import { Crossings, indexStages } from '../../../packages/server/test/index-check.ts';
import { smallBounds } from '../crash/stored-index.ts';
import { ImageStore, whyNot } from './crash-disk.ts';
import { Lane, Loss, type Phase } from './lane.ts';
import { Cluster, LoneServer, type Subject } from './subject.ts';

const { values } = parseArgs({
  options: {
    /** Number of power cuts to check. */
    images: { type: 'string', default: '400' },
    /** Number of servers that run at the same time, each on its own disk. */
    lanes: { type: 'string', default: '2' },
    /** Share of the power cuts that hit a cluster of three members at once. */
    clusters: { type: 'string', default: '0.08' },
    help: { type: 'boolean', default: false },
  },
});

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(1));

interface Plan {
  readonly what: string;
  readonly images: number;
  /** Number of lanes that run at the same time, each on its own disk. */
  readonly lanes: number;
  readonly subject: (dir: string) => Subject;
}

interface Coverage {
  readonly recycled: number;
  readonly hasInstalled: boolean;
  readonly crossings: Crossings;
}

/** Checks `images` power cuts, and prints a summary. @throws Loss */
async function prove(store: ImageStore, { what, images, lanes: laneCount, subject }: Plan): Promise<Coverage> {
  const startedAt = performance.now();
  const phases = new Map<Phase, number>();
  let left = images;
  const goOn = (phase: Phase): boolean => {
    if (left-- <= 0) return false;
    phases.set(phase, (phases.get(phase) ?? 0) + 1);
    return true;
  };
  const crossings = new Crossings();
  const lanes = Array.from({ length: laneCount }, () => new Lane({ store, subject, crossings, goOn }));
  try {
    await Promise.all(lanes.map((lane) => lane.run()));
  } finally {
    left = 0;
    await Promise.all(lanes.map((lane) => lane[Symbol.asyncDispose]()));
  }
  const sum = (of: (lane: Lane) => number): number => lanes.reduce((total, lane) => total + of(lane), 0);
  const shown = [...phases].map(([phase, count]) => `${count} during ${phase}`).join(', ');
  say(`${what}: ${images} images (${shown}) in ${((performance.now() - startedAt) / 1000).toFixed(0)} s`);
  say(`  ${sum(({ report }) => report.steps)} acknowledged changes in ${sum(({ report }) => report.lives)} server runs, none lost`);
  say(`  ${sum(({ report }) => report.defragmentations)} defragmentations ended meanwhile`);
  const recycled = sum(({ report }) => report.recycled);
  const hasInstalled = lanes.some(({ report }) => report.hasInstalled);
  say(`  ${recycled} log segments were reused${hasInstalled ? ', and members received snapshots' : ''}`);
  say(`  unfinished work on the index of keys: ${crossings}`);
  return { recycled, hasInstalled, crossings };
}

/** Checks that this test detects data loss, with a server whose log flushes do nothing. */
async function proveDetection(store: ImageStore): Promise<void> {
  using faults = new ProcessFaults();
  faults.set([{ on: 'sync', path: '/wal/', action: 'skip' }]);
  try {
    await prove(store, {
      what: 'a server that does not flush its log',
      images: 30,
      lanes: Number(values.lanes),
      subject: (dir) => new LoneServer({ dir, environment: faults.environment }),
    });
  } catch (error) {
    if (!(error instanceof Loss)) throw error;
    say(`detected the data loss of a server that does not flush its log: ${error.message.split('\n')[0]}`);
    return;
  }
  throw new Error('a server that does not flush its log passed all checks: this test detects no data loss');
}

const stateFlushMs = 300;
/**
 * Shorter in clusters, because installing a snapshot takes one flush per few megabytes, and must end within the start timeout.
 */
const stateFlushInClusterMs = 50;
/** Number of power cuts from which on rare events, such as reused log segments, must have occurred. */
const enoughImages = 300;

async function main(): Promise<void> {
  const reason = whyNot();
  if (reason !== undefined) {
    say(`powerloss: skipped, ${reason}`);
    return;
  }
  using store = new ImageStore();
  await proveDetection(store);
  const images = Number(values.images);
  const ofClusters = Math.round(images * Number(values.clusters));
  // On ext4, the flush of one file often persists the names of others. Delayed flushes of the state files make the log depend on
  // its own.
  using faults = new ProcessFaults();
  faults.set([{ on: 'sync', path: '/state/', action: 'delay', ms: stateFlushMs }]);
  const environment = { ...faults.environment, ...smallBounds({ flushDelayMs: 20 }) };
  try {
    const alone = await prove(store, {
      what: 'one member',
      images: images - ofClusters,
      lanes: Number(values.lanes),
      subject: (dir) => new LoneServer({ dir, environment }),
    });
    if (images >= enoughImages && alone.recycled === 0) throw new Error('invalid: no log segment was reused');
    const missing = alone.crossings.missing(indexStages);
    if (images >= enoughImages && missing.length > 0) throw new Error(`invalid: no power cut met ${missing.join(' or ')}`);
    if (ofClusters === 0) return;
    faults.set([{ on: 'sync', path: '/state/', action: 'delay', ms: stateFlushInClusterMs }]);
    const together = await prove(store, {
      what: 'three members at once',
      images: ofClusters,
      // Three members that transfer snapshots use the machine fully.
      lanes: 1,
      subject: (dir) => new Cluster(3, { dir, environment }),
    });
    if (images >= enoughImages && !together.hasInstalled) throw new Error('invalid: no member received a snapshot');
  } catch (error) {
    if (error instanceof Loss) say(`${error.log}\ndisk image kept: ${keep(error.image)}`);
    throw error;
  }
}

function keep(image: string): string {
  const dir = '.cache/powerloss';
  mkdirSync(dir, { recursive: true });
  const kept = join(dir, `${Date.now()}.ext4`);
  copyFileSync(image, kept);
  return kept;
}

const usage = `Usage: npm run powerloss -- [options]

  --images N     power cuts to check, default 400
  --lanes N      servers that run at the same time, default 2
  --clusters N   share of the power cuts that hit a cluster of three, default 0.08`;

if (values.help) say(usage);
else await main();
