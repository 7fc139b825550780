import { KV } from '@conclave/protocol';
import { describe, expect, test } from 'vitest';
import { dayMs } from '../../../packages/server/src/serve/local-member.ts';
import { MistakeRun } from './mistakes.ts';
import type { Site } from './site.ts';

type Three = readonly [Site, Site, Site];

/** Runs a story on three machines without backups, under the eyes of the auditor. */
function story(tell: (run: MistakeRun, sites: Three) => Promise<void>, plan: { snapshotCatchUpEntries?: number } = {}): Promise<void> {
  const run = new MistakeRun(1, { members: 3, hasBackups: false, ...plan });
  return run.perform(() => tell(run, run.world.sites as Three));
}

async function startWhole(run: MistakeRun, sites: readonly Site[] = run.world.sites): Promise<void> {
  await run.start(sites, 1);
  expect(await run.settle()).toBe(true);
}

/** Starts machines, and returns the states of all a little later. */
async function statesAfterStart(run: MistakeRun, sites: readonly Site[]): Promise<string> {
  await run.start(sites, 1);
  await run.world.sleep(8_000);
  return run.world.sites.map(({ activity }) => activity?.state ?? 'off').join(' ');
}

async function hasKey({ world: { operator } }: MistakeRun, site: Site, key: string): Promise<boolean> {
  const answer = await operator.call(site, KV.methods.range, { key: Buffer.from(key) }, await operator.logIn(site, operator.secret));
  if ('error' in answer) throw new Error(answer.error);
  return answer.ok.count === 1;
}

describe('two of three disks that return to a snapshot', () => {
  /** Leaves the machines `off` switched off. Returns the true disk of the first. */
  async function rollBack(run: MistakeRun, [a, b]: Three, off: readonly Site[], hasRestarted = false): Promise<Site['volume']> {
    await startWhole(run);
    const images = [a, b].map(({ volume }) => volume.copy());
    if (hasRestarted) await run.stop([a, b]);
    await startWhole(run);
    await run.world.sleep(5_000);
    await run.stop(off);
    const { volume } = a;
    for (const [at, site] of [a, b].entries()) site.insert(images[at]!);
    return volume;
  }

  test('stay stopped without their witness, and its data can be restored', () =>
    story(async (run, [a, b, c]) => {
      await rollBack(run, [a, b, c], [a, b]);
      expect(await statesAfterStart(run, [a, b])).toBe('stopped stopped stopped');
      await run.stop([a, b, c]);
      expect(await statesAfterStart(run, [a, b])).toBe('stopped stopped off');
      await run.stop([a, b]);
      expect(await statesAfterStart(run, [c])).toBe('off off stopped');
      await run.start([a, b]);
      await run.followAdvice();
      expect(run.world.reached.counts).not.toHaveProperty(['lost writes as a plan had said']);
    }));

  test.each([1, 2, 3])('serve nobody, although %d members have been replaced since', (count) =>
    story(async (run, [a, b, c]) => {
      await startWhole(run);
      const images = [a, b].map(({ volume }) => volume.copy());
      for (const site of [a, b, c].slice(0, count)) {
        await run.reset([site]);
        await startWhole(run);
      }
      await run.world.sleep(5_000);
      await run.stop([a, b]);
      for (const [at, site] of [a, b].entries()) site.insert(images[at]!);
      expect(await statesAfterStart(run, [a, b])).not.toContain('serving');
      await run.followAdvice();
      expect(run.world.reached.counts).not.toHaveProperty(['lost writes as a plan had said']);
    }),
  );

  test('serve again when one gets its true data back', () =>
    story(async (run, [a, b, c]) => {
      const volume = await rollBack(run, [a, b, c], [a, b, c]);
      expect(await statesAfterStart(run, [a, b, c])).toBe('stopped stopped stopped');
      await run.stop([a]);
      a.insert(volume);
      await startWhole(run, [a]);
      expect(run.auditor.isForked).toBe(false);
    }));

  test.each([false, true])('stop when the third returns after they have caught up (restarted after the snapshot: %s)', (hasRestarted) =>
    story(async (run, [a, b, c]) => {
      await rollBack(run, [a, b, c], [a, b, c], hasRestarted);
      await run.start([a, b]);
      await run.world.sleep(25_000);
      expect(await statesAfterStart(run, [c])).toBe('stopped stopped stopped');
      expect(c.activity?.message).toMatch(/A restore on c loses any writes that (a or b|b or a) accepted/);
    }),
  );
});

