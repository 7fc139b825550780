/** Mistakes between the machines of `conclave serve`. It names each, keeps running, and goes on once it is mended. */
import { readdirSync } from 'node:fs';
import { Auth, StatusCode } from '@conclave/protocol';
import { newSecret } from '@conclave/server/internal/secret';
import { ServeCluster } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** The resolver refuses a label of this length without asking a server. */
const unresolvable = `${'a'.repeat(64)}.invalid`;

test('founds nothing with another secret, another list or a name that does not resolve, and then without a restart', async () => {
  await using cluster = new ServeCluster();
  const machines = await cluster.add(2);
  const one = machines[0]!;
  const other = machines[1]!;
  other.writeSecrets([newSecret(0)]);
  await one.start();
  await one.until('waiting', /does not run "conclave serve"/);
  await other.start();
  await one.until('waiting', /has another secret: copy the same secret file/);

  other.writePeers([...cluster.endpoints, unresolvable]);
  other.writeSecrets([cluster.secret]);
  await one.until('waiting', /has another list of peers/);
  await other.until('waiting', /a\.invalid does not resolve/);
  expect((await fetch(`${one.statusUrl}/livez`)).status).toBe(200);
  expect((await fetch(`${one.statusUrl}/readyz`)).status).toBe(503);
  expect(await (await fetch(`${one.statusUrl}/report`)).text()).not.toContain('diskId');
  expect(readdirSync(one.dataDir).sort()).toEqual(['LOCK', 'serve.json']);

  other.writePeers(cluster.endpoints);
  await cluster.whole();
  expect((await fetch(`${one.statusUrl}/readyz`)).status).toBe(200);
  expect((await one.call(Auth.methods.authDisable, {})).code).toBe(StatusCode.FAILED_PRECONDITION);
  expect(one.output).not.toContain(cluster.secret);
  expect(await one.stop()).toMatchObject({ signal: 'SIGTERM' });
});
