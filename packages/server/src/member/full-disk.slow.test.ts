// Uses small disks, like the volumes of containers. Only root may mount them.
import { execFileSync } from 'node:child_process';
import { mkdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Init, KV, Maintenance, type MethodDescriptor } from '@conclave/protocol';
import { captureWarnings, eventually, ScratchDir, systemHas } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { type ConclaveCluster, startCluster } from './cluster.ts';

const names = ['m1', 'm2', 'm3'];
const { put, range } = KV.methods;
const key = Buffer.from('key');

/** Members with a disk for each. */
class Cluster implements AsyncDisposable {
  readonly ended: string[] = [];
  readonly #dir = new ScratchDir('full-disks');
  #cluster: ConclaveCluster | undefined;

  async start(): Promise<void> {
    for (const name of names) {
      mkdirSync(this.#diskOf(name));
      execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=60m,mode=700', 'tmpfs', this.#diskOf(name)]);
    }
    this.#cluster = await startCluster({ dataDir: this.#dir.path });
    for (const { name, failed } of this.#cluster.members) failed.catch(() => this.ended.push(name));
  }

  #diskOf(name: string): string {
    return join(this.#dir.path, name);
  }

  /** Fills the disks of these members, except for a little space. */
  fill(full: readonly string[]): void {
    for (const name of full) {
      const { bavail, bsize } = statfsSync(this.#diskOf(name));
      writeFileSync(join(this.#diskOf(name), 'ballast'), Buffer.alloc(bavail * bsize - 14_000_000));
    }
  }

  empty(): void {
    for (const name of names) rmSync(join(this.#diskOf(name), 'ballast'), { force: true });
  }

  async stop(name: string): Promise<void> {
    this.ended.push(name);
    await this.#cluster!.members[names.indexOf(name)]!.close();
  }

  get running(): string[] {
    return names.filter((name) => !this.ended.includes(name));
  }

  ask<I, O>(name: string, method: MethodDescriptor<I, O>, request: Init<I>): Promise<O | string> {
    return new Promise((resolve) => {
      this.#cluster!.network.transport(name).unary(method.path, method.input.encode(request), {}, (end, response) => {
        resolve(response === undefined ? end.message : method.output.decode(response));
      });
    });
  }

  /** Puts a key through the running members in turn. Returns the error if the member refuses. */
  async write(at: number): Promise<string | undefined> {
    const { running } = this;
    const answer = await this.ask(running[at % running.length]!, put, { key, value: Buffer.alloc(100_000, at) });
    return typeof answer === 'string' ? answer : undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#cluster?.close();
    for (const name of names) execFileSync('umount', ['--lazy', this.#diskOf(name)]);
    this.#dir[Symbol.dispose]();
  }
}

describe.runIf(systemHas('mounts'))('a cluster', () => {
  test('with all disks full at once refuses writes, loses no member, and recovers once there is space', async () => {
    using warnings = captureWarnings();
    await using cluster = new Cluster();
    await cluster.start();
    cluster.fill(names);
    let written = 0;
    while ((await cluster.write(written)) === undefined) written++;
    // More data than the disks can store: refused writes take no space.
    const refusals = new Set<unknown>();
    for (let refused = 0; refused < 200; refused++) refusals.add(await cluster.write(refused));
    expect([...refusals]).toEqual(['etcdserver: mvcc: database space exceeded']);
    for (const name of names) expect(await cluster.ask(name, range, { key })).toMatchObject({ kvs: [{ version: written }] });
    cluster.empty();
    await eventually('writes are taken again', async () => (await cluster.write(written)) === undefined);
    expect(cluster.ended).toEqual([]);
    expect(warnings.codes()).toEqual(['CONCLAVE_DISK_FULL']);
  });

  test('takes writes again while the member that has raised the alarm stays down', async () => {
    await using cluster = new Cluster();
    await cluster.start();
    cluster.fill(names);
    for (let written = 0; (await cluster.write(written)) === undefined;) written++;
    const owner = await eventually('a member has raised the alarm', async () => {
      for (const name of cluster.running) {
        const answer = await cluster.ask(name, Maintenance.methods.alarm, {});
        if (typeof answer !== 'string' && answer.alarms.some(({ memberId }) => memberId === answer.header?.memberId)) return name;
      }
      return undefined;
    });
    await cluster.stop(owner);
    cluster.empty();
    await eventually('writes are taken again', async () => (await cluster.write(1)) === undefined);
    expect(cluster.running).toHaveLength(2);
  });

  test('with full disks at a majority keeps enough members to serve reads', async () => {
    await using cluster = new Cluster();
    await cluster.start();
    cluster.fill(['m1', 'm3']);
    for (let written = 0; (await cluster.write(written)) === undefined;) written++;
    await eventually('it can be read', async () => typeof (await cluster.ask('m2', range, { key })) !== 'string');
    expect(cluster.running.length).toBeGreaterThanOrEqual(2);
    cluster.empty();
    await eventually('writes are taken again', async () => (await cluster.write(1)) === undefined);
  });
});
