// Uses a small tmpfs as a full disk. Only root may mount it.
import { execFileSync } from 'node:child_process';
import { mkdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect, prefix } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually, ScratchDir, systemHas } from '@conclave/testkit';
import { expect, test } from 'vitest';

test.runIf(systemHas('mounts'))(
  'a member with a full disk keeps running and refuses writes, also after a restart, until space is free again',
  async () => {
    using dir = new ScratchDir('full-disk');
    const mounted = join(dir.path, 'small');
    mkdirSync(mounted);
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=48m', 'tmpfs', mounted]);
    const start = (): Promise<ConclaveServer> => startServer({ dataDir: join(mounted, 'data') });
    let server = await start();
    try {
      let client = await connect({ endpoints: 'memory', transport: server.transport });
      await client.put('k/0', 'x');
      const { bavail, bsize } = statfsSync(mounted);
      writeFileSync(join(mounted, 'ballast'), Buffer.alloc(bavail * bsize - 12 * 1024 * 1024));
      const value = 'x'.repeat(200_000);
      let written = 1;
      const refusal = await eventually('the disk is full', () =>
        client.put(`k/${written}`, value).then(
          () => {
            written++;
            return false;
          },
          (error: unknown) => error as Error,
        ),
      );
      expect(refusal).toMatchObject({ code: 'no-space', outcome: 'not-applied' });
      const noSpace = async (): Promise<boolean> => (await client.maintenance.alarms()).some(({ type }) => type === 'nospace');
      await eventually('the alarm is raised', noSpace);
      const countKeys = async (): Promise<number> => (await client.list(prefix('k/'), { countOnly: true })).count;
      expect(await countKeys()).toBe(written);

      await client.close();
      await server.close();
      server = await start();
      client = await connect({ endpoints: 'memory', transport: server.transport });
      expect(await countKeys()).toBe(written);
      await expect(client.put('k/late', value)).rejects.toMatchObject({ code: 'no-space', outcome: 'not-applied' });

      rmSync(join(mounted, 'ballast'));
      await eventually('writes succeed again', () =>
        client.put('k/late', value).then(
          () => true,
          () => false,
        ),
      );
      expect([await countKeys(), await noSpace()]).toEqual([written + 1, false]);
      await client.close();
    } finally {
      await server.close();
      execFileSync('umount', ['--lazy', mounted]);
    }
  },
);
