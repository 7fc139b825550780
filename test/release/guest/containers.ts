/** Builds the image and runs the Compose file with Docker, by the commands of the guides. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type { Guest } from './guest.ts';
import { guide, step, withPath } from './steps.ts';

export const baseImage = /^FROM (\S+)/m.exec(readFileSync('deploy/Containerfile', 'utf8'))![1]!;
const { version } = JSON.parse(readFileSync('package.json', 'utf8')) as { version: string };
const backups = '/var/lib/docker/volumes/conclave_backups/_data/*.db';
const [build = '', ...composeLines] = guide('production').below('Compose').split('\n');

export async function buildImage(guest: Guest): Promise<void> {
  await step(`imports a stand-in for ${baseImage}`, () =>
    guest.run(`systemctl start docker; docker import --change "ENV PATH=$PATH" /root/base.tar ${baseImage}`),
  );
  await step('builds the image, beside the packed file of another version', () => guest.run(`touch conclave-99.0.0.tgz\n${build}`));
  await step('the entry of the image is the server', async () => {
    const output = await guest.run('docker run --rm conclave --version');
    assert.ok(output.includes(version), output);
  });
  await step('rclone copies in silence, with a read-only root and any user', async () => {
    const copy = 'rclone copy /etc/ssl/certs/ca-certificates.crt /dev/shm && test -s /dev/shm/ca-certificates.crt';
    for (const user of [1000, 4711])
      assert.equal(await guest.run(`docker run --rm --read-only --user ${user} --entrypoint sh conclave -c '${copy}' 2>&1`), '');
  });
  await guest.run('systemctl stop docker.socket docker containerd');
}

export async function runCompose(guest: Guest): Promise<void> {
  const compose = (line: string) => guest.run(`cd deploy; docker compose ${line}`);
  await guest.run('systemctl start docker');
  const output = await step('Compose comes up', () => guest.run(withPath(composeLines.join('\n'))));
  const url = /etcd:\/\/cart:\S+/.exec(output)![0];
  const asService = (line: string) =>
    guest.until(`docker run --rm --network conclave_default --entrypoint conclave conclave --url '${url}' --timeout 60s ${line}`);

  await step('a container uses the URL of a service', () => asService('put cart/items 3'));
  // Without a recent backup, serve makes one, which has that key.
  await guest.until(`rm ${backups}`);
  await step('the link of the dashboard works on the machine', async () => {
    const link = await guest.until(`cd deploy; docker compose logs dashboard | grep -o 'http://127.*'`);
    assert.match(await guest.run(`curl -fsS '${link.split('\n').at(-1)}'`), /<title>/);
  });
  await step('heals a lost volume', async () => {
    await compose('rm --stop --force m3; docker volume rm conclave_m3');
    await compose('up --wait');
    assert.match(await compose('logs m3'), /"state":"healing"/);
  });
  await step('restores a backup after the loss of all data, and keeps the URL', async () => {
    const restore = guide('backups').containing('serve restore /var/backups/conclave ').split('conclave serve ')[1]!.trim();
    await guest.until(`ls ${backups}`);
    await compose('down; docker volume rm conclave_m{1,2,3}');
    await compose(`run --rm m1 ${restore} --yes`);
    await compose('up --wait');
    assert.equal(await asService('get cart/items'), '3');
  });
}