describe('three disks that return to snapshots, of which the last starts late', () => {
  /** Returns the last write that the first two have acknowledged on their own. */
  async function meet(run: MistakeRun, [a, b, c]: Three, apartMs: number): Promise<{ key: string; revision: number }> {
    await startWhole(run);
    const images = [a, b].map(({ volume }) => volume.copy());
    if (apartMs > 0) await run.world.sleep(apartMs);
    images.push(c.volume.copy());
    await run.stop([a, b, c]);
    for (const [at, site] of [a, b, c].entries()) site.insert(images[at]!);
    await run.start([a, b], 1);
    await run.world.sleep(20_000);
    run.auditor.isIdle = true;
    await run.world.sleep(1_000);
    await statesAfterStart(run, [c]);
    run.auditor.isIdle = false;
    return run.auditor.last!;
  }

  test('go on if the snapshots are of one moment', () =>
    story(async (run, all) => {
      await meet(run, all, 0);
      expect(await run.settle()).toBe(true);
    }));

  test.each([
    { othersWrite: true, keeps: 'late' },
    { othersWrite: true, keeps: 'others' },
    { othersWrite: false, keeps: 'late' },
  ])('stop the late one if only its log shows the difference, and keep $keeps (the others write: $othersWrite)', ({ othersWrite, keeps }) =>
    story(
      async (run, [a, b, c]) => {
        const { auditor, world } = run;
        const write = async (site: Site, key: string, times: number): Promise<void> => {
          const token = await world.operator.logIn(site, world.operator.secret);
          for (let count = 0; count < times; count++) await world.operator.call(site, KV.methods.put, { key: Buffer.from(key) }, token);
        };
        await startWhole(run);
        auditor.isIdle = true;
        await world.sleep(3_000);
        const images = [a, b].map(({ volume }) => volume.copy());
        await write(c, 'late', 4);
        images.push(c.volume.copy());
        await run.stop([a, b, c]);
        for (const [at, site] of [a, b, c].entries()) site.insert(images[at]!);
        await run.start([a, b], 1);
        await world.sleep(10_000);
        if (othersWrite) await write(a, 'others', 20);
        expect(await statesAfterStart(run, [c])).toBe('serving serving stopped');
        await run.stop([c]);
        expect(await statesAfterStart(run, [c])).toBe('serving serving stopped');
        expect(c.activity?.message).toMatch(/contradicts.*this machine has revision \d+.*[ab] has revision \d+.*To go on with this data/);
        auditor.isIdle = false;
        await (keeps === 'late' ? run.recover(c, run.dataOf(c), [a, b]) : run.reset([c]));
        await startWhole(run);
        expect(await hasKey(run, a, 'late')).toBe(keeps === 'late');
      },
      { snapshotCatchUpEntries: 5_000 },
    ),
  );

  test.each(['a', 'c'])('show both sides, also after a restart, and go on from %s', (address) =>
    story(async (run, all) => {
      const { key, revision } = await meet(run, all, 4_000);
      const sides = new RegExp(`a has revision ${revision} and last served at 20.*c has revision \\d+ and last served at 20.*on c loses`);
      for (const site of all) expect(site.activity?.message).toMatch(sides);
      await run.stop(all);
      expect(await statesAfterStart(run, all)).toBe('stopped stopped stopped');
      for (const site of all) expect(site.activity?.message).toMatch(sides);
      const chosen = all.find((site) => site.address === address)!;
      await run.recover(
        chosen,
        run.dataOf(chosen),
        all.filter((site) => site !== chosen),
      );
      await startWhole(run);
      expect(await hasKey(run, chosen, key)).toBe(address === 'a');
    }),
  );

  test('still offer the data of the first two after a reset of the last', () =>
    story(async (run, all) => {
      const { key } = await meet(run, all, 4_000);
      await run.reset([all[2]]);
      await run.followAdvice();
      expect(await hasKey(run, all[2], key)).toBe(true);
    }));
});

