// The last release keeps format 1 while its disk has no room for a conversion. A tmpfs is that disk, and only root may mount one.

import { execFileSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { readdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { allKeys, KV } from '@conclave/protocol';
import { type ClusterMember, eventually, launchCluster, ScratchDir, serverScript, systemHas } from '@conclave/testkit';
import { beforeAll, describe, expect, test } from 'vitest';
import { returnToFormat1 } from '../../faults/crash/format-1.ts';
import { lastRelease } from '../versions.ts';
import { buildRelease, type Release } from './release.ts';

const patienceMs = 120_000;
/** The keys take 16 MiB, and twice as much in format 1. Their conversion asks for far more than the room. */
const keys = 1_000;
const valueBytes = 16 << 10;
const roomBytes = 80 << 20;

class SmallDisk implements Disposable {
  readonly #dir = new ScratchDir('format-1');
  readonly #ballast = join(this.#dir.path, 'ballast');
  readonly dataDir = join(this.#dir.path, 'data');

  constructor() {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=400m', 'tmpfs', this.#dir.path]);
  }

  fillUpTo(freeBytes: number): void {
    const { bavail, bsize } = statfsSync(this.#dir.path);
    writeFileSync(this.#ballast, Buffer.alloc(bavail * bsize - freeBytes));
  }

  makeRoom(): void {
    rmSync(this.#ballast);
  }

  [Symbol.dispose](): void {
    execFileSync('umount', ['--lazy', this.#dir.path]);
    this.#dir[Symbol.dispose]();
  }
}

async function write(member: ClusterMember, count: number, bytes: number): Promise<void> {
  for (let at = 0; at < count; at++) {
    const { message } = await member.call(
      KV.methods.put,
      { key: Buffer.from(`${bytes}/${at}`), value: Buffer.alloc(bytes, at) },
      patienceMs,
    );
    expect(message).toBe('');
  }
}

/** Returns a digest of the keys that a member has itself, now and at an old revision. */
async function contentOf(member: ClusterMember): Promise<string> {
  const digests: string[] = [];
  for (const revision of [0, keys / 2]) {
    const { response, message } = await member.call(KV.methods.range, { ...allKeys(), revision, serializable: true }, patienceMs);
    digests.push(...(response?.kvs.map(({ key, value, modRevision }) => `${key} ${modRevision} ${hash('sha1', value)}`) ?? [message]));
  }
  return `${digests.length} ${hash('sha1', digests.join())}`;
}

function filesOf({ dataDir }: ClusterMember): string[] {
  const files = readdirSync(dataDir, { recursive: true, withFileTypes: true }).filter((file) => file.isFile() && file.name !== 'lock.mdb');
  return files.map(({ parentPath, name }) => `${name} ${hash('sha1', readFileSync(join(parentPath, name)))}`).sort();
}

/** Fills a member of the last release, and restarts it in format 1, without room to convert. */
async function holdInFormat1(member: ClusterMember, disk: SmallDisk): Promise<void> {
  await write(member, keys, valueBytes);
  await member.stop();
  await returnToFormat1(disk.dataDir, 'format-1');
  disk.fillUpTo(roomBytes);
  await member.restart();
  await eventually('the last release waits for room', () => member.output.includes('CONCLAVE_UPGRADE_WAITING'), patienceMs);
}

describe.runIf(systemHas('mounts'))('a member of the last release in format 1', () => {
  let old: Release | undefined;
  beforeAll(async () => {
    old = await buildRelease(lastRelease, 'format-1');
  });

  test('is not updated without room, and its release opens the unchanged data again', async ({ skip }) => {
    const { script: oldScript } = old ?? skip(`the checkout lacks ${lastRelease}`);
    let script = oldScript;
    using disk = new SmallDisk();
    await using alone = await launchCluster({ kind: 'conclave', size: 1, member: () => ({ dataDir: disk.dataDir, script: () => script }) });
    const member = alone.members[0]!;
    await holdInFormat1(member, disk);
    const content = await contentOf(member);
    await member.stop();
    const files = filesOf(member);

    script = serverScript();
    await expect(member.restart()).rejects.toThrow(/its conversion needs \d+ free bytes/);
    expect(filesOf(member)).toEqual(files);

    script = oldScript;
    await member.restart();
    expect(await contentOf(member)).toBe(content);
    await member.stop();

    disk.makeRoom();
    script = serverScript();
    await member.restart();
    expect(await contentOf(member)).toBe(content);
  });

  test('sends snapshots that this release installs, on a full disk once there is room', async ({ skip }) => {
    const { script } = old ?? skip(`the checkout lacks ${lastRelease}`);
    using senderDisk = new SmallDisk();
    using disk = new SmallDisk();
    await using cluster = await launchCluster({
      kind: 'conclave',
      size: 1,
      flags: ['--snapshot-catchup-entries=8'],
      member: (name) => (name === 'm1' ? { dataDir: senderDisk.dataDir, script: () => script } : { dataDir: disk.dataDir }),
    });
    const sender = cluster.members[0]!;
    await holdInFormat1(sender, senderDisk);
    const receiver = await cluster.add({ isLearner: true });
    const untilEqual = async (): Promise<void> => {
      const content = await contentOf(sender);
      await eventually('the receiver has all keys', async () => (await contentOf(receiver)) === content, patienceMs);
    };
    await untilEqual();

    await receiver.stop();
    await write(sender, 100, 1);
    disk.fillUpTo(roomBytes / 4);
    // The member ends, before or after it has announced itself.
    await receiver.restart().catch(() => undefined);
    await eventually('the disk is full', () => receiver.output.includes('ENOSPC'), patienceMs);
    await receiver.kill();
    disk.makeRoom();
    await receiver.restart();
    await untilEqual();
    expect(readFileSync(join(sender.dataDir, 'FORMAT'), 'utf8')).toBe('conclave data format 1\n');
    expect(readFileSync(join(receiver.dataDir, 'FORMAT'), 'utf8')).toBe('conclave data format 2\n');
  });
});
