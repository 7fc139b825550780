// Asks the kernel whether every connection of clients and members has a keepalive timer.
import { readFileSync } from 'node:fs';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, freePort, systemHas } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { CertificateFiles } from '../../../network/tls/certificate-files.ts';

const table = '/proc/net/tcp';
const established = '01';
const keepaliveTimer = '02';

/** Returns both addresses and the kind of the running timer of each established socket with this port at either end. */
function timersAt(port: number): (readonly [string, string | undefined])[] {
  const suffix = `:${port.toString(16).toUpperCase().padStart(4, '0')}`;
  return readFileSync(table, 'latin1')
    .split('\n')
    .map((line) => line.trim().split(/\s+/))
    .filter(([, local, remote, state]) => state === established && (local?.endsWith(suffix) || remote?.endsWith(suffix)))
    .map((fields) => [`${fields[1]} ${fields[2]}`, fields[5]?.slice(0, 2)]);
}

test.runIf(systemHas('linux')).each(['http', 'https'])('both ends of every %s connection have TCP keepalive', async (scheme) => {
  using files = new CertificateFiles();
  const { certFile, keyFile } = files.pair('member');
  const secured = scheme === 'https' && {
    certFile,
    keyFile,
    peerCertFile: certFile,
    peerKeyFile: keyFile,
    peerTrustedCaFile: files.caFile,
  };
  const ports = [await freePort(), await freePort(), await freePort()];
  const [clientUrl = '', ...peerUrls] = ports.map((port) => `${scheme}://127.0.0.1:${port}`);
  const initialCluster = Object.fromEntries(peerUrls.map((url, at) => [`m${at}`, [url]]));
  const options = { initialCluster, ...secured };
  const members = await Promise.all(
    peerUrls.map((url, at) =>
      startServer({ ...options, name: `m${at}`, peerUrls: [url], listenPeers: url, ...(at === 0 && { listen: clientUrl }) }),
    ),
  );
  try {
    const tls = secured ? { ca: files.caFile } : undefined;
    await using _builtIn = await connect(clientUrl, { tls, deadlineMs: 20_000 });
    await using _grpcJs = await connect(clientUrl, { tls, deadlineMs: 20_000, grpc: 'grpc-js' });
    for (const port of ports) {
      // The table shows the keepalive timer only while a socket has no data in transit.
      const seen = new Set<string>();
      await eventually(`every socket of port ${port} has shown the timer`, () => {
        const sockets = timersAt(port);
        for (const [socket, timer] of sockets) if (timer === keepaliveTimer) seen.add(socket);
        return sockets.length >= (port === ports[0] ? 4 : 2) && sockets.every(([socket]) => seen.has(socket));
      });
      expect(seen.size).toBeGreaterThan(1);
    }
  } finally {
    await Promise.all(members.map((member) => member.close()));
  }
});