test('a disk records its time of service every minute', () =>
  story(async (run, [a]) => {
    a.setup.peers = [a.address];
    run.auditor.isIdle = true;
    await statesAfterStart(run, [a]);
    const before = a.member!.history!.servedAt!;
    await run.world.sleep(40_000);
    expect(a.member?.history?.servedAt).toBe(before);
    await run.world.sleep(25_000);
    expect(a.member?.history?.servedAt).toBeGreaterThan(before);
  }));

test('a cluster stays stopped when the backup of a clone is deleted, and goes on from its own data without a loss', () =>
  story(async (run, [a, b, c]) => {
    await startWhole(run);
    run.rehearse(a);
    await run.stop([a]);
    await startWhole(run);
    await run.stop([a, b, c]);
    await statesAfterStart(run, [a, b, c]);
    await run.stop([a, b, c]);
    run.world.backupFiles.length = 0;
    expect(await statesAfterStart(run, [a, b, c])).toBe('stopped stopped stopped');
    expect(a.activity?.message).toMatch(/a has revision \d+.*restore \/backup.db".*loses.*a clone.*"conclave serve restore".*loses/);
    await run.recover(a, run.dataOf(a), [b, c]);
    await startWhole(run);
    expect(run.world.reached.counts).not.toHaveProperty(['lost writes as a plan had said']);
  }));

test('an empty machine that was in another cluster joins after a reset', () =>
  story(async (run, [, , c]) => {
    await startWhole(run);
    await run.stop([c]);
    await c.command(async ({ stateFile }) => stateFile.write({ ...(await stateFile.emptied(c.volume.state!)), formerCluster: 'f' }));
    await statesAfterStart(run, [c]);
    expect(c.activity?.message).toContain('another cluster than this machine was');
    await run.followAdvice();
  }));

test('a survivor closes its port while it says stopped, and opens it when the lost disks return', () =>
  story(async (run, [a, b, c]) => {
    await startWhole(run);
    await run.stop([a, b]);
    const volumes = [a.volume, b.volume];
    for (const site of [a, b]) site.insert(site.emptyVolume());
    expect(await statesAfterStart(run, [a, b])).toBe('stopped stopped stopped');
    expect(c.isPortOpen).toBe(false);
    await run.stop([a, b]);
    for (const [at, site] of [a, b].entries()) site.insert(volumes[at]!);
    await startWhole(run);
  }));

describe('a single machine that gets a list of three', () => {
  /** Lets `first` serve alone, and clones its disk `ageMs` before it stops. */
  async function clone(run: MistakeRun, first: Site, clones: readonly Site[], ageMs = 0): Promise<void> {
    const { peers } = first.setup;
    first.setup.peers = [first.address];
    first.start();
    await run.world.sleep(3_000);
    if (ageMs === 0) await run.stop([first]);
    for (const site of clones) site.insert(first.volume);
    await run.world.sleep(ageMs);
    await run.stop([first]);
    first.setup.peers = peers;
  }

  test('serves within three seconds while the others are silent', () =>
    story(async (run, [a, b, c]) => {
      await clone(run, a, []);
      run.isolate(a, 10_000);
      await run.start([a, b, c], 1);
      await run.world.sleep(3_000);
      expect(a.isPortOpen).toBe(true);
    }));

  test('goes on at the lowest address among equal clones, and the others stay stopped without it', () =>
    story(async (run, [a, b, c]) => {
      await clone(run, c, [a, b]);
      expect(await statesAfterStart(run, [a, b, c])).toBe('serving stopped stopped');
      await run.stop([a, b, c]);
      expect(await statesAfterStart(run, [b, c])).toBe('off stopped stopped');
      await run.reset([b, c]);
      await startWhole(run);
    }));

  test('goes on beside clones that lack its last writes', () =>
    story(async (run, [a, b, c]) => {
      await clone(run, c, [a, b], 2_000);
      expect(await statesAfterStart(run, [a, b, c])).toBe('stopped stopped serving');
    }));

  test('offers both copies if it has grown a second time from an old image', () =>
    story(async (run, [a, b, c]) => {
      await clone(run, a, []);
      const image = a.volume.copy();
      await startWhole(run);
      await run.stop([a, b, c]);
      a.insert(image);
      b.insert(b.emptyVolume());
      await statesAfterStart(run, [a, b]);
      await run.world.sleep(10_000);
      await run.stop([a, b]);
      await statesAfterStart(run, [a, b, c]);
      expect(b.activity?.message).toMatch(/copies of the data differ.*b has revision.*c has revision/);
      await run.followAdvice();
    }));

  test('keeps the writes that an old copy of its disk has accepted, when that meets the grown cluster', () =>
    story(async (run, [a]) => {
      await clone(run, a, []);
      const image = a.volume.copy();
      await startWhole(run);
      await run.stop([a]);
      a.insert(image);
      run.isolate(a, 9_000);
      expect(await statesAfterStart(run, [a])).toBe('serving serving serving');
      expect(await statesAfterStart(run, [])).toBe('stopped serving serving');
      expect(a.member?.id).toBe(image.state?.member?.id);
      await run.followAdvice();
    }));

  test('does not come back from an old copy beside members that a restore has replaced', () =>
    story(async (run, [a]) => {
      await clone(run, a, []);
      const image = a.volume.copy();
      await startWhole(run);
      await run.recover(a, run.dataOf(a), []);
      expect(await statesAfterStart(run, [])).toBe('serving stopped stopped');
      await run.stop([a]);
      a.insert(image);
      expect(await statesAfterStart(run, [a])).toBe('stopped stopped stopped');
    }));

  test('sets no data aside when it meets a clone that has accepted writes too', () =>
    story(async (run, [a, b]) => {
      await clone(run, a, [b]);
      run.isolate(b, 9_000);
      expect(await statesAfterStart(run, [a, b])).toBe('serving serving off');
      expect(await statesAfterStart(run, [])).toBe('serving stopped off');
      expect(b.member?.id).toBe(a.member?.id);
      expect(b.activity?.message).toMatch(/this machine has revision \d+ and last served.*a has revision \d+ and last served/);
    }));

  test('stops a clone that has kept its address, which joins under its own after a reset', () =>
    story(async (run, [a, b]) => {
      await clone(run, a, [b]);
      await statesAfterStart(run, [a]);
      const { world } = run;
      const twin = world.add(a.setup, Number.POSITIVE_INFINITY, 'twin');
      // The name leads only to the original.
      world.sites = world.originals;
      twin.insert(b.volume);
      await statesAfterStart(run, [twin]);
      expect(twin.activity?.message).toMatch(/one disk is a clone.*the other has revision \d+.*its own address.*serve reset/);
      await run.stop([twin]);
      b.insert(twin.volume);
      await run.reset([b]);
      await startWhole(run);
    }));
});

describe('a restore', () => {
  async function restoreOn(run: MistakeRun, sites: readonly Site[], off: readonly Site[]): Promise<void> {
    await startWhole(run);
    await run.stop(off);
    for (const site of sites) await run.restore(site, run.dataOf(site));
    await run.world.sleep(2_000);
  }

  test('on every machine goes on at the lowest address', () =>
    story(async (run, all) => {
      await restoreOn(run, all, all);
      expect(await statesAfterStart(run, all)).toBe('serving stopped stopped');
      await run.reset(all.slice(1));
      await startWhole(run);
    }));

  test('on every machine goes on where it serves first', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [a, b, c], [a, b, c]);
      run.auditor.isIdle = true;
      await statesAfterStart(run, [c]);
      expect(await statesAfterStart(run, [a, b])).toBe('stopped stopped serving');
    }));

  test.each<[string, (run: MistakeRun, sites: Three) => Promise<void>]>([
    ['a reset there', (run, [, , c]) => run.reset([c])],
    ['a second restore', (run, [a, b, c]) => run.recover(c, run.dataOf(c), [a, b])],
  ])('stops beside a working majority and publishes no predecessor, until %s', (_, wayOut) =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [c]);
      c.start();
      for (let ms = 0; ms < 100; ms++, await run.world.sleep(1)) expect(c.supervisor?.report().predecessors ?? []).toEqual([]);
      expect(await statesAfterStart(run, [])).toBe('serving serving stopped');
      await wayOut(run, [a, b, c]);
      await startWhole(run);
    }),
  );

  test('stops beside a majority that has served after it, although all start together', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [c]);
      await run.world.sleep(6_000);
      for (const site of [a, b]) site.crash('power', Number.POSITIVE_INFINITY);
      expect(await statesAfterStart(run, [a, b, c])).toBe('serving serving stopped');
    }));

  test('stops when it meets a majority that it could not reach at first', () =>
    story(async (run, [, , c]) => {
      await restoreOn(run, [c], [c]);
      run.isolate(c, 9_000);
      expect(await statesAfterStart(run, [c])).toBe('serving serving serving');
      expect(await statesAfterStart(run, [])).toBe('serving serving stopped');
    }));

  test('goes on once the majority to which it gave way is reset', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [c]);
      await statesAfterStart(run, [c]);
      const { id } = c.member!;
      await run.reset([a, b]);
      await startWhole(run);
      expect(c.member?.id).toBe(id);
    }));

  test.each([-dayMs, dayMs])('stops beside a working majority, although its clock is then set by %d ms', (ms) =>
    story(async (run, [, , c]) => {
      await restoreOn(run, [c], [c]);
      c.machine.stepWall(ms);
      expect(await statesAfterStart(run, [c])).toBe('serving serving stopped');
    }),
  );

  test('replaces a cluster that was stopped for it, although that starts first', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [a, b, c]);
      expect(await statesAfterStart(run, [a, b])).toBe('serving serving off');
      expect(await statesAfterStart(run, [c])).toBe('stopped stopped serving');
    }));

  test('lets the cluster that it has replaced go on with the writes since', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [a, b, c]);
      await statesAfterStart(run, [a, b]);
      const { key } = run.auditor.last!;
      await statesAfterStart(run, [c]);
      expect(a.activity?.message).toMatch(/a has revision \d+.*c serves clients now.*To go on with this data instead/);
      await run.recover(a, run.dataOf(a), [b, c]);
      await startWhole(run);
      expect(await hasKey(run, c, key)).toBe(true);
    }));

  test('replaces a cluster that was stopped for it, although that has restarted twice, an hour ago', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [a, b, c]);
      run.auditor.isIdle = true;
      await statesAfterStart(run, [a, b]);
      await run.stop([a, b]);
      expect(await statesAfterStart(run, [a, b])).toBe('serving serving off');
      // Paused machines cost the simulation no time.
      for (const { machine } of [a, b]) machine.pause();
      await run.world.sleep(3_600_000);
      for (const { machine } of [a, b]) machine.resume();
      expect(await statesAfterStart(run, [c])).toBe('stopped stopped serving');
    }));

  test('stops beside a cluster that has served through it, and has restarted since', () =>
    story(async (run, [a, b, c]) => {
      await restoreOn(run, [c], [c]);
      await run.world.sleep(2_000);
      await run.stop([a, b]);
      await statesAfterStart(run, [a, b]);
      expect(await statesAfterStart(run, [c])).toBe('serving serving stopped');
    }));

  test('replaces a survivor that has kept running without its majority', () =>
    story(async (run, [, b, c]) => {
      await restoreOn(run, [c], [b, c]);
      expect(await statesAfterStart(run, [c])).toBe('stopped off serving');
    }));
});
